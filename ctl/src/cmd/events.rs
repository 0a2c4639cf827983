//! `events`: past events and, with `-f`, new ones. Continues with another manager if the connection is lost.

use std::time::Duration;

use goat_proto::v1::{Event, WatchEventsRequest};
use tokio::time::sleep;

use crate::cli::EventsArgs;
use crate::client::{Control, is_connection_lost};
use crate::command_context::CommandContext;
use crate::exit::Failure;
use crate::output::pipe::{Piece, Pipe};
use crate::output::{json_text, local_time};
use crate::rows::EventRow;
use crate::terminal::printable_line;

/// Delay before the stream is opened again, in case a manager ends every stream immediately.
const REOPEN_DELAY: Duration = Duration::from_millis(300);

pub async fn events(context: &CommandContext, args: EventsArgs) -> Result<(), Failure> {
    let client = &context.client;
    let mut request = WatchEventsRequest {
        since_index: args.since_index,
        follow: args.follow,
        service: args.service.unwrap_or_default(),
        tail: args.tail,
    };
    let mut last_printed = LastPrinted { since_ms: args.since.unwrap_or(0), ..LastPrinted::default() };
    let mut pipe = Pipe::new();
    loop {
        let mut events = client.stream(request.clone(), Control::watch_events).await?;
        let ended = loop {
            match events.message().await {
                Ok(Some(event)) => {
                    if last_printed.is_new(&event) {
                        pipe.write(Piece::Stdout(line(context, &event)?.into_bytes())).await?;
                    }
                }
                Ok(None) => break None,
                Err(status) => break Some(status),
            }
        };
        match ended {
            Some(status) if !is_connection_lost(&status) => {
                pipe.finish().await?;
                return Err(Failure::from_status(&status));
            }
            None if !args.follow => return pipe.finish().await,
            _ => {}
        }
        // Continue at the last index. Its events that were already printed are skipped.
        if last_printed.index > 0 {
            request.since_index = last_printed.index;
            request.tail = None;
        }
        client.expect_interruptions();
        sleep(REOPEN_DELAY).await;
    }
}

/// The events printed for the newest index, which several events may share.
#[derive(Debug, Default)]
struct LastPrinted {
    /// Events before this time are not printed.
    since_ms: u64,
    index: u64,
    events: Vec<Event>,
}

impl LastPrinted {
    fn is_new(&mut self, event: &Event) -> bool {
        if event.at_ms < self.since_ms
            || event.index < self.index
            || (event.index == self.index && self.events.contains(event))
        {
            return false;
        }
        if event.index > self.index {
            self.index = event.index;
            self.events.clear();
        }
        self.events.push(event.clone());
        true
    }
}

fn line(context: &CommandContext, event: &Event) -> Result<String, Failure> {
    let line = match context.out.is_json() {
        true => json_text(&EventRow::from(event))?,
        false => text(event),
    };
    Ok(printable_line(&line) + "\n")
}

fn text(event: &Event) -> String {
    let mut text = format!("{}  {:<7}  {}", local_time(event.at_ms), event.kind, event.name);
    match (event.from.as_str(), event.to.as_str()) {
        ("", "") => {}
        ("", to) => text.push_str(&format!("  {to}")),
        (from, to) => text.push_str(&format!("  {from} -> {to}")),
    }
    if !event.node.is_empty() {
        text.push_str(&format!("  on {}", event.node));
    }
    if !event.cause.is_empty() {
        text.push_str(&format!("  ({})", event.cause));
    }
    if !event.detail.is_empty() {
        text.push_str(&format!("  {}", event.detail));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(index: u64, to: &str) -> Event {
        Event { index, to: to.into(), ..Default::default() }
    }

    #[test]
    fn a_reopened_stream_neither_repeats_nor_skips_events() {
        let mut last_printed = LastPrinted::default();
        assert!(last_printed.is_new(&event(4, "assigned")) && last_printed.is_new(&event(5, "running")));
        assert!(!last_printed.is_new(&event(5, "running")), "a repeated event");
        assert!(last_printed.is_new(&event(5, "stopped")), "another event of the same index");
        assert!(!last_printed.is_new(&event(4, "assigned")));
        assert!(last_printed.is_new(&event(6, "running")));
    }

    #[test]
    fn an_event_is_formatted_as_one_line() {
        let event = Event {
            kind: "task".into(),
            name: "web.1".into(),
            from: "running".into(),
            to: "failed".into(),
            node: "w1".into(),
            cause: "exit".into(),
            detail: "exit code 1".into(),
            ..Default::default()
        };
        assert_eq!(text(&event), "-  task     web.1  running -> failed  on w1  (exit)  exit code 1");
    }
}
