//! The options for choosing nodes, pulling images and restarting tasks.

use std::time::Duration;

use clap::Args;
use goat_core::model::{PullPolicy, Strategy};
use goat_proto::v1;

use crate::spec::{set, set_list};
use crate::values::{self, duration_ms};

#[derive(Debug, Clone, Default, PartialEq, Args)]
#[command(next_help_heading = "Placement options")]
pub struct PlacementFlags {
    /// Only run on nodes with (==) or without (!=) this label value; the label node.name is the node's name. <, <=, > and >=
    /// compare numbers and versions, ~= and !~ patterns such as 'eu-*|us-1'; can be repeated. An update replaces all constraints
    #[arg(long, value_name = "LABEL==VALUE", value_parser = values::constraint)]
    pub constraint: Vec<v1::Constraint>,
    /// Prefer nodes that meet this constraint; can be repeated. An update replaces all affinities
    #[arg(long, value_name = "LABEL==VALUE", value_parser = values::constraint)]
    pub affinity: Vec<v1::Constraint>,
    /// Placement strategy: spread, binpack or epvm [default: spread]
    #[arg(long, value_name = "STRATEGY", value_parser = values::enum_value::<Strategy>)]
    pub strategy: Option<String>,
    /// Spread the tasks evenly over the values of a label, such as zones, before nodes are compared; can be repeated. An
    /// update replaces all preferences
    #[arg(long, value_name = "spread=LABEL", value_parser = values::placement_pref)]
    pub placement_pref: Vec<String>,
    /// Maximum number of the service's tasks per node; 0 for no limit [default: 0]
    #[arg(long, value_name = "N", alias = "replicas-max-per-node", allow_negative_numbers = true)]
    pub max_per_node: Option<u32>,
    /// Move tasks by itself, one at a time, to nodes with fewer tasks of the service, for example after a node has
    /// returned [default: as in `goatctl cluster settings`]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub auto_rebalance: Option<bool>,
    /// Let tasks start on nodes that do not have the data of their volumes, as for a cache
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub allow_empty_volumes: Option<bool>,
}

impl PlacementFlags {
    pub fn apply(self, spec: &mut v1::ServiceSpec) {
        set_list(&mut spec.constraints, self.constraint);
        set_list(&mut spec.affinities, self.affinity);
        set_list(&mut spec.spread_over, self.placement_pref);
        set(&mut spec.allow_empty_volumes, self.allow_empty_volumes);
        set(&mut spec.strategy, self.strategy);
        set(&mut spec.max_per_node, self.max_per_node);
        spec.auto_rebalance = self.auto_rebalance.or(spec.auto_rebalance);
    }
}

#[derive(Debug, Clone, Default, PartialEq, Args)]
#[command(next_help_heading = "Restart options")]
pub struct RestartFlags {
    /// When to restart a task that has ended: no, on-failure[:N], always or unless-stopped [default: always]
    #[arg(long, value_name = "CONDITION", alias = "restart-condition", value_parser = values::restart)]
    pub restart: Option<(String, Option<u32>)>,
    /// Maximum number of consecutive restarts, as with on-failure:N
    #[arg(long, value_name = "N")]
    pub restart_max_attempts: Option<u32>,
    /// Delay before the second consecutive restart, doubled for each further one [default: 1s]
    #[arg(long, value_name = "DURATION", value_parser = values::duration_or_zero)]
    pub restart_delay: Option<Duration>,
    /// Upper bound of that delay [default: 1m]
    #[arg(long, value_name = "DURATION", value_parser = values::duration_or_zero)]
    pub restart_max_delay: Option<Duration>,
    /// A task that ran for this long was stable: the delay starts again [default: 1m]
    #[arg(long, value_name = "DURATION", value_parser = values::duration_or_zero)]
    pub restart_window: Option<Duration>,
}

impl RestartFlags {
    pub fn apply(self, spec: &mut v1::ServiceSpec) {
        let restart = spec.restart.get_or_insert_default();
        if let Some((condition, max_attempts)) = self.restart {
            restart.condition = condition;
            restart.max_attempts = max_attempts;
        }
        restart.max_attempts = self.restart_max_attempts.or(restart.max_attempts);
        if let Some(delay) = self.restart_delay {
            let delay_ms = duration_ms(delay);
            restart.delay_ms = Some(delay_ms);
            // Raise the previous maximum instead of failing, since it was probably the default.
            restart.max_delay_ms = restart.max_delay_ms.map(|most| most.max(delay_ms));
        }
        restart.max_delay_ms = self.restart_max_delay.map(duration_ms).or(restart.max_delay_ms);
        restart.stable_after_ms = self.restart_window.map(duration_ms).or(restart.stable_after_ms);
    }
}

#[derive(Debug, Clone, Default, PartialEq, Args)]
#[command(next_help_heading = "Service options")]
pub struct ImageFlags {
    /// When nodes pull the image: missing, always or never [default: missing]
    #[arg(long, value_name = "WHEN", value_parser = values::enum_value::<PullPolicy>)]
    pub pull: Option<String>,
    /// Do not pin the image to the digest that its tag has now: each node uses what the tag means when it pulls
    #[arg(long)]
    pub no_resolve_image: bool,
    /// Store your `docker login` for the image's repository in the cluster (see `goatctl registry`)
    #[arg(long)]
    pub with_registry_auth: bool,
}

impl ImageFlags {
    pub fn apply(self, spec: &mut v1::ServiceSpec) {
        set(&mut spec.pull, self.pull);
        if self.no_resolve_image {
            spec.image_digest.clear();
        }
    }
}
