//! The pages of volumes and routes.

use std::collections::HashMap;

use goat_proto::v1::{CertificateInfo, ListRoutesReply, RoutedHost, SiteRoute, Volume, VolumeBackups};
use maud::{Html, html};

use super::parts::{Tone, ago, badge, heading, is_found, link, links, paged, sentence, state, with};
use crate::dashboard::sources::View;
use crate::output::local_time;

pub fn volumes(view: &View<'_>) -> Html {
    let show = |(volumes, backups): &(Vec<Volume>, Vec<VolumeBackups>)| {
        let backups: HashMap<&str, &VolumeBackups> = backups.iter().map(|row| (row.volume.as_str(), row)).collect();
        let row = |volume: &Volume| {
            let condition = match volume.node_state.as_str() {
                "" => badge(Tone::Bad, "node removed"),
                "ready" if volume.is_spare => state("earlier copy"),
                "ready" if volume.services.is_empty() => state("unused"),
                "ready" => badge(Tone::Good, "in use"),
                other => badge(Tone::of(other), &format!("node {other}")),
            };
            let backup = backups.get(volume.name.as_str()).map_or_else(|| state("none"), |row| backup(row));
            [
                html! { code { (volume.name) } },
                condition,
                link("node", &volume.node),
                links("service", &volume.services),
                backup,
            ]
        };
        let selected =
            volumes.iter().filter(|volume| is_found(view, &[&volume.name, &volume.node, &volume.services.join(" ")]));
        let if_empty = "There is no volume. Nodes create those that services mount.";
        paged(view, selected.collect(), if_empty, ["Volume", "State", "Node", "Services", "Backup"], row)
    };
    html! { (heading(view, "Volumes", &[("q", "Name, node or service", &[])])) (with(view.volumes(), show)) }
}

fn backup(row: &VolumeBackups) -> Html {
    html! {
        @if row.awaits_restore { (badge(Tone::Warning, "suspended")) " the volume has started empty" }
        @else if !row.error.is_empty() { (state("failed")) " " (row.error) }
        @else if row.is_late { (badge(Tone::Warning, "late")) " " (ago(row.last_at_ms)) }
        @else if row.is_last_of_other_life { (badge(Tone::Warning, "outdated")) " a restore has replaced its data" }
        @else if row.earlier_bytes > 0 { (badge(Tone::Warning, "small")) " " (ago(row.last_at_ms)) }
        @else if row.last_at_ms > 0 { (badge(Tone::Good, "saved")) " " (ago(row.last_at_ms)) }
        @else { (state("planned")) }
    }
}

pub fn routes(view: &View<'_>) -> Html {
    let row = |(host, route): (&RoutedHost, &SiteRoute)| {
        let security = match &host.certificate {
            _ if route.plain_http => state("HTTP only"),
            Some(certificate) => certificate_state(certificate),
            None => state("none"),
        };
        let port = html! { @if let Some(port) = route.ports.last() { (port.port) } };
        [html! { code { (host.host) (route.path) } }, link("service", &route.service), port, security]
    };
    let show = |reply: &ListRoutesReply| {
        let routes = reply.hosts.iter().flat_map(|host| host.routes.iter().map(move |route| (host, route)));
        let selected = routes.filter(|(host, route)| is_found(view, &[&host.host, &route.path, &route.service]));
        let if_empty = "There is no route. `goatctl service create --route HOST=PORT` serves a host on every node.";
        html! {
            @for problem in &reply.problems { .banner.bad { (sentence(problem)) } }
            (paged(view, selected.collect(), if_empty, ["Route", "Service", "Port", "Certificate"], row))
        }
    };
    html! { (heading(view, "Routes", &[("q", "Host, path or service", &[])])) (with(view.routes(), show)) }
}

fn certificate_state(certificate: &CertificateInfo) -> Html {
    html! {
        @if !certificate.error.is_empty() { (badge(Tone::Warning, "needs attention")) " " (sentence(&certificate.error)) }
        @else if certificate.not_after_ms > 0 { (badge(Tone::Good, "valid")) " until " (format!("{:.10}", local_time(certificate.not_after_ms))) }
        @else { (badge(Tone::Busy, "being ordered")) }
    }
}
