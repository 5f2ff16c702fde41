//! The options of `call` that send it to many nodes.

use std::num::NonZeroUsize;
use std::time::Duration;

use clap::{ArgGroup, Args};

use crate::values::{MethodName, duration, method};

#[derive(Args, Debug)]
#[command(next_help_heading = "Many nodes")]
#[command(group = ArgGroup::new("many").args(["all", "first", "quorum", "batch"]).multiple(true))]
pub(crate) struct MulticastOptions {
    /// Call all eligible nodes concurrently, and print the result of each
    #[arg(long, conflicts_with_all = ["key", "first", "quorum"])]
    all: bool,
    /// Call all eligible nodes concurrently, and print only the first successful result
    #[arg(long, conflicts_with_all = ["key", "quorum", "batch"])]
    pub(crate) first: bool,
    /// Call all eligible nodes concurrently, and succeed as soon as N of them have succeeded
    ///
    /// N is a number, `majority` (more than half of the nodes that are named or declared, or
    /// else of the service's replicas, live or not) or `available-majority` (more than half of the live providers).
    #[arg(long, value_name = "N", value_parser = quorum, conflicts_with_all = ["key", "batch"])]
    pub(crate) quorum: Option<QuorumSize>,
    /// Call all eligible nodes, at most N at a time, as in a rolling update
    ///
    /// N is a number, or a share of the nodes such as `25%`. No further node is called after
    /// Ctrl-C, or once more than `--max-failures` nodes have failed; the command that resumes is
    /// then printed. `--timeout` applies to each node separately.
    #[arg(long, value_name = "N", value_parser = batch, conflicts_with = "key")]
    pub(crate) batch: Option<BatchSize>,
    /// Number of nodes that may fail before `--batch` stops
    #[arg(long, value_name = "N", default_value_t = 0, requires = "batch")]
    pub(crate) max_failures: usize,
    /// Time to wait after each batch has finished, before the health check and the next batch
    #[arg(long, value_name = "DURATION", value_parser = duration, requires = "batch")]
    pub(crate) pause: Option<Duration>,
    /// Method without arguments that each node of a batch must pass before the next batch starts
    ///
    /// It is retried until it returns anything but an error or `false`. After `--health-timeout`,
    /// the node counts as failed.
    #[arg(long, value_name = "METHOD", value_parser = method, requires = "batch")]
    pub(crate) health_check: Option<MethodName>,
    /// Time for which a failing health check is retried
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "30s")]
    #[arg(requires = "health_check")]
    pub(crate) health_timeout: Duration,
    /// Fail without calling any node if a declared, named, lost or drained node is missing
    #[arg(long, requires = "many")]
    pub(crate) require_all: bool,
    /// List the eligible nodes without calling the method
    #[arg(long)]
    pub(crate) dry_run: bool,
}

impl MulticastOptions {
    pub(crate) fn is_multicast(&self) -> bool {
        self.all || self.first || self.quorum.is_some() || self.batch.is_some()
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum QuorumSize {
    Majority,
    AvailableMajority,
    AtLeast(NonZeroUsize),
}

fn quorum(text: &str) -> Result<QuorumSize, &'static str> {
    match text {
        "majority" => Ok(QuorumSize::Majority),
        "available-majority" => Ok(QuorumSize::AvailableMajority),
        _ => (text.parse().map(QuorumSize::AtLeast))
            .map_err(|_| "expected `majority`, `available-majority` or a number of at least 1"),
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum BatchSize {
    Nodes(NonZeroUsize),
    Percent(usize),
}

impl BatchSize {
    /// The size for `total` nodes. A percentage is rounded down, but to at least one node.
    pub(crate) fn nodes(self, total: usize) -> usize {
        match self {
            Self::Nodes(nodes) => nodes.get(),
            Self::Percent(percent) => (total * percent / 100).max(1),
        }
    }
}

fn batch(text: &str) -> Result<BatchSize, &'static str> {
    let size = match text.strip_suffix('%') {
        Some(share) => {
            share.parse().ok().filter(|percent| (1..=100).contains(percent)).map(BatchSize::Percent)
        }
        None => text.parse().ok().map(BatchSize::Nodes),
    };
    size.ok_or("the batch size must be a number of at least 1, or from `1%` to `100%`")
}
