//! Options of `bridge`.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, ValueHint};
use nebula::extend::settings::{parse_advertise, parse_listen};
use nebula_federation::Quota;

use crate::connect::NodeOptions;
use crate::values::{realm, seed};

#[derive(Args, Debug)]
pub(crate) struct BridgeCommand {
    /// Name under which other clusters see this cluster, such as `hq`
    pub(crate) cluster: String,
    /// Service that other clusters may call, such as `Stock`
    #[arg(long, value_name = "SERVICE", value_delimiter = ',')]
    pub(crate) export: Vec<String>,
    /// Service that only some clusters may call: `hq=Till`, or `shop-*=Stock` for a prefix. Only
    /// `--outer-certs` proves the name of a cluster
    #[arg(long, value_name = "CLUSTER=SERVICE", value_delimiter = ',', value_parser = scoped_export)]
    pub(crate) export_to: Vec<(String, String)>,
    /// Remote service that this cluster may call: `Stock@hq`, or `Stock@*` for any cluster
    #[arg(long, value_name = "SERVICE@CLUSTER", value_delimiter = ',')]
    pub(crate) import: Vec<String>,
    /// Event type that other clusters may receive, such as `PriceChanged`
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub(crate) export_events: Vec<String>,
    /// Event type that only some clusters may receive, as for `--export-to`
    #[arg(long, value_name = "CLUSTER=NAME", value_delimiter = ',', value_parser = scoped_export)]
    pub(crate) export_events_to: Vec<(String, String)>,
    /// Remote event type to republish in this cluster, such as `PriceChanged@hq`
    #[arg(long, value_name = "NAME@CLUSTER", value_delimiter = ',')]
    pub(crate) import_events: Vec<String>,
    /// Outer realm, which only bridges join
    #[arg(long, value_name = "REALM", value_parser = realm)]
    pub(crate) outer_realm: String,
    /// Read the secret of the outer realm from this private file instead of NEBULA_OUTER_COOKIE
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub(crate) outer_cookie_file: Option<PathBuf>,
    /// Directory with a certificate for the outer realm, which must have the tag `cluster.CLUSTER`
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub(crate) outer_certs: Option<PathBuf>,
    /// Accept the secret of the outer realm as well as certificates, during a migration
    #[arg(long, requires = "outer_certs")]
    pub(crate) outer_allow_cookie: bool,
    /// Do not run without a `policy.toml` in `--outer-certs`; MACULA_REQUIRE_POLICY applies only to
    /// the inner realm
    #[arg(long, requires = "outer_certs")]
    pub(crate) outer_require_policy: bool,
    /// Address of a bridge or relay in the outer realm (repeatable)
    #[arg(long, value_name = "HOST:PORT", value_parser = seed)]
    pub(crate) outer_seed: Vec<String>,
    /// UDP address to listen on in the outer realm
    #[arg(long, value_name = "IP:PORT", default_value = "0.0.0.0:9444")]
    #[arg(value_parser = parse_listen)]
    pub(crate) outer_listen: SocketAddr,
    /// Address at which other bridges reach this bridge, if it differs from `--outer-listen`
    #[arg(long, value_name = "IP:PORT", value_parser = parse_advertise)]
    pub(crate) outer_advertise: Option<SocketAddr>,
    /// Connect to all bridges of the outer realm, not only to those that this one needs
    #[arg(long)]
    pub(crate) full_mesh: bool,
    /// Fixed UDP address to listen on in this cluster
    #[arg(long, value_name = "IP:PORT", value_parser = parse_listen)]
    pub(crate) listen: Option<SocketAddr>,
    /// Maximum number of calls in flight for each remote cluster
    #[arg(long, value_name = "N", default_value_t = Quota::default().calls)]
    pub(crate) max_calls: u32,
    /// Rate limit for the traffic forwarded for each remote cluster
    #[arg(long, value_name = "BYTES")]
    #[arg(default_value_t = Quota::default().bytes_per_second)]
    pub(crate) max_bytes_per_second: u64,
    /// Turn off overload protection in this cluster: one method may use a whole quota, and a slow
    /// subscriber slows down an import instead of missing events
    #[arg(long)]
    pub(crate) no_overload_protection: bool,
    #[command(flatten)]
    pub(crate) node: NodeOptions,
}

/// Parses `CLUSTER=NAME` into the cluster pattern and the name of a service or event.
fn scoped_export(text: &str) -> Result<(String, String), &'static str> {
    let (clusters, name) =
        text.split_once('=').ok_or("expected CLUSTER=NAME, such as `hq=Till`")?;
    Ok((clusters.to_owned(), name.to_owned()))
}
