//! Sections of the man page that clap cannot generate.

use goat_system::man::{ManPages, Section};

pub const MAN_PAGES: ManPages = ManPages {
    section_number: "1",
    sections: &[FILES, EXIT_STATUS, ENVIRONMENT, SIGNALS],
    see_also: "goat-manager(8), goat-worker(8)",
};

const FILES: Section = Section {
    heading: "FILES",
    terms: &[(
        "~/.config/goat",
        "Saved contexts with their addresses and credentials (see `goatctl context`); in $XDG_CONFIG_HOME/goat if that is \
         set. Files that other users can read are refused.",
    )],
};

const EXIT_STATUS: Section = Section {
    heading: "EXIT STATUS",
    terms: &[
        ("0", "Success."),
        ("1", "Failure; see the error message."),
        ("2", "Invalid usage."),
        ("3", "No node fits a task."),
        ("4", "Timed out."),
        ("5", "No leader or no manager reachable."),
        ("6", "The change was accepted, but its tasks keep failing."),
        ("7", "what-if: a loss would not be survived."),
    ],
};

const ENVIRONMENT: Section = Section {
    heading: "ENVIRONMENT",
    terms: &[
        ("GOAT_ADDR", "Managers to contact, like --address."),
        ("GOAT_CREDENTIALS", "Credentials file, like --credentials."),
        ("GOAT_CONTEXT", "Saved context to use, like --context."),
        ("GOAT_PLAINTEXT", "Connect without encryption, like --plaintext."),
        ("NO_COLOR", "Disables colored output."),
    ],
};

const SIGNALS: Section = Section {
    heading: "SIGNALS",
    terms: &[("SIGINT", "Stops waiting for an accepted change. The change itself continues.")],
};
