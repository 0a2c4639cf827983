//! Makes an agent die after a chosen step. The worker logs each step of a transfer, and this subscriber of the log unwinds the
//! agent's thread from there, so that nothing after the step is executed.

use std::cell::RefCell;
use std::fmt::Debug;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Once;

use tracing::field::{Field, Visit};
use tracing::{Event, Metadata, Subscriber, span};

/// The life of one agent.
#[derive(Debug)]
pub struct Life<T> {
    /// The completed steps.
    pub steps: Vec<String>,
    /// `None` if the agent has died.
    pub result: Option<T>,
}

/// The moment at which an agent dies.
#[derive(Debug, Clone, Copy, Default)]
pub enum Crash {
    #[default]
    Never,
    /// After this number of steps.
    AfterSteps(usize),
    /// After the first step with this name.
    After(&'static str),
}

#[derive(Default)]
struct Steps {
    completed: Vec<String>,
    crash: Crash,
}

thread_local! {
    static STEPS: RefCell<Steps> = RefCell::default();
}

/// The payload of the unwinding.
struct Death;

/// Runs an agent in this thread, until it ends or dies. Then waits for the agent's other threads.
pub fn run_agent<T>(crash: Crash, agent: impl Future<Output = T>) -> Life<T> {
    static SUBSCRIBE: Once = Once::new();
    SUBSCRIBE.call_once(|| tracing::subscriber::set_global_default(StepCounter).expect("there is no other subscriber"));
    STEPS.set(Steps { completed: Vec::new(), crash });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let result = match catch_unwind(AssertUnwindSafe(|| runtime.block_on(agent))) {
        Ok(result) => Some(result),
        Err(payload) if payload.is::<Death>() => None,
        Err(panic) => resume_unwind(panic),
    };
    drop(runtime);
    Life { steps: STEPS.take().completed, result }
}

struct StepCounter;

impl Visit for StepCounter {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() != "step" {
            return;
        }
        let is_last = STEPS.with_borrow_mut(|steps| {
            steps.completed.push(value.to_owned());
            match steps.crash {
                Crash::Never => false,
                Crash::AfterSteps(count) => count == steps.completed.len(),
                Crash::After(step) => step == value,
            }
        });
        if is_last {
            resume_unwind(Box::new(Death));
        }
    }

    fn record_debug(&mut self, _: &Field, _: &dyn Debug) {}
}

impl Subscriber for StepCounter {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && metadata.target().starts_with("goat_worker::transfers")
    }

    fn event(&self, event: &Event<'_>) {
        event.record(&mut Self);
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        unreachable!("no span is enabled")
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}
