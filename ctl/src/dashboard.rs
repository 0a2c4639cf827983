//! `ui`: a dashboard on loopback, rendered from the control API with the user's certificate.
//!
//! ```text
//! managers ─ progress ─► dashboard ─ outdates ─► cache ◄─ sources ◄─ pages ─► server ─ HTML, then events ─► browser
//! managers ◄──────────────────────────────────── actions ◄───────────────── server ◄─ forms ───────────── browser
//! ```
//! Pages never wait: they show what the cache has, and are rendered again when it changes. So a manager that does not answer
//! delays only the parts that need it.

mod actions;
mod cache;
mod location;
mod pages;
mod server;
mod session;
mod shared_state;
mod sources;
mod test_cluster;

use std::io::{IsTerminal, Write};
use std::net::Ipv4Addr;
use std::process::Stdio;
use std::rc::Rc;

use maud::html;
use tempfile::NamedTempFile;
use tokio::net::TcpListener;
use tokio::task::LocalSet;

use crate::cli::UiArgs;
use crate::cmd::clients;
use crate::command_context::CommandContext;
use crate::exit::{Failure, print_stderr};
use session::Session;
use shared_state::Dashboard;
use test_cluster::TestCluster;

pub async fn run(context: &CommandContext, UiArgs { port, no_open, testcluster }: UiArgs) -> Result<(), Failure> {
    // Wrong addresses or credentials are reported here rather than in a page.
    clients::identify(&context.client).await?;
    let unusable =
        |error| Failure::failed(format!("cannot listen on 127.0.0.1:{port}: {error}")).with_hint("use another --port");
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(unusable)?;
    let session = Session::new(listener.local_addr().map_err(unusable)?, context.out);
    session.print_link()?;
    print_stderr("the link works once; Ctrl-C ends the dashboard");
    let _redirect = (!no_open && std::io::stdout().is_terminal()).then(|| open_browser(&session.link()));
    let test_cluster = <[_; 2]>::try_from(testcluster).ok().map(|[program, dir]| TestCluster { program, dir });
    let has_parent = test_cluster.is_some();
    let serving = server::serve(listener, Rc::new(Dashboard::new(&context.client, test_cluster)), Rc::new(session));
    let mut input = tokio::io::stdin();
    let mut ignored = tokio::io::sink();
    // All connections and loads end with the set.
    let tasks = LocalSet::new();
    tokio::select! {
        never = tasks.run_until(serving) => match never {},
        _ = tokio::io::copy(&mut input, &mut ignored), if has_parent => Ok(()),
        _ = tokio::signal::ctrl_c() => Ok(()),
    }
}

/// Opens the link through a private file, since other users can read the arguments of a process. If that fails, the printed link remains.
fn open_browser(link: &str) -> Option<NamedTempFile> {
    let has_display = ["DISPLAY", "WAYLAND_DISPLAY"].iter().any(|name| std::env::var_os(name).is_some());
    let mut file = tempfile::Builder::new().suffix(".html").tempfile().ok().filter(|_| has_display)?;
    file.write_all(html! { meta http-equiv="refresh" content={ "0;url=" (link) }; }.into_string().as_bytes()).ok()?;
    let mut opener = tokio::process::Command::new("xdg-open");
    opener.arg(file.path()).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().ok()?;
    Some(file)
}
