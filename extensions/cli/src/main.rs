//! The nebula CLI.
//!
//! Most commands connect as a hidden node, which is invisible to the cluster. `gateway`, `relay`
//! and `bridge` join as members.
//!
//! [`cli`] parses the command line and [`connect`](mod@connect) finds the cluster. [`survey`] queries
//! the nodes, [`rows`] and [`doctor`] interpret their reports, and [`output`] prints the result.

#![cfg_attr(not(test), warn(clippy::let_underscore_must_use, clippy::unused_result_ok))]

/// Unlike the standard macro, does not panic if stderr is closed or full, which would abort the
/// command and replace its exit status.
macro_rules! eprintln {
    ($($arg:tt)*) => {{
        use std::io::Write as _;
        let written = writeln!(std::io::stderr(), $($arg)*);
        nebula::extend::util::Discard::discard(written, "there is nowhere to report it");
    }};
}

mod cli;
mod commands;
mod connect;
mod dashboard;
mod doctor;
mod error;
mod files;
mod http;
mod output;
mod rows;
mod survey;
mod values;

use std::io::IsTerminal as _;
use std::process::ExitCode;

use clap::FromArgMatches as _;
use nebula::Node;
use nebula::extend::util::Discard as _;

use self::cli::{Cli, CliCommand, PolicyCommand, complete};
use self::commands::admin::classify_admin_error;
use self::commands::inspect::cluster::{self, ListScope};
use self::commands::inspect::{
    calls, events, keys, leaves, lookup, routes, top, trace, why, why_from, work,
};
use self::commands::operate::{drain, jobs, lock, voters};
use self::commands::serve::{bridge, gateway, relay};
use self::commands::trust::{self, issue, policy, revoke};
use self::commands::{call, context};
use self::connect::{TargetCluster, connect};
use self::error::{CommandError, CommandResult, not_run};
use self::output::Output;

/// Suggests `doctor` for the unknown subcommands `status` and `health`, its names in other tools.
fn suggest_doctor(mut error: clap::Error) -> clap::Error {
    use clap::error::{ContextKind, ContextValue};
    if let Some(ContextValue::String(name)) = error.get(ContextKind::InvalidSubcommand)
        && matches!(&**name, "status" | "health")
    {
        error
            .insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(vec!["doctor".into()]));
    }
    error
}

fn main() -> ExitCode {
    complete::complete_if_requested();
    let matches =
        cli::command().try_get_matches().unwrap_or_else(|error| suggest_doctor(error).exit());
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());

    let error = match run(&cli).and_then(|()| output::check_written()) {
        Ok(()) => return ExitCode::SUCCESS,
        Err(error) => error,
    };
    error.print();
    ExitCode::from(error.status())
}

#[tokio::main]
async fn run(cli: &Cli) -> CommandResult {
    let output = cli.output();

    // These commands need no cluster, or connect by themselves.
    match &cli.command {
        CliCommand::Cookie { command } => return trust::cookie(command),
        CliCommand::Ca { command } => {
            return issue::ca(command, &cli.cluster);
        }
        CliCommand::Cert { command } => {
            return issue::cert(command, &cli.cluster, output);
        }
        CliCommand::Policy { command: command @ PolicyCommand::Check { live: false, .. } } => {
            return policy::run(command, None, output);
        }
        CliCommand::Completions { shell } => return complete::print_script(*shell),
        CliCommand::Context { command } => {
            return context::run(command.as_ref(), &cli.cluster, output);
        }
        CliCommand::Jobs(command) if command.is_migration() => {
            return jobs::print_migration(command);
        }
        CliCommand::Doctor { list_ids: true, .. } => return doctor::list_ids(output),
        CliCommand::Doctor { ignore, verbose, .. } => {
            return doctor::doctor(&cli.cluster, ignore, *verbose, output).await;
        }
        CliCommand::Relay(options) => {
            return relay::relay(&cli.cluster, options).await;
        }
        CliCommand::Bridge(options) => {
            return bridge::run(&cli.cluster, options).await;
        }
        CliCommand::Gateway(options) => {
            return gateway::gateway(&cli.cluster, options).await;
        }
        _ => {}
    }

    let target = TargetCluster::find(&cli.cluster)?;
    // Tell the user about a context that applies although they have not named it.
    if let Some(name) = target.context.as_ref().filter(|_| cli.cluster.context.is_none())
        && std::io::stderr().is_terminal()
    {
        eprintln!("nebula: using context `{name}`");
    }

    let (node, result) = match &cli.command {
        // `lock` forwards signals to its child process.
        CliCommand::Lock(options) => {
            let node = connect(&target, &lock::node_name()).await?;
            let result = lock::run(&node, options).await;
            (node, result)
        }
        command => {
            let node = connect(&target, "nebula-cli").await?;
            survey::note_omitted_members(&node);

            // A rollout handles ctrl-c itself, to finish its calls and say how to resume.
            let is_rollout =
                matches!(command, CliCommand::Call(call) if call.multicast.batch.is_some());
            let result = tokio::select! {
                // A confirmation prompt handles ctrl-c itself, because nothing has changed yet.
                biased;
                result = dispatch(&node, &target, command, output) => result,
                // The node shuts down gracefully, which cancels its calls in flight.
                Ok(()) = tokio::signal::ctrl_c(), if !is_rollout => interrupted(command, output),
            };
            (node, result)
        }
    };

    node.shutdown().await.discard("a hidden node has nothing to hand over");
    result
}

/// Runs a command that inspects or changes the cluster, or calls a method.
async fn dispatch(
    node: &Node,
    target: &TargetCluster,
    command: &CliCommand,
    output: Output,
) -> CommandResult {
    match command {
        CliCommand::Nodes { leaves: true, name, on, all, .. } => {
            let selector = name.as_deref().map(nebula::nodes::node).or_else(|| on.clone());
            leaves::list(node, selector.unwrap_or_else(nebula::Selector::any), *all, output).await
        }
        CliCommand::Nodes { name: Some(name), .. } => calls::node_details(node, name, output).await,
        CliCommand::Nodes { name: None, all, live, on, .. } => {
            cluster::nodes(node, ListScope::new(*all, *live), on.as_ref(), output).await
        }
        CliCommand::Services { all, live } => {
            cluster::services(node, ListScope::new(*all, *live), output).await
        }
        CliCommand::Routes { watch: true } if output == Output::Table => routes::watch(node).await,
        CliCommand::Routes { .. } => routes::routes(node, output),
        CliCommand::Describe { service } => cluster::describe(node, service, output).await,
        CliCommand::Why { method, on, from: Some(from) } => {
            why_from::why_from(node, method, on.as_ref(), from, output).await
        }
        CliCommand::Work { name } => work::work(node, name.as_deref(), output).await,
        CliCommand::Trace { id } => trace::trace(node, id, output).await,
        CliCommand::Calls { service } => calls::calls(node, service.as_deref(), output).await,
        CliCommand::Why { method, on, from: None } => {
            why::why(node, method, on.as_ref(), output).await
        }
        CliCommand::Call(call) => call::call(node, call, output).await,
        CliCommand::Events { name: Some(name), key } => {
            events::follow(node, name, key.as_deref(), output).await
        }
        CliCommand::Events { name: None, .. } => events::list(node, output).await,
        CliCommand::Jobs(command) => jobs::jobs(node, command, output).await,
        CliCommand::Keys(options) => keys::keys(node, options, output).await,
        CliCommand::Lookup { key } => lookup::lookup(node, key, output).await,
        CliCommand::Locks => voters::locks(node, output).await,
        CliCommand::Voters { command } => voters::voters(node, command.as_ref(), output).await,
        CliCommand::History { about, since } => {
            cluster::history(node, about.as_deref(), *since, output).await
        }
        CliCommand::Drain(options) => drain::drain(node, options, output).await,
        CliCommand::Resume(nodes) => drain::resume(node, nodes, output).await,
        CliCommand::Forget { nodes } => drain::forget(node, nodes, output).await,
        CliCommand::Revoke(options) => revoke::revoke(node, options, output).await,
        CliCommand::Reclaim => {
            drain::reclaim(node, output).await.map_err(|error| classify_admin_error(node, error))
        }
        CliCommand::Policy { command } => policy::run(command, Some(node), output),
        CliCommand::Top if output == Output::Table => top::top(node).await,
        // A single snapshot, for scripts.
        CliCommand::Top => cluster::nodes(node, ListScope::LiveAndLost, None, output).await,
        CliCommand::Dashboard(dashboard) => dashboard::dashboard(node, target, dashboard).await,
        // Already handled by the caller.
        CliCommand::Doctor { .. }
        | CliCommand::Lock(_)
        | CliCommand::Context { .. }
        | CliCommand::Relay(_)
        | CliCommand::Bridge(_)
        | CliCommand::Gateway(_)
        | CliCommand::Cookie { .. }
        | CliCommand::Ca { .. }
        | CliCommand::Cert { .. }
        | CliCommand::Completions { .. } => Ok(()),
    }
}

/// The result of a command interrupted by ctrl-c.
fn interrupted(command: &CliCommand, output: Output) -> CommandResult {
    match command {
        // Ctrl-c is the normal way to exit these commands.
        CliCommand::Events { name: Some(_), .. } | CliCommand::Dashboard(_) => Ok(()),
        CliCommand::Routes { watch: true } | CliCommand::Top if output == Output::Table => Ok(()),
        CliCommand::Call(call) if !call.multicast.dry_run => {
            Err(CommandError::MayHaveRun("interrupted; the method may have run".to_owned()))
        }
        CliCommand::Voters { command: Some(_) }
        | CliCommand::Drain(_)
        | CliCommand::Resume(_)
        | CliCommand::Revoke(cli::RevokeCommand { name: Some(_), .. })
        | CliCommand::Reclaim
        | CliCommand::Forget { .. } => Err(CommandError::MayHaveRun(
            "interrupted; the change may still take effect".to_owned(),
        )),
        CliCommand::Jobs(jobs) if jobs.modifies_jobs() => {
            Err(CommandError::MayHaveRun("interrupted; some jobs may have been changed".to_owned()))
        }
        _ => Err(not_run("interrupted")),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[test]
    fn ctrl_c_is_an_error_unless_the_command_runs_until_interrupted() {
        for (args, status) in [
            ("call Mail.send", 5),
            ("locks", 4),
            ("jobs list", 4),
            ("jobs delete 7", 5),
            ("jobs delete 7 --dry-run", 4),
            ("voters", 4),
            ("voters add db-4", 5),
            ("drain db-1", 5),
            ("describe Mail", 4),
            ("events", 4),
            ("top --json", 4),
            ("routes --watch --json", 4),
            ("routes --watch --table", 0),
            ("events Sent", 0),
            ("dashboard", 0),
        ] {
            let cli = Cli::parse_from(["nebula"].into_iter().chain(args.split(' ')));
            let result = interrupted(&cli.command, cli.output());
            assert_eq!(result.err().map_or(0, |error| error.status()), status, "{args}");
        }
    }
}
