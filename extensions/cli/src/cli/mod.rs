//! The commands and their options.
//!
//! clap turns the doc comments of commands and options into the `--help` text, so they address the
//! user. `add = Names::new(..)` gives an argument its shell completions. A new command also needs a
//! group in `help.rs`, and examples in `examples.rs`.

mod bridge;
mod call;
pub(crate) mod complete;
mod examples;
mod help;
pub(crate) mod inventory;
pub(crate) mod jobs;
mod multicast;
mod operate;
mod servers;
#[cfg(test)]
mod tests;
mod trust;

use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::FalseyValueParser;
use clap::{Args, Parser, Subcommand, ValueHint};
use clap_complete::{ArgValueCandidates as Names, Shell};

pub(crate) use self::bridge::BridgeCommand;
pub(crate) use self::call::CallCommand;
pub(crate) use self::help::command;
use self::jobs::JobsCommand;
pub(crate) use self::multicast::{MulticastOptions, QuorumSize};
pub(crate) use self::operate::{DrainCommand, LockCommand, NodeSelection, VotersCommand};
pub(crate) use self::servers::{DashboardCommand, GatewayCommand, RelayCommand};
pub(crate) use self::trust::{
    CaCommand, CaOption, CertCommand, CookieCommand, PolicyCommand, RevokeCommand, Validity,
};
use crate::connect::{ClusterOptions, context};
use crate::output::Output;
use crate::values::{MethodName, context_name, duration, method, trace_id};

/// Inspect and operate a nebula cluster, and call its services
#[derive(Debug, Parser)]
#[command(name = "nebula", version)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,
    /// Print JSON (the default if stdout is not a terminal)
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// Print tables (the default if stdout is a terminal)
    #[arg(long, global = true, conflicts_with = "json")]
    pub(crate) table: bool,
    #[command(subcommand)]
    pub(crate) command: CliCommand,
}

impl Cli {
    /// The format that the flags select. Without flags, tables are printed only on a terminal.
    pub(crate) fn output(&self) -> Output {
        let is_piped = !self.table && !std::io::stdout().is_terminal();
        if self.json || is_piped { Output::Json } else { Output::Table }
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum CliCommand {
    /// List nodes, including lost nodes
    ///
    /// CPU is the utilization of the whole machine. The call rates cover the last second: FAILED/S
    /// counts calls without a result, and ERRORS/S those that returned an error. The address of a node behind a NAT is marked `(relayed)`. A lost node stays
    /// listed for a day.
    ///
    /// In a narrow terminal, columns are dropped and long names are shortened. `--json` prints
    /// every field.
    Nodes {
        /// Show only this node, with its services and the calls that it serves and makes
        #[arg(add = Names::new(complete::nodes))]
        name: Option<String>,
        /// Include nodes that left gracefully; with `--leaves`, do not shorten the table
        #[arg(long, short)]
        all: bool,
        /// List only current members, without lost nodes; `--all` takes precedence
        #[arg(long, env = "NEBULA_LIVE", value_parser = FalseyValueParser::new())]
        live: bool,
        /// List the leaves that are attached to hubs; exits with 6 if a hub is missing
        #[arg(long)]
        leaves: bool,
        /// List only the nodes that match this selector, such as `&eu` or `model=llama`
        #[arg(long, value_name = "SELECTOR", conflicts_with = "name")]
        on: Option<nebula::Selector>,
    },
    /// List services and the nodes that serve them
    ///
    /// A service whose last node was lost stays listed for a day.
    Services {
        /// Include services whose last node left gracefully
        #[arg(long, short)]
        all: bool,
        /// List only services that a node currently serves; `--all` takes precedence
        #[arg(long, env = "NEBULA_LIVE", value_parser = FalseyValueParser::new())]
        live: bool,
    },
    /// Show which node serves which method
    ///
    /// With more than 16 nodes, the nodes of each service are listed instead of drawn as a matrix.
    Routes {
        /// Watch for changes
        #[arg(long, short)]
        watch: bool,
    },
    /// Show the methods and types of a service
    Describe {
        /// Service name
        #[arg(add = Names::new(complete::services))]
        service: String,
    },
    /// Explain which nodes are eligible for a call
    Why {
        /// Service and method, such as `Users.find`
        #[arg(value_parser = method, add = Names::new(complete::methods))]
        method: MethodName,
        /// Explain a call with this selector, such as `&db`
        #[arg(long, value_name = "SELECTOR")]
        on: Option<nebula::Selector>,
        /// Show the view of this calling node: its order, load, outliers and reachability
        #[arg(long, value_name = "NODE", add = Names::new(complete::nodes))]
        from: Option<String>,
    },
    /// Call a method
    ///
    /// Each argument is parsed as JSON, or else taken as a string. A streaming response is printed
    /// as one line per item. The server must be built with the `json` Cargo feature.
    ///
    /// By default, the call goes to one eligible node: a node that serves the method and matches
    /// `--on`. With `--all`, `--first`, `--quorum` or `--batch`, it goes to all eligible nodes. A
    /// table then groups the nodes with equal results, and JSON output has one line per node.
    ///
    /// A call to many nodes exits with 0 if every node succeeded, or as many as `--first` or
    /// `--quorum` requires. It exits with 6 if some nodes succeeded, but too few. With `--all`, a
    /// missing node has failed, and `--batch` does not start without it.
    ///
    /// While a hub does not answer, and for 45 s after its loss, `--all` and `--dry-run` for leaves
    /// exit with 6 and `--batch` does not start, unless all named leaves were found.
    Call(CallCommand),
    /// List event types, or follow the events of one type
    Events {
        /// Event type to follow, such as `Message`
        #[arg(add = Names::new(complete::events))]
        name: Option<String>,
        /// Show only events whose key matches this key or pattern, such as `sensors.*`
        #[arg(long, requires = "name")]
        key: Option<String>,
    },
    /// Inspect and manage background jobs
    ///
    /// Without a subcommand, counts the jobs by method and state. The CLI calls a job runner, so it
    /// needs no database access.
    Jobs(JobsCommand),
    /// List the busiest actors of a keyed service
    ///
    /// CALLS/S covers the last 10 to 20 seconds. LOAD is the number of running and queued calls.
    Keys(KeysCommand),
    /// List the providers of a key in the distributed hash table
    ///
    /// Exits with 1 if the key has no provider, and with 4 if that cannot be determined.
    Lookup {
        /// Key that nodes have published, such as `file/7`
        key: String,
    },
    /// List locks and singletons with their holders
    Locks,
    /// Show live load, calls and errors for all nodes
    ///
    /// The view refreshes every second. The arrow keys select a node and the sort column. Enter
    /// shows the node's busiest methods and actors, and its latest failed calls. `w` switches to
    /// the table of `nebula work`.
    Top,
    /// Diagnose cluster problems and suggest remedies
    ///
    /// The first line says whether the cluster is healthy, degraded or unhealthy, and how many more
    /// nodes may fail. Each cause follows with its remedy and its consequences.
    ///
    /// Failing calls are only a notice if they were retried elsewhere, multicast, denied or
    /// cancelled, or came from a hidden node. A burst within 3 s does not count, and a finding
    /// clears 10 to 30 s after the last failure.
    Doctor {
        /// Findings that do not affect the exit status, separated by commas
        ///
        /// Ignored findings are still listed. The output shows each id in brackets. The name of a
        /// check, such as `jobs` or `stuck-calls`, ignores all its findings.
        #[arg(long, env = "NEBULA_DOCTOR_IGNORE", value_name = "ID", value_delimiter = ',')]
        #[arg(value_parser = crate::doctor::id_parser(), hide_possible_values = true)]
        ignore: Vec<String>,
        /// List the ids of all findings, and exit
        #[arg(long)]
        list_ids: bool,
        /// Show all findings, all remedies and each check that passed
        #[arg(long, short)]
        verbose: bool,
    },
    /// List calls, jobs, events and HTTP requests with their health
    ///
    /// Rates, durations and ERRORS cover the last 30 seconds, and the USUAL columns the time
    /// before. Routine errors, such as "not found", do not lower SUCCESS. OLDEST is the age of the
    /// oldest running or waiting unit.
    Work {
        /// Show this work by node, with samples of its slow and failed units
        name: Option<String>,
    },
    /// Show one request as a waterfall
    ///
    /// Nodes keep a sample of their slow and failed work, and all work of a recorded trace. Light
    /// bars are time in a queue. Each start is by the clock of its node. Exits with 1 if no node
    /// holds the trace.
    ///
    /// A call outside any trace has an id of its own, so its waterfall has one row.
    Trace {
        /// Trace id from `doctor`, `work NAME`, `call --trace` or the header `nebula-trace-id`
        #[arg(value_parser = trace_id)]
        id: nebula::call::TraceContext,
    },
    /// List running and recently failed calls
    ///
    /// Running calls are grouped by method and node. Failed calls are each caller's latest 64,
    /// grouped by method and cause.
    Calls {
        /// Show only the calls of this service
        #[arg(add = Names::new(complete::services))]
        service: Option<String>,
    },
    /// List incidents, such as lost nodes, failovers and overload
    History {
        /// Show only incidents that concern this node or service
        #[arg(value_name = "NODE_OR_SERVICE")]
        #[arg(add = Names::new(complete::nodes))]
        about: Option<String>,
        /// Show only incidents newer than this, such as `15m` or `2h`
        #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = duration)]
        since: Duration,
    },
    /// Show or change the Raft voters that grant locks
    Voters {
        #[command(subcommand)]
        command: Option<VotersCommand>,
    },
    /// Run a command while holding a distributed lock
    ///
    /// Exits with the status of the command, or with 75 if `--no-wait` or `--timeout` is given and
    /// the lock is already held.
    ///
    /// Status 75 comes with a message only on a terminal. If the cluster or its voters do not
    /// respond, the status is 3 or 4. If the lock is lost, the command gets SIGTERM, then SIGKILL
    /// half a second later, and the status is 5.
    ///
    /// On SIGINT, SIGTERM or SIGHUP, the command is signalled to terminate, and keeps the lock
    /// until it exits. Without a terminal, the signals also reach its child processes.
    Lock(LockCommand),
    /// Move calls and singletons off a node
    ///
    /// If draining would break a quorum, the command asks for confirmation. In a script it only
    /// warns, or needs `--force` if the service has a replica count. If work remains after
    /// `--timeout`, run it again.
    Drain(DrainCommand),
    /// Return a drained node to service
    Resume(NodeSelection),
    /// Stop reporting lost nodes that will not return
    ///
    /// Fails if the node responds. If an unresponsive node is still a member of the cluster, waits
    /// up to 30 seconds for the failure detector to remove it. Exits with 6 if only some of the
    /// nodes were forgotten.
    Forget {
        /// Names of the lost nodes
        #[arg(required = true, add = Names::new(complete::lost_nodes))]
        nodes: Vec<String>,
    },
    /// Reuse the writer ids that crashed nodes left in shared state
    ///
    /// Run it when `doctor` suggests it, and never while a node is partitioned or frozen. Fails
    /// while a node is unresponsive, starting or stopping, or lost and not forgotten. That check
    /// misses a lost node whose replacement has its name, so make sure that such a node has exited.
    Reclaim,
    /// Manage saved connection settings
    ///
    /// A context stores the realm, seeds and cluster secret of a cluster under a name. Without a
    /// subcommand, lists the contexts.
    Context {
        #[command(subcommand)]
        command: Option<ContextCommand>,
    },
    /// Serve a web dashboard
    ///
    /// The page starts with the success rate, the findings of `doctor` and the table of `work`, whose
    /// names lead to samples and their traces. Charts show failed calls, calls, p99 latency,
    /// CPU and the node count for up to four hours, including the time before the page was opened;
    /// a dashed line marks a lost node. Below the charts are incidents, nodes, services (unhealthy
    /// services first), failed calls by cause, voters, the busiest methods, locks and events. A red
    /// bar warns of stale data.
    ///
    /// Each node, service and event type has a page with a shareable URL, such as
    /// `#/service/Users`. Press `/` to search everything, including addresses and machines, and
    /// Escape to go back.
    ///
    /// By default, the dashboard is reachable only from this machine, as `127.0.0.1` or
    /// `localhost`.
    Dashboard(DashboardCommand),
    /// Expose methods and events over HTTP
    Gateway(GatewayCommand),
    /// Run a relay for nodes behind NATs and firewalls
    Relay(RelayCommand),
    /// Run a bridge to other clusters
    ///
    /// The bridge joins this cluster and an outer realm that only bridges join. Set the secret of
    /// the outer realm in NEBULA_OUTER_COOKIE or with `--outer-cookie-file`, or use `--outer-certs`.
    /// Only the services and events that you export or import are forwarded.
    Bridge(Box<BridgeCommand>),
    /// Validate an access policy
    Policy {
        #[command(subcommand)]
        command: PolicyCommand,
    },
    /// Manage cluster secrets (cookies)
    Cookie {
        #[command(subcommand)]
        command: CookieCommand,
    },
    /// Manage the certificate authority (CA) of a realm
    Ca {
        #[command(subcommand)]
        command: CaCommand,
    },
    /// Issue, renew and inspect node certificates
    Cert {
        #[command(subcommand)]
        command: CertCommand,
    },
    /// Disconnect the holders of a certificate permanently
    ///
    /// Revokes all certificates with this name that were issued so far, which cannot be undone. A
    /// certificate that is issued later works, so stop any automatic renewal first. `--certs` must
    /// have the role `admin`. The fingerprint of a key revokes all certificates with that key.
    ///
    /// Exits with 6 if some members have not confirmed the revocation. They receive it when they
    /// next connect to a member that has.
    Revoke(RevokeCommand),
    /// Print a shell completion script
    ///
    /// The script completes commands, services, methods and nodes. To enable it in the current bash
    /// session, run `source <(nebula completions bash)`.
    Completions {
        /// Shell to generate the script for
        shell: Shell,
    },
}

#[derive(Args, Debug)]
pub(crate) struct KeysCommand {
    /// Service name
    #[arg(add = Names::new(complete::services))]
    pub(crate) service: String,
    /// Show only the actor with this key
    pub(crate) key: Option<String>,
    /// Maximum number of actors to list, up to 1000
    #[arg(long, value_name = "N", default_value_t = 20)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) limit: u32,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ContextCommand {
    /// List contexts
    List,
    /// Save `--realm`, `--seed`, `--certs` and MACULA_COOKIE as a context, replacing any of that name
    Add {
        /// Context name, such as `production`
        #[arg(value_parser = context_name)]
        name: String,
        /// Read the cluster secret from this file instead of MACULA_COOKIE
        #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
        cookie_file: Option<PathBuf>,
    },
    /// Set the current context, for commands that do not select a cluster
    Use {
        /// Context name; omit it to use the nodes on this machine again
        #[arg(add = Names::new(context::completions))]
        name: Option<String>,
    },
    /// Remove a context and its cluster secret
    Remove {
        /// Context name
        #[arg(add = Names::new(context::completions))]
        name: String,
    },
}
