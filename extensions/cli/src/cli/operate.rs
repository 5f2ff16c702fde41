//! Options of the commands for voters, locks and draining.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, Subcommand, ValueHint};
use clap_complete::ArgValueCandidates as Names;

use super::complete;
use crate::values::duration;

#[derive(Debug, Subcommand)]
pub(crate) enum VotersCommand {
    /// Add nodes to the Raft group; each must already run a voter
    Add {
        /// Node names
        #[arg(required = true, add = Names::new(complete::voters))]
        nodes: Vec<String>,
    },
    /// Remove voters from the Raft group
    Remove {
        /// Node names
        #[arg(required = true, add = Names::new(complete::voters))]
        nodes: Vec<String>,
    },
    /// Replace one voter with another
    Replace {
        /// Voter to remove
        #[arg(add = Names::new(complete::voters))]
        old: String,
        /// Node to add, which must run a voter; repeat the name if a voter lost its data directory
        #[arg(add = Names::new(complete::voters))]
        new: String,
    },
    /// Continue with the surviving voters after the permanent loss of a majority
    Recover {
        /// Perform the recovery; without this flag, only its consequences are printed
        #[arg(long)]
        force: bool,
    },
}

#[derive(Args, Debug)]
pub(crate) struct LockCommand {
    /// Lock name
    pub(crate) name: String,
    /// Exit immediately if the lock is already held
    #[arg(long, short, conflicts_with = "timeout")]
    pub(crate) no_wait: bool,
    /// Maximum time to wait for the lock, such as `30s` or `15m`; 0 means `--no-wait`
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) timeout: Option<Duration>,
    /// Minimum time to hold the lock, so that a late cron job on another machine does not run the
    /// command again
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) at_least: Option<Duration>,
    /// Command to run; it receives the fencing token in NEBULA_LOCK_TOKEN
    #[arg(last = true, required = true, value_hint = ValueHint::CommandName)]
    pub(crate) command: Vec<OsString>,
}

#[derive(Args, Debug)]
pub(crate) struct NodeSelection {
    /// Node name or id
    #[arg(add = Names::new(complete::nodes), required_unless_present = "on")]
    pub(crate) node: Option<String>,
    /// Select all live nodes that match this selector, such as `&rack-2`, instead of naming a node
    ///
    /// The nodes are processed one at a time, and the command stops at the first failure. It then
    /// exits with 6 if it has already changed other nodes.
    #[arg(long, value_name = "SELECTOR", conflicts_with = "node")]
    pub(crate) on: Option<nebula::Selector>,
}

#[derive(Args, Debug)]
pub(crate) struct DrainCommand {
    #[command(flatten)]
    pub(crate) nodes: NodeSelection,
    /// Maximum time to wait for the calls in flight on each node, such as `90s` or `15m`
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    pub(crate) timeout: Duration,
    /// Drain even if that leaves a service without a provider or a quorum
    #[arg(long)]
    pub(crate) force: bool,
}
