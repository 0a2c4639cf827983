//! The one declaration of each container option. goatctl's flags, resets, descriptions, error names, Compose files and debug
//! bundle, the Docker API, the format of a spec and the reference all follow from it. See docs/adding-an-option.md.
//!
//! The order of the rows is that of the stored encoding, so a new row goes last.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Device, NetworkAttachment, Ulimit, confined};
use crate::codec::{FIRST_FORMAT, is_default};
use DockerField::{Absent, Converted, Same};
use Sensitivity::{Harmless, HarmlessParts, Secret};
use Setter::{Admin, Deployer, DeployerIf};

/// A row of [`CONTAINER_OPTIONS`].
#[derive(Debug)]
pub struct ContainerOption {
    /// The name in [`ContainerOptions`], on the wire and in the managers' errors.
    pub field: &'static str,
    pub kind: Kind,
    pub flag: Flag,
    /// The path below a service of a Compose file; empty if there is none.
    pub compose_key: &'static str,
    pub docker: DockerField,
    /// The name in `goatctl service inspect`; empty if another entry includes the option.
    pub label: &'static str,
    pub sensitivity: Sensitivity,
    pub setter: Setter,
    /// The oldest released or coming [format](crate::codec) that can hold the option.
    pub format: u8,
    /// Whether the option differs from its default.
    pub is_set: fn(&ContainerOptions) -> bool,
    /// Copies the option from the second argument to the first.
    pub copy: fn(&mut ContainerOptions, &ContainerOptions),
    pub to_json: fn(&ContainerOptions) -> Value,
    pub set_json: fn(&mut ContainerOptions, &Value) -> serde_json::Result<()>,
}

/// The grammar of an option's values in flags, Compose files and descriptions, with typed access to its field.
#[derive(Debug)]
pub enum Kind {
    Text(Access<String>),
    /// A list of short texts, which are described in one line.
    Words(Access<Vec<String>>),
    /// A list of texts, which are described in one line each.
    Lines(Access<Vec<String>>),
    Pairs(Access<BTreeMap<String, String>>),
    /// A boolean, with the word that describes `true`.
    Switch(Access<bool>, &'static str),
    Integer(Access<i32>),
    Count(Access<u32>),
    /// A count for which 0 is not the default.
    OptionalCount(Access<Option<u32>>),
    Bytes(Access<u64>),
    /// A size, or -1.
    BytesOrUnlimited(Access<i64>),
    Milliseconds(Access<u64>),
    Hosts(Access<Vec<String>>),
    Ulimits(Access<Vec<Ulimit>>),
    Devices(Access<Vec<Device>>),
    Networks(Access<Vec<NetworkAttachment>>),
    /// A map with a flag and a Compose key for each entry.
    Namespaces(Access<BTreeMap<String, String>>),
}

/// Access to one field of [`ContainerOptions`].
#[derive(Debug)]
pub struct Access<T> {
    get: fn(&ContainerOptions) -> &T,
    get_mut: fn(&mut ContainerOptions) -> &mut T,
}

impl<T> Access<T> {
    pub fn get<'a>(&self, options: &'a ContainerOptions) -> &'a T {
        (self.get)(options)
    }

    pub fn get_mut<'a>(&self, options: &'a mut ContainerOptions) -> &'a mut T {
        (self.get_mut)(options)
    }

    pub fn set(&self, options: &mut ContainerOptions, value: T) {
        *self.get_mut(options) = value;
    }
}

/// A flag of `goatctl service create` and `update`.
#[derive(Debug, Clone, Copy)]
pub struct Flag {
    /// Without the dashes.
    pub name: &'static str,
    pub value_name: &'static str,
    pub help: &'static str,
    pub short: Option<char>,
    pub alias: Option<&'static str>,
    /// Whether an update adds to a list or map instead of replacing it.
    pub is_additive: bool,
}

/// The flag of an option that only handwritten flags set.
const NO_FLAG: Flag = flag("", "", "");

const fn flag(name: &'static str, value_name: &'static str, help: &'static str) -> Flag {
    Flag { name, value_name, help, short: None, alias: None, is_additive: false }
}

impl Flag {
    const fn short(self, letter: char) -> Self {
        Self { short: Some(letter), ..self }
    }

    const fn alias(self, name: &'static str) -> Self {
        Self { alias: Some(name), ..self }
    }

    const fn additive(self) -> Self {
        Self { is_additive: true, ..self }
    }
}

/// The path of an option below `TaskTemplate` in the Docker API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DockerField {
    Absent,
    /// Docker's JSON value is the same as ours, and is copied.
    Same(&'static str),
    /// Docker has another grammar, which the manager converts.
    Converted(&'static str),
}

/// Whether a debug bundle may show the texts of an option. Numbers, booleans and the keys of maps are always shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sensitivity {
    Secret,
    Harmless,
    /// Only these fields of the items, or the values of these keys.
    HarmlessParts(&'static [&'static str]),
}

/// The weakest role that may set an option. Choose `Admin` unless no value can reach the node or another stack.
#[derive(Debug, Clone, Copy)]
pub enum Setter {
    Admin,
    Deployer,
    /// A deployer if the function accepts the value, which the text describes.
    DeployerIf(fn(&ContainerOptions) -> bool, &'static str),
}

impl ContainerOption {
    /// Returns the options that have a flag of their own.
    pub fn with_flags() -> impl Iterator<Item = &'static Self> {
        CONTAINER_OPTIONS.iter().filter(|option| !option.flag.name.is_empty())
    }
}

impl ContainerOptions {
    /// Returns the rows of the options that differ from their defaults.
    pub fn set_options(&self) -> impl Iterator<Item = &'static ContainerOption> {
        CONTAINER_OPTIONS.iter().filter(|option| (option.is_set)(self))
    }

    /// Returns the oldest format that can hold the options.
    pub fn format(&self) -> u8 {
        self.set_options().map(|option| option.format).max().unwrap_or(FIRST_FORMAT)
    }
}

/// Turns rows of the form `FIELD: TYPE as KIND { COLUMNS }` into the struct and the table.
macro_rules! container_options {
    ($($(#[$attribute:meta])* $field:ident: $type:ty as $kind:ident $(($word:literal))? { $($column:ident: $value:expr,)* })*) => {
        /// Settings of a service's containers. The defaults leave the decision to the image and the node's Docker daemon.
        #[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(default)]
        pub struct ContainerOptions {
            $($(#[$attribute])* pub $field: $type,)*
        }

        /// A row for each field of [`ContainerOptions`].
        pub static CONTAINER_OPTIONS: &[ContainerOption] = &[$(ContainerOption {
            field: stringify!($field),
            kind: Kind::$kind(Access { get: |options| &options.$field, get_mut: |options| &mut options.$field } $(, $word)?),
            $($column: $value,)*
            is_set: |options| !is_default(&options.$field),
            copy: |to, from| to.$field.clone_from(&from.$field),
            to_json: |options| serde_json::json!(options.$field),
            set_json: |options, json| <$type>::deserialize(json).map(|value| options.$field = value),
        }),*];
    };
}

container_options! {
    user: String as Text {
        flag: flag("user", "USER[:GROUP]", "User, and optionally group, that runs the program").short('u'),
        compose_key: "user", docker: Same("ContainerSpec.User"),
        label: "User", sensitivity: Harmless, format: 12,
        setter: Deployer,
    }
    groups: Vec<String> as Words {
        flag: flag("group", "GROUP", "Supplementary group of the user; can be repeated"),
        compose_key: "group_add", docker: Same("ContainerSpec.Groups"),
        label: "Groups", sensitivity: Harmless, format: 12,
        setter: Deployer,
    }
    workdir: String as Text {
        flag: flag("workdir", "DIR", "Working directory in the container").short('w'),
        compose_key: "working_dir", docker: Same("ContainerSpec.Dir"),
        label: "Working directory", sensitivity: Harmless, format: 12,
        setter: Deployer,
    }
    /// May contain [placeholders](crate::model::template).
    hostname: String as Text {
        flag: flag("hostname", "NAME", "Host name of the container, as in web-{{.Task.Slot}}"),
        compose_key: "hostname", docker: Same("ContainerSpec.Hostname"),
        label: "Host name", sensitivity: Harmless, format: 12,
        setter: Deployer,
    }
    tty: bool as Switch("yes") {
        flag: flag("tty", "BOOL", "Allocate a pseudo terminal").short('t'),
        compose_key: "tty", docker: Same("ContainerSpec.TTY"),
        label: "Terminal", sensitivity: Harmless, format: 12,
        setter: Deployer,
    }
    read_only: bool as Switch("yes") {
        flag: flag("read-only", "BOOL", "Mount the container's root file system read-only"),
        compose_key: "read_only", docker: Same("ContainerSpec.ReadOnly"),
        label: "Read-only root", sensitivity: Harmless, format: 12,
        setter: Deployer,
    }
    stop_signal: String as Text {
        flag: flag("stop-signal", "SIGNAL", "Signal that asks the program to end [default: the image's, or SIGTERM]"),
        compose_key: "stop_signal", docker: Same("ContainerSpec.StopSignal"),
        label: "Stop signal", sensitivity: Harmless, format: 12,
        setter: Deployer,
    }
    /// Size of /dev/shm; 0 selects Docker's default of 64 MiB.
    shm_bytes: u64 as Bytes {
        flag: flag("shm-size", "SIZE", "Size of /dev/shm [default: 64m]"),
        compose_key: "shm_size", docker: Absent,
        label: "Shared memory", sensitivity: Harmless, format: 12,
        setter: Deployer,
    }
    cap_add: Vec<String> as Words {
        flag: flag("cap-add", "CAPABILITY",
            "Give the program a capability, as in NET_ADMIN; can be repeated").additive(),
        compose_key: "cap_add", docker: Same("ContainerSpec.CapabilityAdd"),
        label: "Capabilities added", sensitivity: Harmless, format: 12,
        setter: Admin,
    }
    cap_drop: Vec<String> as Words {
        flag: flag("cap-drop", "CAPABILITY",
            "Take a capability from the program; ALL takes all of them; can be repeated").additive(),
        compose_key: "cap_drop", docker: Same("ContainerSpec.CapabilityDrop"),
        label: "Capabilities dropped", sensitivity: Harmless, format: 12,
        setter: Deployer,
    }
    security_opts: Vec<String> as Lines {
        flag: flag("security-opt", "OPTION", "Set a security option, as in no-new-privileges; can be repeated"),
        compose_key: "security_opt", docker: Converted("ContainerSpec.Privileges"),
        label: "Security options", sensitivity: Secret, format: 12,
        setter: DeployerIf(confined::has_only_restrictions, "no-new-privileges"),
    }
    sysctls: BTreeMap<String, String> as Pairs {
        flag: flag("sysctl", "NAME=VALUE", "Set a kernel parameter of the container; can be repeated"),
        compose_key: "sysctls", docker: Same("ContainerSpec.Sysctls"),
        label: "Kernel parameters", sensitivity: Secret, format: 12,
        setter: Deployer,
    }
    ulimits: Vec<Ulimit> as Ulimits {
        flag: flag("ulimit", "NAME=SOFT[:HARD]",
            "Limit each process, as in nofile=1024:4096; -1 is no limit; can be repeated"),
        compose_key: "ulimits", docker: Converted("ContainerSpec.Ulimits"),
        label: "Process limits", sensitivity: HarmlessParts(&["name"]), format: 12,
        setter: DeployerIf(confined::has_no_priorities, "limits other than nice, rtprio and rttime"),
    }
    devices: Vec<Device> as Devices {
        flag: flag("device", "PATH[:TARGET[:rwm]]",
            "Give the container access to a device of the node; can be repeated"),
        compose_key: "devices", docker: Absent,
        label: "Devices", sensitivity: HarmlessParts(&["source", "target", "permissions"]), format: 12,
        setter: Admin,
    }
    /// From -1000 (the kernel kills the program last when memory runs out) to 1000 (first).
    oom_score_adj: i32 as Integer {
        flag: flag("oom-score-adj", "N",
            "Likelihood that the kernel kills the program if memory runs out, from -1000 to 1000"),
        compose_key: "oom_score_adj", docker: Same("ContainerSpec.OomScoreAdj"),
        label: "OOM score", sensitivity: Harmless, format: 12,
        setter: DeployerIf(confined::has_no_oom_protection, "0 to 1000"),
    }
    cpuset: String as Text {
        flag: flag("cpuset-cpus", "CPUS", "CPUs on which the program may run, as in 0-3,7"),
        compose_key: "cpuset", docker: Absent,
        label: "CPU set", sensitivity: Harmless, format: 12,
        setter: Deployer,
    }
    runtime: String as Text {
        flag: flag("runtime", "NAME", "OCI runtime of the node's Docker daemon, as in runsc"),
        compose_key: "runtime", docker: Absent,
        label: "OCI runtime", sensitivity: Harmless, format: 12,
        setter: Admin,
    }
    dns: Vec<String> as Words {
        flag: flag("dns", "IP", "DNS server; can be repeated"),
        compose_key: "dns", docker: Same("ContainerSpec.DNSConfig.Nameservers"),
        label: "DNS servers", sensitivity: Harmless, format: 12,
        setter: DeployerIf(confined::has_no_local_dns, "addresses other than loopback"),
    }
    dns_search: Vec<String> as Words {
        flag: flag("dns-search", "DOMAIN", "DNS search domain; can be repeated"),
        compose_key: "dns_search", docker: Same("ContainerSpec.DNSConfig.Search"),
        label: "DNS search", sensitivity: Harmless, format: 12,
        setter: Deployer,
    }
    dns_options: Vec<String> as Words {
        flag: flag("dns-option", "OPTION", "DNS resolver option; can be repeated"),
        compose_key: "dns_opt", docker: Same("ContainerSpec.DNSConfig.Options"),
        label: "DNS options", sensitivity: Harmless, format: 12,
        setter: Deployer,
    }
    /// Lines for /etc/hosts: `NAME:IP`. The IP `host-gateway` is that of the node.
    hosts: Vec<String> as Hosts {
        flag: flag("host", "NAME:IP", "Add a line to /etc/hosts; can be repeated").alias("add-host"),
        compose_key: "extra_hosts", docker: Converted("ContainerSpec.Hosts"),
        label: "Hosts", sensitivity: Harmless, format: 12,
        setter: Deployer,
    }
    /// Empty selects files on the node, which are rotated.
    log_driver: String as Text {
        flag: flag("log-driver", "NAME",
            "Docker's logging driver [default: files of 10 MB on the node, of which three are kept]"),
        compose_key: "logging.driver", docker: Same("LogDriver.Name"),
        label: "Log driver", sensitivity: Harmless, format: 12,
        setter: DeployerIf(confined::has_local_log_driver, "json-file, local and none"),
    }
    log_options: BTreeMap<String, String> as Pairs {
        flag: flag("log-opt", "NAME=VALUE", "Option of the logging driver, as in max-size=10m; can be repeated"),
        compose_key: "logging.options", docker: Same("LogDriver.Options"),
        label: "Log options", sensitivity: Secret, format: 12,
        setter: DeployerIf(confined::has_local_log_options, "options for the size, tags and buffer of files"),
    }
    #[serde(skip_serializing_if = "is_default")]
    privileged: bool as Switch("yes") {
        flag: flag("privileged", "BOOL",
            "Give the container all capabilities and devices; needs `goatctl cluster settings \
            --allow-privileged`"),
        compose_key: "privileged", docker: Absent,
        label: "Privileged", sensitivity: Harmless, format: 12,
        setter: Admin,
    }
    /// The modes of the namespaces `pid`, `ipc`, `uts`, `userns`, `cgroupns` and `net`. The cluster must allow `host`.
    #[serde(skip_serializing_if = "is_default")]
    namespaces: BTreeMap<String, String> as Namespaces {
        flag: NO_FLAG,
        compose_key: "", docker: Absent,
        label: "Namespaces", sensitivity: HarmlessParts(&["pid", "ipc", "uts", "userns", "cgroupns", "net"]),
        format: 12,
        setter: DeployerIf(confined::has_own_namespaces, "private namespaces and those of its own services"),
    }
    /// The limit of memory and swap together; 0 allows no swap, and -1 any amount.
    #[serde(skip_serializing_if = "is_default")]
    memory_swap_bytes: i64 as BytesOrUnlimited {
        flag: flag("memory-swap", "SIZE",
            "Limit of memory and swap together, as for `docker run`; -1 allows any swap [default: 0, no swap \
            with --limit-memory]"),
        compose_key: "memswap_limit", docker: Converted("Resources.SwapBytes"),
        label: "Memory and swap", sensitivity: Harmless, format: 12,
        setter: Deployer,
    }
    #[serde(skip_serializing_if = "is_default")]
    memory_swappiness: Option<u32> as OptionalCount {
        flag: flag("memory-swappiness", "N", "How readily the kernel swaps the container's memory, from 0 to 100"),
        compose_key: "mem_swappiness", docker: Converted("Resources.MemorySwappiness"),
        label: "Swappiness", sensitivity: Harmless, format: 12,
        setter: Deployer,
    }
    /// The weight when CPUs are scarce; 0 selects 1024.
    #[serde(skip_serializing_if = "is_default")]
    cpu_shares: u32 as Count {
        flag: flag("cpu-shares", "N", "Weight of the container when CPUs are scarce [default: 1024]"),
        compose_key: "cpu_shares", docker: Absent,
        label: "CPU shares", sensitivity: Harmless, format: 12,
        setter: Deployer,
    }
    /// Whether the task's units of the kind `gpu` are requested from NVIDIA's container toolkit.
    #[serde(skip_serializing_if = "is_default")]
    nvidia_gpus: bool as Switch("yes") {
        flag: NO_FLAG,
        compose_key: "", docker: Absent,
        label: "", sensitivity: Harmless, format: 12,
        setter: Admin,
    }
    /// Whether the image's `HEALTHCHECK` is ignored.
    #[serde(skip_serializing_if = "is_default")]
    no_healthcheck: bool as Switch("ignored") {
        flag: NO_FLAG,
        compose_key: "healthcheck.disable", docker: Converted("ContainerSpec.Healthcheck.Test"),
        label: "Check of the image", sensitivity: Harmless, format: 12,
        setter: Deployer,
    }
    #[serde(skip_serializing_if = "is_default")]
    stdin_open: bool as Switch("open") {
        flag: flag("interactive", "BOOL", "Keep the program's standard input open"),
        compose_key: "stdin_open", docker: Same("ContainerSpec.OpenStdin"),
        label: "Standard input", sensitivity: Harmless, format: 12,
        setter: Deployer,
    }
    /// Networks of the cluster, or one network of the node. Empty selects Docker's default bridge.
    #[serde(skip_serializing_if = "is_default")]
    networks: Vec<NetworkAttachment> as Networks {
        flag: flag("network", "NETWORK",
            "Join a network of the cluster, as NAME[,alias=NAME]; can be repeated. Or one network of the \
            node: host, none, or NAME,scope=local[,alias=NAME][,ip=IP][,mac-address=MAC] [default: bridge]"),
        compose_key: "networks", docker: Converted("Networks"),
        label: "Network", sensitivity: HarmlessParts(&["name", "aliases", "ip", "mac_address"]), format: 12,
        setter: DeployerIf(confined::has_no_node_network, "networks of its stacks, bridge and none"),
    }
    #[serde(skip_serializing_if = "is_default")]
    storage_options: BTreeMap<String, String> as Pairs {
        flag: flag("storage-opt", "NAME=VALUE",
            "Option of the storage driver, as in size=10g for the writable layer; can be repeated. An update \
            adds to the existing ones").additive(),
        compose_key: "storage_opt", docker: Absent,
        label: "Storage options", sensitivity: Secret, format: 12,
        setter: Admin,
    }
    /// Time from the managers' request to stop a task until its stop signal.
    #[serde(skip_serializing_if = "is_default")]
    stop_delay_ms: u64 as Milliseconds {
        flag: flag("stop-delay", "DURATION",
            "Time for which a task keeps serving before its stop signal, so that load balancers can remove it \
            [default: 0s]"),
        compose_key: "x-goat.stop_delay", docker: Absent,
        label: "Stop delay", sensitivity: Harmless, format: 12,
        setter: Deployer,
    }
    #[serde(skip_serializing_if = "is_default")]
    domainname: String as Text {
        flag: flag("domainname", "NAME", "Domain name of the container"),
        compose_key: "domainname", docker: Absent,
        label: "Domain name", sensitivity: Harmless, format: 13,
        setter: Deployer,
    }
    #[serde(skip_serializing_if = "is_default")]
    device_cgroup_rules: Vec<String> as Lines {
        flag: flag("device-cgroup-rule", "RULE", "Allow devices by their numbers, as in 'c 188:* rmw'; can be repeated"),
        compose_key: "device_cgroup_rules", docker: Absent,
        label: "Device rules", sensitivity: Harmless, format: 13,
        setter: Admin,
    }
    #[serde(skip_serializing_if = "is_default")]
    oom_kill_disable: bool as Switch("disabled") {
        flag: flag("oom-kill-disable", "BOOL", "Suspend the program instead of killing it at its memory limit (cgroup v1)"),
        compose_key: "oom_kill_disable", docker: Absent,
        label: "OOM killer", sensitivity: Harmless, format: 13,
        setter: Admin,
    }
    /// Mounts in memory that have other options than a size and a mode, by their targets.
    #[serde(skip_serializing_if = "is_default")]
    tmpfs_options: BTreeMap<String, String> as Pairs {
        flag: flag("tmpfs-opt", "PATH=OPTIONS",
            "Mount memory with options of mount(8), as in /run=exec,uid=1000; can be repeated"),
        compose_key: "x-goat.tmpfs_options", docker: Absent,
        label: "Memory mounts", sensitivity: Secret, format: 13,
        setter: DeployerIf(confined::has_plain_tmpfs_options, "size, mode, uid, gid, exec, ro and restrictions"),
    }
}
