//! Dynamic shell completion of service, method and node names. The shell invokes the CLI to get the
//! candidates.

use std::time::Duration;

use clap::{CommandFactory as _, Parser as _};
use clap_complete::env::Shells;
use clap_complete::{CompleteEnv, CompletionCandidate, Shell};
use nebula::Node;
use nebula::extend::util::Discard as _;
use tokio::time::timeout;

use super::Cli;
use crate::connect::{TargetCluster, connect};
use crate::error::{CommandResult, not_run, usage};
use crate::output;
use crate::rows::{event_rows, remote_nodes, served_rows, voter_rows};
use crate::survey::{query_all, reports};
use crate::values::candidates;

/// The environment variable that the completion script sets to request completions.
const COMPLETE_VARIABLE: &str = "NEBULA_COMPLETE";
/// Short, because the shell blocks during completion.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Prints completions and exits, if the process was invoked by a completion script.
pub(crate) fn complete_if_requested() {
    CompleteEnv::with_factory(Cli::command).var(COMPLETE_VARIABLE).complete();
}

pub(crate) fn print_script(shell: Shell) -> CommandResult {
    let mut script = Vec::new();
    let shells = Shells::builtins();
    let completer = shells.completer(&shell.to_string());
    let completer = completer.ok_or_else(|| usage(format!("unsupported shell `{shell}`")))?;
    let written =
        completer.write_registration(COMPLETE_VARIABLE, "nebula", "nebula", "nebula", &mut script);
    written.map_err(not_run)?;
    output::line(String::from_utf8_lossy(&script).trim_end())
}

pub(crate) fn services() -> Vec<CompletionCandidate> {
    from_cluster(async |node| served_rows(node).into_iter().map(|row| row.service).collect())
}

pub(crate) fn methods() -> Vec<CompletionCandidate> {
    from_cluster(async |node| {
        let names = served_rows(node).into_iter().flat_map(|row| {
            row.methods.into_iter().map(move |method| format!("{}.{method}", row.service))
        });
        names.collect()
    })
}

pub(crate) fn nodes() -> Vec<CompletionCandidate> {
    from_cluster(async |node| {
        remote_nodes(node).iter().map(|other| other.name().to_owned()).collect()
    })
}

pub(crate) fn lost_nodes() -> Vec<CompletionCandidate> {
    from_cluster(async |node| {
        let departures = node.cluster().history().await.departures.into_iter();
        departures
            .filter(|departure| !departure.has_left && !departure.is_forgotten)
            .map(|departure| departure.name)
            .collect()
    })
}

pub(crate) fn voters() -> Vec<CompletionCandidate> {
    from_cluster(async |node| voter_rows(node).await.into_iter().map(|voter| voter.name).collect())
}

pub(crate) fn events() -> Vec<CompletionCandidate> {
    from_cluster(async |node| {
        event_rows(node, &reports(&query_all(node).await))
            .into_keys()
            .map(|(name, _)| name)
            .collect()
    })
}

/// Fetches names from the cluster that the command line selects. Returns an empty list on any
/// failure.
fn from_cluster(names: impl AsyncFnOnce(&Node) -> Vec<String>) -> Vec<CompletionCandidate> {
    let query = async {
        let cli = Cli::try_parse_from(cluster_options(std::env::args())).ok()?;
        let node = connect(&TargetCluster::find(&cli.cluster).ok()?, "nebula-cli").await.ok()?;
        let names = names(&node).await;
        node.shutdown().await.discard("a hidden node has nothing to hand over");
        Some(names)
    };
    let Ok(runtime) = tokio::runtime::Runtime::new() else { return Vec::new() };
    let names = runtime.block_on(async { timeout(TIMEOUT, query).await });
    runtime.shutdown_background();
    candidates(names.ok().flatten().unwrap_or_default())
}

/// Builds a complete command line from a partial one, keeping only the options that select the
/// cluster.
fn cluster_options(mut words: impl Iterator<Item = String>) -> Vec<String> {
    let mut command = ["nebula", "nodes", "--connect-timeout=1"].map(str::to_owned).to_vec();
    while let Some(word) = words.next() {
        let name = word.split('=').next().unwrap_or_default();
        if ["--realm", "--seed", "--context"].contains(&name) {
            let value = if name == word { words.next() } else { None };
            command.extend([word].into_iter().chain(value));
        }
    }
    command
}
