//! Waits until a removed service is gone, so that its name and ports can be used again.

use std::time::Duration;

use goat_proto::v1::{GetServiceRequest, ListTasksRequest};
use tonic::Code;

use super::display::ProgressDisplay;
use super::{PollResult, WaitCondition};
use crate::client::{Client, Control};
use crate::exit::Failure;

/// The condition that a service no longer exists.
#[derive(Debug)]
pub struct RemovalWait {
    id: String,
    name: String,
    left: usize,
}

impl RemovalWait {
    pub fn new(id: &str, name: &str) -> Self {
        Self { id: id.into(), name: name.into(), left: 0 }
    }
}

impl WaitCondition for RemovalWait {
    fn watched_service(&self) -> &str {
        &self.id
    }

    async fn poll(&mut self, client: &Client, display: &mut ProgressDisplay) -> Result<PollResult, Failure> {
        let get = GetServiceRequest { read: None, reference: self.id.clone() };
        match client.unary_unless(&[Code::NotFound], get, Control::get_service).await? {
            None => return Ok(PollResult::Reached),
            Some(service) if !service.removed => {
                return Ok(PollResult::Failed(Failure::failed(format!("{} is not being removed", self.name))));
            }
            Some(_) => {}
        }
        let list = ListTasksRequest { service: self.id.clone(), ..ListTasksRequest::default() };
        let Some(listed) = client.find_tasks(list).await? else { return Ok(PollResult::Reached) };
        self.left = listed.tasks.len();
        if self.left > 0 {
            display.status(&self.name, format!("{} to stop", self.left));
        }
        Ok(PollResult::Pending(Duration::MAX))
    }

    fn unmet(&self) -> String {
        format!("{} tasks of {} have not stopped yet", self.left, self.name)
    }

    fn detached_hint(&self) -> String {
        format!("the removal continues; `goatctl service ps {}` shows the remaining tasks", self.name)
    }
}
