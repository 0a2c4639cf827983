//! Arguments of `node`.

use std::time::Duration;

use clap::{Args, Subcommand};
use goat_core::model::{Availability, NodeState};

use super::{ListFlags, ReadFlags, WaitFlags};
use crate::values;

#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// List nodes
    #[command(visible_alias = "list")]
    Ls {
        /// Only nodes in this state
        #[arg(long, value_parser = values::enum_value::<NodeState>)]
        state: Option<String>,
        #[command(flatten)]
        list: ListFlags,
    },
    /// Show the details of a node
    Inspect {
        /// Name, ID, or an ID prefix of at least 6 characters
        #[arg(value_name = "NODE")]
        reference: String,
        #[command(flatten)]
        read: ReadFlags,
    },
    /// Change the availability and the labels of a node, as `docker node update` does; does not wait
    #[command(group = clap::ArgGroup::new("changes").required(true).multiple(true))]
    Update {
        /// Name or full ID
        #[arg(value_name = "NODE")]
        reference: String,
        /// active, pause or drain
        #[arg(long, group = "changes", value_parser = values::enum_value::<Availability>)]
        availability: Option<String>,
        /// Set the label that constraints call node.labels.KEY; can be repeated
        #[arg(long, group = "changes", value_name = "KEY=VALUE", value_parser = values::label)]
        label_add: Vec<(String, String)>,
        /// Remove such a label; can be repeated
        #[arg(long, group = "changes", value_name = "KEY")]
        label_rm: Vec<String>,
    },
    /// Move all tasks off a node, stop placing new ones there, and wait until it is empty
    ///
    /// Without a deadline, all tasks are stopped at once; they stay pending if no other node has room. With a deadline,
    /// tasks move one per service at a time, only while the other tasks of the service are running and another node has
    /// room. Tasks that are still there at the deadline are stopped. Repeating the command replaces the deadline. `node
    /// activate` cancels the drain.
    ///
    /// A task whose volume is on the node cannot move, and stops until the node is active again. The command says so before
    /// anything stops, and asks on a terminal; --move-volumes takes the volumes along.
    Drain {
        /// Name or full ID
        #[arg(value_name = "NODE")]
        reference: String,
        /// Drain gracefully within this time, up to 30 days
        #[arg(long, value_name = "DURATION", value_parser = values::timeout)]
        deadline: Option<Duration>,
        /// Drain the node although its tasks lose the data of their anonymous volumes, and do not ask about tasks that cannot move
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        options: DrainFlags,
        #[command(flatten)]
        wait: WaitFlags,
    },
    /// Place no new tasks on a node; its present tasks keep running
    Pause {
        /// Name or full ID
        #[arg(value_name = "NODE")]
        reference: String,
    },
    /// Allow new tasks on a node again
    Activate {
        /// Name or full ID
        #[arg(value_name = "NODE")]
        reference: String,
    },
    /// Set or remove operator labels, which a worker cannot set for itself
    ///
    /// Their keys start with `operator/`. All other labels come from the worker's own configuration, which a
    /// compromised worker can forge. Use operator labels in the placement constraints of services with secrets.
    Label {
        /// Name or full ID
        #[arg(value_name = "NODE")]
        reference: String,
        /// Labels to set; KEY- removes a label
        #[arg(value_name = "operator/KEY=VALUE", required = true)]
        labels: Vec<String>,
    },
    /// Remove nodes that are down, or drained and empty
    #[command(visible_alias = "remove")]
    Rm {
        /// Names or full IDs
        #[arg(value_name = "NODE", required = true)]
        references: Vec<String>,
        /// Also remove a running node, for example a compromised one: revoke its certificate, wait until its lease has
        /// expired, and move its tasks. Also remove a node that has volumes
        #[arg(long)]
        force: bool,
        /// Confirm that the machine of a disconnected node is off: its tasks are replaced at once instead of after its
        /// lease. If it still runs, so do its tasks, and a single instance runs twice
        #[arg(long)]
        powered_off: bool,
    },
}

#[derive(Debug, Clone, Copy, Args)]
pub struct DrainFlags {
    /// First move the node's volumes to other nodes, with their tasks, one after the other
    #[arg(long, conflicts_with = "detach")]
    pub move_volumes: bool,
    /// Only show where the tasks would go, and which losses the cluster would no longer survive
    #[arg(long, conflicts_with = "quiet")]
    pub dry_run: bool,
}
