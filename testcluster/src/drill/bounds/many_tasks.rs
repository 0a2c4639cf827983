//! Scales a service beyond the cluster's capacity, which must be refused with the limit. The largest accepted count
//! must run or stay pending, and scaling down must work.

use std::time::Duration;

use goat_proto::v1;
use tokio::time::Instant;

use super::Period;
use super::large_specs::names_limit;
use crate::Error;
use crate::drill::context::DrillContext;
use crate::drill::report::Measurements;
use crate::patience::Patience;

const BEYOND: u32 = 100_000;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const SCALE_UP_TIMEOUT: Duration = Duration::from_secs(300);
const SCALE_DOWN_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) async fn run(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let period = Period::begin(ctx, "many tasks").await?;
    // The service fits on no node, so that a cluster without a limit does not overload the machine.
    let mut nowhere = ctx.extra_spec("nowhere", 1)?;
    nowhere.constraints.push(v1::Constraint::equality("node.name", true, "nowhere"));
    let name = ctx.client().create_service(nowhere).await?.name;
    let limit = match ctx.client().scale_service(&name, BEYOND).await {
        Err(Error::Refused { status, .. }) if names_limit(&status) => {
            ctx.timeline.record(format!("{BEYOND} replicas refused: {}", status.message()));
            extract_limit(status.message())
        }
        Err(error) => return Err(error),
        Ok(_) => {
            ctx.violations.push(format!("{BEYOND} replicas were accepted on {} workers", ctx.workers().len()));
            None
        }
    };
    let mut measured = vec![("scaled down, all pending", scale_down(ctx, &name).await?)];
    ctx.client().remove_service(&name).await?;
    match limit {
        Some(limit) => measured.extend(scale_to_limit(ctx, limit).await?),
        None => ctx.violations.push(format!("the refusal of {BEYOND} replicas does not name the limit")),
    }
    measured.push(("longest write gap", period.end(ctx).await?));
    Ok(measured)
}

/// Returns the limit from an error message: the largest number below the requested one.
fn extract_limit(text: &str) -> Option<u32> {
    let text = text.replace(',', "");
    let numbers = text.split(|letter: char| !letter.is_ascii_digit()).filter_map(|digits| digits.parse().ok());
    numbers.filter(|number| *number < BEYOND).max()
}

/// Scales a real service to the remaining capacity and back.
async fn scale_to_limit(ctx: &mut DrillContext, limit: u32) -> Result<Measurements, Error> {
    let own = ctx.client().tasks(false).await?.len();
    let left = limit.saturating_sub(u32::try_from(own).unwrap_or(u32::MAX));
    let spec = v1::ServiceSpec { on_disconnect: "keep".into(), ..ctx.extra_spec("many", 1)? };
    let name = ctx.client().create_service(spec).await?.name;
    let began = Instant::now();
    // The limit may refer to all tasks or to the free capacity.
    let accepted = match ctx.client().scale_service(&name, limit).await {
        Ok(_) => limit,
        Err(Error::Refused { .. }) => {
            ctx.client().scale_service(&name, left).await?;
            left
        }
        Err(error) => return Err(error),
    };
    ctx.timeline.record(format!("{accepted} replicas accepted"));
    wait_for_replicas(ctx, &name, accepted, SCALE_UP_TIMEOUT).await?;
    let ran_ms = began.elapsed().as_secs_f64() * 1e3;
    let back_ms = scale_down(ctx, &name).await?;
    ctx.client().remove_service(&name).await?;
    Ok(vec![("maximum count running or pending", ran_ms), ("scaled down, all running", back_ms)])
}

/// Scales the service to one replica and waits until all others are gone. Returns the elapsed time in ms.
async fn scale_down(ctx: &DrillContext, name: &str) -> Result<f64, Error> {
    let began = Instant::now();
    ctx.client().scale_service(name, 1).await?;
    wait_for_replicas(ctx, name, 1, SCALE_DOWN_TIMEOUT).await?;
    ctx.timeline.record(format!("scaled back to 1 replica within {} ms", began.elapsed().as_millis()));
    Ok(began.elapsed().as_secs_f64() * 1e3)
}

/// Waits until the service has `replicas` tasks that are all running or pending.
async fn wait_for_replicas(ctx: &DrillContext, name: &str, replicas: u32, within: Duration) -> Result<(), Error> {
    let patience = Patience::new(within, POLL_INTERVAL);
    let request = v1::ListTasksRequest { service: name.to_owned(), ..Default::default() };
    loop {
        let tasks = ctx.client().list_tasks(request.clone()).await?;
        let is_settled = |task: &&v1::Task| task.state == "running" || task.state == "pending";
        let settled = tasks.iter().filter(is_settled).count();
        if settled == replicas as usize && settled == tasks.len() {
            return Ok(());
        }
        patience
            .pause(format!(
                "{name}: after {} s {settled} of {} tasks are running or pending, expected {replicas}",
                within.as_secs(),
                tasks.len()
            ))
            .await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_extracted_from_an_error() {
        assert_eq!(extract_limit("replicas 100000: the cluster holds 1,536 tasks on 3 workers, at most"), Some(1_536));
        assert_eq!(extract_limit("replicas 100000 are too many"), None);
    }
}
