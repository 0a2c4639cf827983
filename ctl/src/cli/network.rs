//! The arguments of `network`.

use clap::{Args, Subcommand};

use super::ConvergeFlags;
use crate::values;

#[derive(Debug, Subcommand)]
pub enum NetworkCommand {
    /// Create a network across all nodes; services join it with --network, and reach each other by name
    Create(CreateNetworkArgs),
    /// List networks
    #[command(visible_alias = "list")]
    Ls {
        /// Only print the names
        #[arg(short, long)]
        quiet: bool,
    },
    /// Show a network with its services and nodes
    Inspect {
        /// Name of the network
        name: String,
        /// Also list the address of each task
        #[arg(long)]
        endpoints: bool,
    },
    /// Add a service to a network; its tasks are replaced as by `service update --network-add`
    Connect {
        /// Name of the network
        network: String,
        /// Name or full ID of the service
        service: String,
        /// A further name of the service in this network; can be repeated
        #[arg(long, value_name = "NAME")]
        alias: Vec<String>,
        #[command(flatten)]
        wait: ConvergeFlags,
    },
    /// Take a service out of a network; its tasks are replaced as by `service update --network-rm`
    Disconnect {
        /// Name of the network
        network: String,
        /// Name or full ID of the service
        service: String,
        #[command(flatten)]
        wait: ConvergeFlags,
    },
    /// Show each hop of a connection, and why it would fail
    ///
    /// The node at which the connection begins reports its own names, rules and endpoints. With a TCP port, it also
    /// connects to each endpoint that it uses. The exit code is 1 if no connection would arrive.
    Trace {
        /// A task, as in web.1; a service, for one of its running tasks; or `outside`, for a client of an ingress port
        from: String,
        /// A name or an address; after `outside`, the name of a node with a port
        #[arg(value_name = "TO[:PORT[/udp]]")]
        to: String,
    },
    /// Remove networks that no service uses
    #[command(visible_alias = "remove")]
    Rm {
        /// Names of the networks
        #[arg(required = true)]
        names: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub struct CreateNetworkArgs {
    /// Name of the network. A network named ingress carries the ingress ports
    pub name: String,
    /// Its addresses, as in 10.9.0.0/16; with --ipv6, a second one as in fd00:9::/64 [default: a free /16 in
    /// 10.0.0.0/8, and a free /64 in fd00::/8]
    #[arg(long, value_name = "CIDR")]
    pub subnet: Vec<String>,
    /// Allow no connections out of the network
    #[arg(long)]
    pub internal: bool,
    /// Add a label; can be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = values::label)]
    pub label: Vec<(String, String)>,
    /// encrypted, for WireGuard between nodes; mtu=BYTES [default: that of each node's interface, less 50, or less 60
    /// if encrypted]; slice-prefix=LENGTH for the addresses of one node [default: 24 in a /16]; can be repeated
    #[arg(long, value_name = "NAME[=VALUE]")]
    pub opt: Vec<String>,
    /// For docker's command lines: overlay is the only driver
    #[arg(short, long, value_parser = ["overlay"], hide = true)]
    pub driver: Option<String>,
    /// Let containers of `docker run --network NAME` join it on any node
    #[arg(long)]
    pub attachable: bool,
    /// Give each task and service an IPv6 address, too
    #[arg(long)]
    pub ipv6: bool,
}
