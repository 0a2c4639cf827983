//! Streams events: the remembered ones, and with `follow` those to come.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use goat_proto::v1;
use tonic::Status;

use super::lookup::{self, Access};
use super::{Control, ReplyStream};
use crate::observability::events::Events;
use crate::rpc::streams::until_stopped;

/// The position and the filter of one event stream.
struct Watch {
    events: Events,
    at: u64,
    service: String,
    /// Whether to wait for more events at the end.
    follow: bool,
}

/// Whether an event is about the service; an empty name selects all events.
fn is_about(service: &str, event: &v1::Event) -> bool {
    match event.kind.as_str() {
        _ if service.is_empty() => true,
        "service" => event.name == service,
        "task" => event.name.rsplit_once('.').is_some_and(|(name, _)| name == service),
        _ => false,
    }
}

impl Watch {
    /// The next matching events; `None` at the end.
    async fn next(&mut self) -> Result<Option<Vec<Arc<v1::Event>>>, Status> {
        let mut end = self.events.end();
        loop {
            end.borrow_and_update();
            let (events, next) = self.events.read(self.at).map_err(|missed| {
                Status::out_of_range(format!("{missed}, because the client read too slowly; start again"))
            })?;
            if events.is_empty() {
                if !self.follow {
                    return Ok(None);
                }
                end.changed().await.map_err(|_| Status::unavailable("this manager is stopping"))?;
                continue;
            }
            self.at = next;
            let wanted: Vec<_> = events.into_iter().filter(|event| is_about(&self.service, event)).collect();
            if !wanted.is_empty() {
                return Ok(Some(wanted));
            }
        }
    }
}

pub(super) async fn watch(
    control: &Control,
    request: v1::WatchEventsRequest,
) -> Result<ReplyStream<v1::Event>, Status> {
    let group = control.group()?;
    lookup::check_length("service", &request.service)?;
    // The events of a deleted service are found by its name.
    let service = match request.service.as_str() {
        "" => String::new(),
        reference => {
            let found =
                lookup::service(&group.view().read(), reference, Access::Read).map(|service| service.spec.name.clone());
            found.unwrap_or_else(|_| reference.to_owned())
        }
    };
    let at = control.events.find(request.since_index, request.tail, |event| is_about(&service, event));
    let watch = Watch { events: control.events.clone(), at, service, follow: request.follow };
    let stopping = control.stopping.clone();
    let batches = stream::try_unfold(watch, |mut watch| async move {
        Ok::<_, Status>(watch.next().await?.map(|events| (events, watch)))
    });
    let events = batches.map_ok(|batch| stream::iter(batch).map(|event| Ok(Arc::unwrap_or_clone(event)))).try_flatten();
    Ok(until_stopped(events, stopping).boxed())
}
