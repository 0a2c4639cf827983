//! Arguments of `route`, and the settings of routes.

use std::path::PathBuf;

use clap::{Args, Subcommand};

#[derive(Debug, Subcommand)]
pub enum RouteCommand {
    /// List the routes with their certificates and errors
    #[command(visible_alias = "list")]
    Ls {
        /// Only print the hosts with their paths, one per line
        #[arg(short, long, conflicts_with = "output")]
        quiet: bool,
    },
    /// Repeat the failed order of a certificate now, instead of after its delay
    Retry { host: String },
    /// Manage certificates
    #[command(subcommand, visible_alias = "cert")]
    Certificate(CertificateCommand),
}

#[derive(Debug, Subcommand)]
pub enum CertificateCommand {
    /// Upload a certificate. Its hosts then get none by ACME, and it is not renewed
    ///
    /// It is named after its first host, and replaces the certificate with that name.
    Add {
        /// PEM file with the certificate, followed by the intermediate ones
        chain: PathBuf,
        /// PEM file with the private key [default: the first file]
        key: Option<PathBuf>,
    },
    /// List the certificates, also those that no route uses
    #[command(visible_alias = "list")]
    Ls,
    /// Remove a certificate with its key. With ACME, its hosts get new ones
    #[command(visible_alias = "remove")]
    Rm { name: String },
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Settings of routes")]
pub struct RouteSettingsFlags {
    /// Order certificates for routes, with this contact, and accept the terms of the authority; empty to stop
    #[arg(long, value_name = "ADDRESS")]
    pub acme_email: Option<String>,
    /// ACME directory of the authority; empty for Let's Encrypt
    #[arg(long, value_name = "URL")]
    pub acme_directory: Option<String>,
    /// PEM file with the root of the directory's server, if managers do not trust it; empty for none
    #[arg(long, value_name = "FILE")]
    pub acme_ca: Option<String>,
    /// Port on which every node serves HTTP [default: 80]
    #[arg(long, value_name = "PORT")]
    pub http_port: Option<u16>,
    /// Port on which every node serves HTTPS [default: 443]
    #[arg(long, value_name = "PORT")]
    pub https_port: Option<u16>,
    /// Addresses and subnets of load balancers, whose X-Forwarded-* headers are passed on; empty for none
    #[arg(long, value_name = "SUBNET,...")]
    pub trusted_proxies: Option<String>,
    /// Write each request to access.log in the data directory of its node
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub access_log: Option<bool>,
}
