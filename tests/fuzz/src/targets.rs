//! All fuzzing targets, one file for each kind of input.

mod commands;
mod compose;
mod docker;
mod files;
mod proxy;
mod rows;
mod samples;
mod secrets;
mod store;
mod tree_copy;
mod wire;

use crate::Target;

/// All targets, ordered by name.
pub const ALL: &[Target] = &[
    Target { name: "apply", samples: commands::samples, run: commands::apply },
    Target { name: "archive", samples: rows::archives, run: rows::archive },
    Target { name: "command", samples: rows::commands, run: rows::command },
    Target { name: "compose-variables", samples: compose::text_samples, run: compose::variables },
    Target { name: "compose-yaml", samples: compose::yaml_samples, run: compose::document },
    Target { name: "control-requests", samples: wire::control_samples, run: wire::control },
    Target { name: "credentials", samples: secrets::credentials_samples, run: secrets::credentials },
    Target { name: "docker-request", samples: docker::line_samples, run: docker::line },
    Target { name: "docker-spec", samples: docker::spec_samples, run: docker::spec },
    Target { name: "id", samples: rows::ids, run: rows::id },
    Target { name: "image-manifest", samples: compose::manifest_samples, run: compose::manifest },
    Target { name: "join-token", samples: secrets::token_samples, run: secrets::token },
    Target { name: "journal", samples: files::journal_samples, run: files::journal },
    Target { name: "lease-file", samples: files::lease_samples, run: files::lease },
    Target { name: "manager-config", samples: files::manager_config_samples, run: files::manager_config },
    Target { name: "manager-messages", samples: wire::manager_message_samples, run: wire::manager_message },
    Target { name: "outcome", samples: rows::outcomes, run: rows::outcome },
    Target { name: "proxy-head", samples: proxy::head_samples, run: proxy::head },
    Target { name: "rows", samples: rows::row_samples, run: rows::rows },
    Target { name: "signing-request", samples: secrets::request_samples, run: secrets::request },
    Target { name: "snapshot-stream", samples: store::samples, run: store::snapshot },
    Target { name: "spec", samples: wire::spec_samples, run: wire::spec },
    Target { name: "tree-copy", samples: tree_copy::samples, run: tree_copy::honest_sender },
    Target { name: "tree-copy-hostile", samples: tree_copy::samples, run: tree_copy::hostile_sender },
    Target { name: "worker-config", samples: files::worker_config_samples, run: files::worker_config },
    Target { name: "worker-messages", samples: wire::worker_message_samples, run: wire::worker_message },
];
