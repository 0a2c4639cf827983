//! The `goatctl` binary: parses the command line, runs the command and maps its result to an exit code. Decisions that
//! every client would have to repeat are made by the managers.
#![forbid(unsafe_code)]
// Help texts are doc comments, and HOST[:PORT] in them is not a link.
#![allow(rustdoc::broken_intra_doc_links)]

mod cli;
mod client;
mod cmd;
mod command_context;
mod compose;
mod context;
mod dashboard;
mod describe;
mod dispatch;
mod exit;
mod machine;
mod option_names;
mod output;
mod redact;
mod rows;
mod spec;
mod terminal;
mod values;
mod wait;

use std::process::ExitCode;

use clap::{ArgMatches, CommandFactory, FromArgMatches};
use goat_observe::TraceOptions;
use tracing::{Instrument, trace_span};

use crate::cli::Cli;
use crate::exit::Failure;

fn main() -> ExitCode {
    let matches = Cli::command().get_matches();
    let command_path = command_path(&matches);
    let cli = match Cli::from_arg_matches(&matches) {
        Ok(cli) => cli,
        Err(error) => error.exit(),
    };
    // Connections have their own thread, so that they answer pings while a slow reader blocks the output.
    let runtime = match tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return Failure::failed(format!("cannot start: {error}")).report(),
    };
    let outcome = runtime.block_on(run_traced(cli, &command_path));
    // Do not wait for background work such as a pending DNS lookup.
    runtime.shutdown_background();
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}

/// The subcommand path without arguments, as in `goatctl service create`.
fn command_path(matches: &ArgMatches) -> String {
    let deeper = std::iter::successors(matches.subcommand(), |(_, matches)| matches.subcommand());
    std::iter::once("goatctl").chain(deeper.map(|(word, _)| word)).collect::<Vec<_>>().join(" ")
}

/// Runs the command; if a collector is configured, as the root span of a trace.
async fn run_traced(cli: Cli, command_path: &str) -> Result<(), Failure> {
    let Some(endpoint) = cli.globals.otlp_endpoint.clone() else { return dispatch::run(cli).await };
    let traces = TraceOptions { endpoint, service: "goatctl", instance: String::new() };
    let tracing = goat_observe::init(None, Some(&traces)).map_err(|error| Failure::usage(error.to_string()))?;
    let span = trace_span!(target: goat_observe::traces::TARGET, "goatctl", "otel.name" = command_path, "otel.kind" = "client");
    let outcome = dispatch::run(cli).instrument(span).await;
    tracing.flush().await;
    outcome
}
