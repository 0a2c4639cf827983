//! The sections of the man page that clap does not generate.

use goat_system::man::{ManPages, Section};

pub const MAN_PAGES: ManPages =
    ManPages { section_number: "8", sections: &[FILES, EXIT_STATUS, ENVIRONMENT, SIGNALS], see_also: SEE_ALSO };

const SEE_ALSO: &str = "goatctl(1), goat-worker(8), systemd.service(5), /usr/share/doc/goat-manager";

const FILES: Section = Section {
    heading: "FILES",
    terms: &[
        (
            "/etc/goat/manager.toml",
            "Options of `run` for the package's unit; the file explains each of them and shows its default.",
        ),
        (
            "/var/lib/goat/manager",
            "The data directory of the package's unit: log, rows and snapshots of the replicated state. It contains \
             the key of the cluster's certificate authority, so only the user goat can read it. A manager that lost its \
             directory must join again as a new manager.",
        ),
        ("/var/lib/goat/manager/client.pem", "The first user's credentials for goatctl, written by `init`."),
        ("/lib/systemd/system/goat-manager.service", "The package's unit; it is not enabled by default."),
    ],
};

const EXIT_STATUS: Section = Section {
    heading: "EXIT STATUS",
    terms: &[
        ("0", "Stopped on request, or finished."),
        ("1", "Failed; the last line contains the reason."),
        ("2", "Invalid options or an invalid config file."),
        (
            "3",
            "The manager was removed from the cluster, runs on an old copy of its data directory, or on a directory \
             that neither `init` nor `join` has prepared. Starting it again does not help.",
        ),
    ],
};

const ENVIRONMENT: Section = Section {
    heading: "ENVIRONMENT",
    terms: &[
        (
            "GOAT_MANAGER_...",
            "Every option of `run`, in capitals: GOAT_MANAGER_LISTEN is --listen. A flag overrides the variable, and \
             the variable overrides the config file.",
        ),
        ("GOAT_JOIN_TOKEN", "The token for `join`. Unlike on the command line, other users cannot see it here."),
        (
            "NOTIFY_SOCKET, WATCHDOG_USEC",
            "Set by systemd. The manager reports when it is ready and which leader it follows, and sends watchdog \
             messages while Raft and the applied state respond.",
        ),
    ],
};

const SIGNALS: Section = Section {
    heading: "SIGNALS",
    terms: &[(
        "SIGTERM, SIGINT",
        "The manager stops. A leader first transfers leadership to the most up-to-date follower.",
    )],
};
