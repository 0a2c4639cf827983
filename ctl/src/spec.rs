//! The options that describe a service. All of them are optional, so that `service update` can use them too.

pub(crate) mod container;
pub(crate) mod files;
pub(crate) mod health;
pub(crate) mod job;
pub(crate) mod list_changes;
pub(crate) mod mounts;
pub(crate) mod ports;
pub(crate) mod scheduling;
pub(crate) mod update_policy;

use std::time::Duration;

use clap::Args;
use goat_core::model::{Driver, OnDisconnect};
use goat_proto::convert::{ModeName, WireEnum};
use goat_proto::v1;

use crate::exit::{Failure, print_stderr};
use crate::values::{self, duration_ms};
use container::ContainerFlags;
use files::FileFlags;
use health::HealthFlags;
use job::JobFlags;
use scheduling::{ImageFlags, PlacementFlags, RestartFlags};
use update_policy::UpdateFlags;

const NAME_DIGITS: usize = 5;
/// Smaller amounts of memory are probably missing a unit, since hardly any program runs with less.
const MIN_PLAUSIBLE_BYTES: u64 = 4 << 20;
/// Maximum length of a generated name without its suffix; well below the limit of 63 characters for names.
const MAX_STEM_CHARS: usize = 40;

#[derive(Debug, Clone, Default, PartialEq, Args)]
#[command(next_help_heading = "Service options")]
// `-h` shows only the most common of the command's options up to here; `--help` shows all.
#[command(mut_args(|arg| {
    let common = [
        "name", "image", "message", "replicas", "env", "publish", "route", "mount", "network", "secret",
        "update_order", "health_http",
    ];
    let is_shown = arg.is_positional() || common.contains(&arg.get_id().as_str());
    arg.hide_short_help(!is_shown)
}))]
pub struct SpecFlags {
    /// Run a number of tasks (replicated), or one on each node that fits (global). The tasks of a replicated-job or a
    /// global-job run to completion [default: replicated]
    #[arg(long, value_name = "MODE", value_parser = values::enum_value::<ModeName>)]
    pub mode: Option<String>,
    /// Number of tasks to keep running [default: 1]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub replicas: Option<u32>,
    /// Driver that runs the tasks: docker or process [default: docker]
    #[arg(long, value_name = "DRIVER", value_parser = values::enum_value::<Driver>)]
    pub driver: Option<String>,
    /// Override the entrypoint of the image; repeat for a program with arguments. An update replaces the whole command
    #[arg(long, value_name = "PROGRAM", allow_hyphen_values = true)]
    pub command: Vec<String>,
    /// Like --command, with a whole command line, as in docker
    #[arg(long, value_name = "COMMAND", value_parser = values::words, conflicts_with = "command")]
    pub entrypoint: Option<values::Words>,
    /// Set an environment variable, for a KEY alone to its value here; can be repeated. An update adds to the existing
    /// variables
    #[arg(short, long, value_name = "KEY=VALUE", alias = "env-add", value_parser = values::variable)]
    pub env: Vec<(String, String)>,
    /// Set the variables of a file with lines KEY=VALUE; can be repeated. --env takes precedence
    #[arg(long, value_name = "FILE", value_parser = values::env_file)]
    pub env_file: Vec<values::EnvFile>,
    /// Set a label; can be repeated. An update adds to the existing labels
    #[arg(short, long, value_name = "KEY=VALUE", aliases = ["label-add", "container-label", "container-label-add"], value_parser = values::label)]
    pub label: Vec<(String, String)>,
    /// Publish a port or a range on the task's node; with an empty HOST, as in :80, the cluster chooses;
    /// published=80,target=8080,mode=ingress answers on every node; can be repeated. An update replaces all ports
    #[arg(short, long, value_name = "[IP:]HOST:CONTAINER[/udp]", value_parser = ports::parse)]
    pub publish: Vec<ports::Ports>,
    /// Serve a port of the tasks over HTTP and HTTPS on every node.
    ///
    /// With http:// in front, the route gets neither a certificate nor a redirect. Can be repeated. An update replaces all
    /// routes
    #[arg(long, value_name = "HOST[/PATH]=PORT", value_parser = values::route)]
    pub route: Vec<v1::Route>,
    /// Mount an absolute path of the node, or a volume; can be repeated. Docker's type=...,source=...,target=... also
    /// allows memory (type=tmpfs) and drivers of volumes, and consistency=shared lets several tasks write
    /// the same data. An update replaces all mounts
    #[arg(long, value_name = "SOURCE:TARGET[:ro]", value_parser = mounts::mount)]
    pub mount: Vec<v1::Mount>,
    /// CPUs to reserve for each task
    #[arg(long, value_name = "CPUS", alias = "reserve-cpu", value_parser = values::cpu_millis, allow_negative_numbers = true)]
    pub cpu: Option<u64>,
    /// Memory to reserve for each task; units are powers of 1024 (512m, 2g), as in docker
    #[arg(long, value_name = "SIZE", alias = "reserve-memory", value_parser = values::bytes, allow_negative_numbers = true)]
    pub memory: Option<u64>,
    /// Disk space to reserve for each task
    #[arg(long, value_name = "SIZE", value_parser = values::bytes, allow_negative_numbers = true)]
    pub disk: Option<u64>,
    /// Maximum CPUs that a task can use
    #[arg(long, value_name = "CPUS", value_parser = values::cpu_millis, allow_negative_numbers = true)]
    pub limit_cpu: Option<u64>,
    /// Maximum memory that a task can use; units are powers of 1024 (512m, 2g), as in docker
    #[arg(long, value_name = "SIZE", value_parser = values::bytes, allow_negative_numbers = true)]
    pub limit_memory: Option<u64>,
    #[command(flatten)]
    pub placement: PlacementFlags,
    /// Policy for tasks whose node loses contact with the managers: keep, stop or stop-if-isolated
    /// [default: stop-if-isolated if created with at most one replica, otherwise keep]
    #[arg(long, value_name = "POLICY", value_parser = values::enum_value::<OnDisconnect>)]
    #[arg(help_heading = "Service options")]
    pub on_disconnect: Option<String>,
    /// Time between the stop signal and the kill signal [default: 10s]
    #[arg(long, value_name = "DURATION", alias = "stop-grace-period", value_parser = values::duration)]
    #[arg(help_heading = "Container options")]
    pub stop_grace: Option<Duration>,
    /// Run an init process in the container that forwards signals and reaps orphaned processes
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(help_heading = "Container options")]
    pub init: Option<bool>,
    /// Maximum number of processes and threads of a task; 0 for no limit [default: 4096 in a container]
    #[arg(long, value_name = "N", alias = "limit-pids", allow_negative_numbers = true)]
    #[arg(help_heading = "Container options")]
    pub pids_limit: Option<u32>,
    #[command(flatten)]
    pub container: ContainerFlags,
    #[command(flatten)]
    pub files: FileFlags,
    #[command(flatten)]
    pub restart: RestartFlags,
    #[command(flatten)]
    pub image: ImageFlags,
    #[command(flatten)]
    pub job: JobFlags,
    #[command(flatten)]
    pub update: UpdateFlags,
    #[command(flatten)]
    pub health: HealthFlags,
}

impl SpecFlags {
    /// Warns about sizes that are so small that a unit is probably missing.
    pub fn warn_if_bytes(&self) {
        for (flag, bytes) in [("--memory", self.memory), ("--limit-memory", self.limit_memory), ("--disk", self.disk)] {
            if let Some(bytes) = bytes.filter(|bytes| (1..MIN_PLAUSIBLE_BYTES).contains(bytes)) {
                print_stderr(&format!(
                    "warning: {flag} is only {bytes} bytes; add a unit if you mean more, as in {bytes}m for MiB"
                ));
            }
        }
    }

    /// Applies the given options to a spec; others keep their value. Adds variables and labels, and replaces all other
    /// lists.
    pub fn apply(self, spec: &mut v1::ServiceSpec) -> Result<(), Failure> {
        job::set_mode(spec, self.mode, self.replicas);
        self.job.apply(spec);
        self.image.apply(spec);
        set(&mut spec.driver, self.driver);
        set_list(&mut spec.command, self.entrypoint.map_or(self.command, |words| words.0));
        spec.env.extend(self.env_file.into_iter().flat_map(|file| file.0));
        spec.env.extend(self.env);
        spec.labels.extend(self.label);
        set_list(&mut spec.ports, ports::flatten(&self.publish));
        set_list(&mut spec.routes, self.route);
        set_list(&mut spec.mounts, self.mount);
        let reservations = spec.reservations.get_or_insert_default();
        set(&mut reservations.cpu_millis, self.cpu);
        set(&mut reservations.memory_bytes, self.memory);
        set(&mut reservations.disk_bytes, self.disk);
        let limits = spec.limits.get_or_insert_default();
        set(&mut limits.cpu_millis, self.limit_cpu);
        set(&mut limits.memory_bytes, self.limit_memory);
        self.restart.apply(spec);
        self.container.apply(spec);
        self.files.apply(spec);
        self.placement.apply(spec);
        set(&mut spec.on_disconnect, self.on_disconnect);
        spec.stop_grace_ms = self.stop_grace.map(duration_ms).or(spec.stop_grace_ms);
        set(&mut spec.init, self.init);
        spec.pids_limit = self.pids_limit.or(spec.pids_limit);
        self.update.apply(spec);
        if let Some(is_off) = self.health.no_health {
            spec.container.get_or_insert_default().no_healthcheck = is_off;
        }
        self.health.apply(&mut spec.health)
    }

    /// Creates the spec of a new service. `words` are the image and its arguments; with the process driver, the program
    /// (unless `--command` is given) and its arguments.
    pub fn into_spec(self, name: Option<String>, words: Vec<String>) -> Result<v1::ServiceSpec, Failure> {
        self.warn_if_bytes();
        let mut spec = v1::ServiceSpec { replicas: 1, ..Default::default() };
        self.apply(&mut spec)?;
        let mut words = words.into_iter();
        let is_process = spec.driver == "process";
        match is_process {
            true if spec.command.is_empty() => spec.command.extend(words.next()),
            true => {}
            false => spec.image = words.next().unwrap_or_default(),
        }
        if is_process && spec.command.is_empty() {
            let hint = "use it like this: goatctl run --driver process /bin/sleep 60";
            return Err(Failure::usage("the process driver requires a program").with_hint(hint));
        }
        if !is_process && spec.image.is_empty() {
            let hint = "use `goatctl run IMAGE`, or --driver process with a program";
            return Err(Failure::usage("an image is required").with_hint(hint));
        }
        spec.args = words.collect();
        spec.name = match name {
            Some(name) => name,
            None => generated_name(if is_process { &spec.command[0] } else { &spec.image }),
        };
        Ok(spec)
    }
}

/// Whether the number of tasks depends on the nodes.
pub fn is_global_mode(name: &str) -> bool {
    [ModeName::Global, ModeName::GlobalJob].iter().any(|mode| mode.wire_name() == name)
}

/// Replaces a value if one is given.
pub fn set<T>(field: &mut T, given: Option<T>) {
    if let Some(value) = given {
        *field = value;
    }
}

/// Replaces a list if entries are given.
pub fn set_list<T>(field: &mut Vec<T>, given: Vec<T>) {
    if !given.is_empty() {
        *field = given;
    }
}

/// Generates a service name from an image or program, with a random suffix to make it unique.
fn generated_name(of: &str) -> String {
    let last = of.rsplit('/').next().unwrap_or_default();
    let stem = last.split(['@', ':']).next().unwrap_or_default();
    let label = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let name: String = stem.chars().map(label).take(MAX_STEM_CHARS).collect();
    let name = Some(name.trim_matches('-')).filter(|name| !name.is_empty()).unwrap_or("service");
    format!("{name}-{}", &crate::client::new_request_id()[..NAME_DIGITS])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(Into::into).collect()
    }

    #[test]
    fn an_image_is_followed_by_its_arguments() {
        let spec = SpecFlags::default()
            .into_spec(Some("web".into()), words("echo:1 --port 80"))
            .expect("the options are valid");
        assert_eq!((spec.image.as_str(), spec.replicas), ("echo:1", 1));
        assert_eq!(spec.args, words("--port 80"));
        assert_eq!(spec.name, "web");
    }

    #[test]
    fn the_process_driver_accepts_the_program_as_an_argument_or_option() {
        let process = || SpecFlags { driver: Some("process".into()), ..SpecFlags::default() };
        let spec = process().into_spec(None, words("/bin/sleep 60")).expect("the options are valid");
        assert_eq!((spec.command, spec.args), (words("/bin/sleep"), words("60")));
        assert!(spec.name.starts_with("sleep-"), "{}", spec.name);
        let flags = SpecFlags { command: words("/bin/sleep"), ..process() };
        let spec = flags.into_spec(None, words("60")).expect("the options are valid");
        assert_eq!((spec.command, spec.args), (words("/bin/sleep"), words("60")));
        assert!(process().into_spec(None, vec![]).is_err());
        assert!(SpecFlags::default().into_spec(None, vec![]).is_err());
    }

    #[test]
    fn generated_names_are_valid_and_unique() {
        for of in ["registry:5000/team/Echo_Server:1.0", "a@sha256:00", "///", &"x".repeat(200), "-é-"] {
            let name = generated_name(of);
            assert_eq!(goat_core::model::validate::validate_name(&name), Ok(()), "{of}");
        }
        assert_ne!(generated_name("a"), generated_name("a"));
    }

    #[test]
    fn options_that_are_not_given_leave_the_spec_unchanged() {
        let mut spec = SpecFlags { replicas: Some(3), env: vec![("A".into(), "1".into())], ..SpecFlags::default() }
            .into_spec(Some("web".into()), words("echo:1"))
            .expect("the options are valid");
        let change = SpecFlags {
            env: vec![("B".into(), "2".into())],
            restart: RestartFlags {
                restart: Some(("on-failure".into(), Some(2))),
                restart_delay: Some(Duration::from_secs(120)),
                ..RestartFlags::default()
            },
            ..SpecFlags::default()
        };
        spec.restart.get_or_insert_default().max_delay_ms = Some(60_000);
        change.apply(&mut spec).expect("nothing in it is wrong");
        assert_eq!((spec.replicas, spec.env.len()), (3, 2));
        let restart = spec.restart.expect("the restart policy is set");
        assert_eq!(
            (restart.max_attempts, restart.delay_ms, restart.max_delay_ms),
            (Some(2), Some(120_000), Some(120_000))
        );
    }
}
