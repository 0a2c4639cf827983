//! Waits until a draining node is empty.

use std::time::Duration;

use goat_core::model::Availability;
use goat_proto::v1::{GetNodeRequest, ListTasksRequest, Node};

use super::display::ProgressDisplay;
use super::{PollResult, WaitCondition};
use crate::client::{Client, Control};
use crate::describe::has_ended;
use crate::exit::Failure;

/// The condition that a node has no tasks.
#[derive(Debug)]
pub struct DrainWait {
    id: String,
    name: String,
    left: Vec<String>,
    /// Number of tasks at the first poll.
    total: usize,
    /// The node at the last poll.
    pub node: Option<Node>,
}

impl DrainWait {
    pub fn new(id: &str, name: &str) -> Self {
        Self { id: id.into(), name: name.into(), left: vec![], total: 0, node: None }
    }
}

impl WaitCondition for DrainWait {
    fn watched_service(&self) -> &str {
        ""
    }

    async fn poll(&mut self, client: &Client, display: &mut ProgressDisplay) -> Result<PollResult, Failure> {
        let get = GetNodeRequest { read: None, reference: self.id.clone() };
        let node = client.unary(get, Control::get_node).await?;
        let (left, is_drained) = (node.tasks, node.availability() == Some(Availability::Drain));
        self.name.clone_from(&node.name);
        self.node = Some(node);
        if !is_drained {
            let message = format!("{} was activated again, which cancels the drain", self.name);
            return Ok(PollResult::Failed(Failure::failed(message)));
        }
        if left == 0 {
            return Ok(PollResult::Reached);
        }
        let list = ListTasksRequest { node: self.id.clone(), ..ListTasksRequest::default() };
        let mut tasks = client.list_tasks(list).await?.tasks;
        tasks.retain(|task| !has_ended(&task.state));
        self.left = tasks.iter().map(|task| format!("{}.{}", task.service, task.slot)).collect();
        self.total = self.total.max(tasks.len());
        display.drain_progress(&self.name, &tasks, self.total);
        Ok(PollResult::Pending(Duration::MAX))
    }

    fn unmet(&self) -> String {
        format!("{} tasks are still on {}: {}", self.left.len(), self.name, self.left.join(", "))
    }

    fn detached_hint(&self) -> String {
        let name = &self.name;
        format!(
            "the drain continues; `goatctl task ls --node {name}` lists the remaining tasks, `goatctl node activate \
             {name}` cancels it"
        )
    }
}
