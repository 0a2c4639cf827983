//! Starts the programs that must not outlive the agent.
//!
//! The kernel sends the signal of `--pdeathsig` when the *thread* that has started a process ends, and tokio ends the threads that
//! have run `block_in_place`. So one thread that never ends starts them all.

use std::io;
use std::sync::{LazyLock, mpsc};

use tokio::process::{Child, Command};
use tokio::runtime::Handle;

type Order = (Command, Handle, mpsc::SyncSender<io::Result<Child>>);

static PARENT: LazyLock<mpsc::Sender<Order>> = LazyLock::new(|| {
    let (sender, orders) = mpsc::channel::<Order>();
    std::thread::spawn(move || {
        for (mut command, runtime, started) in orders {
            let _entered = runtime.enter();
            let _ = started.send(command.spawn());
        }
    });
    sender
});

/// Returns the command for a program that is killed when the agent ends, or when its [`Child`] is dropped.
pub(super) fn command(program: &str) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", program]).kill_on_drop(true);
    command
}

/// Starts such a [`command`]. Like [`Command::spawn`], it blocks until the process exists.
pub(super) fn start(command: Command) -> io::Result<Child> {
    let (started, answer) = mpsc::sync_channel(1);
    // Without the thread, the order is dropped, and with it the sender of the answer.
    let _ = PARENT.send((command, Handle::current(), started));
    answer.recv().map_err(io::Error::other)?
}

#[cfg(test)]
mod tests {
    use std::process::Stdio;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_program_outlives_the_thread_that_has_asked_for_it() {
        let runtime = Handle::current();
        let start_shell = async {
            let mut shell = command("sh");
            shell.args(["-c", "echo; read line"]).stdin(Stdio::piped()).stdout(Stdio::piped());
            let mut child = start(shell).expect("it starts");
            // Only then has setpriv asked for the signal.
            child.stdout.as_mut().expect("it is piped").read_u8().await.expect("a line");
            child
        };
        let mut child = std::thread::spawn(move || runtime.block_on(start_shell)).join().expect("it has started");
        let _ = child.stdin.as_mut().expect("it is piped").write_all(b"\n").await;
        assert_eq!(child.wait().await.expect("it ends").code(), Some(0));
    }
}
