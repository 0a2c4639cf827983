//! `/volumes` and `/system/df`: the local volumes of all nodes, for reading. Volumes of different nodes can have the same name.

use bollard_stubs::models as docker;
use goat_core::model::Volume;
use serde_json::{Value, json};
use tonic::Status;

use super::request::Call;
use super::response::{self, Reply, page, time, value};
use crate::read_model;

/// The label with the name of the node that has the data.
const NODE_LABEL: &str = "io.goat.node-name";
const DRIVER: &str = "local";

fn describe(row: &Volume) -> Value {
    value(&docker::Volume {
        name: row.name.clone(),
        driver: DRIVER.into(),
        created_at: Some(time(row.created_at_ms)),
        labels: [(NODE_LABEL.to_owned(), row.node_name.clone())].into(),
        scope: Some(docker::VolumeScopeEnum::LOCAL),
        ..Default::default()
    })
}

pub(super) async fn list(call: Call) -> Reply {
    let filters = call.filters(&["driver", "label", "name"])?;
    let group = call.backend.group().await?;
    response::list(group, (r#"{"Warnings":null,"Volumes":["#, "]}\n"), move |state, last| {
        let selected = |row: &Volume| {
            let is_selected = filters.any("name", |part| row.name.contains(part))
                && filters.equals("driver", DRIVER)
                && filters.labels("label", |key| (key == NODE_LABEL).then_some(row.node_name.as_str()));
            is_selected.then(|| describe(row))
        };
        page(state.volumes().after(last), Volume::key, selected)
    })
}

/// Lists only volumes, with the number of their services and Docker's value for an unknown size. Workers remove unused images and
/// containers by themselves.
pub(super) async fn disk_usage(call: Call) -> Reply {
    let texts = match call.version {
        ..52 => (r#"{"LayersSize":0,"Images":[],"Containers":[],"BuildCache":[],"Volumes":["#, "]}\n"),
        _ => (r#"{"ImageUsage":{},"ContainerUsage":{},"BuildCacheUsage":{},"VolumeUsage":{"Items":["#, "]}}\n"),
    };
    response::list(call.backend.group().await?, texts, |state, last| {
        page(state.volumes().after(last), Volume::key, |row| {
            let mut volume = describe(row);
            volume["UsageData"] = json!({ "Size": -1, "RefCount": read_model::volume(state, row).services.len() });
            Some(volume)
        })
    })
}

/// Returns the volume of the first node that has one with this name, and an earlier copy only if there is no other.
pub(super) async fn inspect(call: Call) -> Reply {
    let group = call.backend.group().await?;
    let state = group.view().read();
    let row = state.volumes().copies(call.reference.clone()).min_by_key(|row| row.is_spare);
    response::ok(&describe(row.ok_or_else(|| Status::not_found(format!("get {}: no such volume", call.reference)))?))
}

#[cfg(test)]
mod tests {
    use goat_core::model::NodeId;

    use super::*;

    #[test]
    fn a_volume_names_the_node_with_its_data() {
        let node = NodeId::from_bits(1);
        let row = Volume {
            name: "data".into(),
            node,
            node_name: "w1".into(),
            created_at_ms: 1_500,
            claimed_by: None,
            is_unconfirmed: false,
            is_spare: false,
            left_at_ms: 0,
            life: None,
            former_life: None,
            is_diverged: false,
            is_untied: false,
            is_only_read: false,
            is_marked: false,
            has_unknown_user: false,
            stack: String::new(),
            last_use: Default::default(),
        };
        let described = describe(&row);
        assert_eq!(described["Labels"][NODE_LABEL], "w1");
        assert_eq!(described["CreatedAt"], "1970-01-01T00:00:01.500Z");
    }
}
