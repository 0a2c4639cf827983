//! The sections of the man pages that clap does not generate.

use goat_system::man::{ManPages, Section};

pub const MAN_PAGES: ManPages =
    ManPages { section_number: "8", sections: &[FILES, EXIT_STATUS, ENVIRONMENT, SIGNALS], see_also: SEE_ALSO };

const SEE_ALSO: &str = "goatctl(1), goat-manager(8), systemd.service(5), /usr/share/doc/goat-worker";

const FILES: Section = Section {
    heading: "FILES",
    terms: &[
        (
            "/etc/goat/worker.toml",
            "Options of `run` for the package's unit; the file contains every option with its default and a \
             description.",
        ),
        (
            "/var/lib/goat/worker",
            "The data directory of the package's unit: this worker's identity, the journal of its tasks, and the tasks \
             of the process runtime.",
        ),
        ("/var/run/docker.sock", "Docker's socket, unless docker_host is set."),
        ("/lib/systemd/system/goat-worker.service", "The package's unit; disabled by default."),
    ],
};

const EXIT_STATUS: Section = Section {
    heading: "EXIT STATUS",
    terms: &[
        ("0", "Stopped on request, or done."),
        ("1", "The command failed; the last line has the reason."),
        ("2", "Wrong options, or an invalid config file."),
        ("3", "Removed from the cluster, or not joined yet: run `join` before starting it again."),
    ],
};

const ENVIRONMENT: Section = Section {
    heading: "ENVIRONMENT",
    terms: &[
        (
            "GOAT_WORKER_...",
            "Every option of `run`, in capitals: GOAT_WORKER_ADDRESS is --address. A flag takes precedence over the \
             variable, and the variable over the config file.",
        ),
        ("GOAT_JOIN_TOKEN", "The token of `join`. Unlike a command line argument, it is not visible to other users."),
        (
            "NOTIFY_SOCKET, WATCHDOG_USEC",
            "Set by systemd, which is notified when the agent runs, with which manager it has a session, and regularly \
             while it responds. Tasks and the agent's helper processes do not inherit these variables.",
        ),
    ],
};

const SIGNALS: Section = Section {
    heading: "SIGNALS",
    terms: &[("SIGTERM, SIGINT", "The agent stops; its tasks keep running, and the next agent adopts them.")],
};
