//! Draws the curves of benchmark results as SVG files.

use std::path::Path;

use plotters::prelude::{
    BindKeyPoints, ChartBuilder, Color, IntoDrawingArea, IntoLogRange, LineSeries, PathElement, RGBColor, SVGBackend,
    SeriesLabelPosition, WHITE,
};
use serde::Serialize;

use crate::Error;

const COLORS: [RGBColor; 3] = [RGBColor(0, 114, 178), RGBColor(213, 94, 0), RGBColor(0, 158, 115)];
const FONT: (&str, u32) = ("sans-serif", 16);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Chart {
    Failover,
    LatencyByRate,
    CostBySize,
}

/// The file of each chart, and the labels of its axes.
const CHARTS: [(Chart, &str, [&str; 2]); 3] = [
    (Chart::Failover, "failover.svg", ["time without an accepted write (ms)", "changes of leader (%)"]),
    (Chart::LatencyByRate, "latency-by-rate.svg", ["accepted writes per second", "latency of a write (ms)"]),
    (Chart::CostBySize, "cost-by-size.svg", ["workers", "processor time per write (µs)"]),
];

/// One line of a chart.
#[derive(Debug, Clone, Serialize)]
pub struct Curve {
    pub(super) chart: Chart,
    pub(super) name: &'static str,
    pub(super) points: Vec<(f64, f64)>,
}

/// Writes one file into `dir` for each chart that has curves.
pub fn write(curves: &[&Curve], dir: &Path) -> Result<(), Error> {
    std::fs::create_dir_all(dir).map_err(Error::io("create", dir))?;
    for (chart, file, labels) in CHARTS {
        let (path, curves) =
            (dir.join(file), curves.iter().copied().filter(|curve| curve.chart == chart).collect::<Vec<_>>());
        if !curves.is_empty() {
            draw(&path, labels, &curves)
                .map_err(|error| Error::failed(format!("cannot write {}: {error}", path.display())))?;
        }
    }
    Ok(())
}

fn draw(path: &Path, [x_label, y_label]: [&str; 2], curves: &[&Curve]) -> Result<(), Box<dyn std::error::Error>> {
    let points = curves.iter().flat_map(|curve| &curve.points);
    let (left, right, top) =
        points.fold((f64::MAX, 1.0, 1.0), |(left, right, top), (x, y)| (x.min(left), x.max(right), y.max(top)));
    let area = SVGBackend::new(path, (720, 360)).into_drawing_area();
    area.fill(&WHITE)?;
    let (left, right) = (left.max(1.0) * 0.8, right * 1.25);
    let ticks = (0..6).flat_map(|power| [1.0, 2.0, 5.0].map(|digit| digit * 10_f64.powi(power)));
    let x_range = (left..right).log_scale().with_key_points(ticks.filter(|x| (left..right).contains(x)).collect());
    let mut chart = ChartBuilder::on(&area)
        .margin(15)
        .set_left_and_bottom_label_area_size(55)
        .build_cartesian_2d(x_range, 0.0..top * 1.5)?;
    chart
        .configure_mesh()
        .x_desc(x_label)
        .y_desc(y_label)
        .label_style(FONT)
        .y_max_light_lines(0)
        .x_label_formatter(&|x| format!("{x:.0}"))
        // The space above the curves is for the legend.
        .y_label_formatter(&|y| if *y <= top * 1.1 { format!("{y:.0}") } else { String::new() })
        .draw()?;
    for (curve, color) in curves.iter().zip(COLORS) {
        let style = color.stroke_width(2);
        let line = LineSeries::new(curve.points.iter().copied(), style.filled()).point_size(3);
        chart.draw_series(line)?.label(curve.name).legend(move |(x, y)| PathElement::new([(x, y), (x + 20, y)], style));
    }
    chart.configure_series_labels().position(SeriesLabelPosition::UpperLeft).label_font(FONT).draw()?;
    Ok(area.present()?)
}
