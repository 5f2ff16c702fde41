//! The options of `call` that send it to many nodes.

use std::num::NonZeroUsize;

use clap::Args;

#[derive(Args, Debug)]
#[command(next_help_heading = "Many nodes")]
pub(crate) struct MulticastOptions {
    /// Call all eligible nodes concurrently, and print the result of each
    #[arg(long, conflicts_with_all = ["key", "first", "quorum"])]
    all: bool,
    /// Call all eligible nodes concurrently, and print only the first successful result
    #[arg(long, conflicts_with_all = ["key", "quorum", "batch"])]
    pub(crate) first: bool,
    /// Call all eligible nodes concurrently, and succeed as soon as N of them have succeeded
    ///
    /// N is a number, `majority` (more than half of the providers that this command has seen, so
    /// give a number for writes) or `available-majority` (more than half of the live providers).
    #[arg(long, value_name = "N", value_parser = quorum, conflicts_with_all = ["key", "batch"])]
    pub(crate) quorum: Option<QuorumSize>,
    /// Call all eligible nodes, at most N at a time, as in a rolling update
    ///
    /// No further node is called once more than `--max-failures` nodes have failed. `--timeout`
    /// applies to each node separately.
    #[arg(long, value_name = "N", value_parser = batch, conflicts_with = "key")]
    pub(crate) batch: Option<NonZeroUsize>,
    /// Number of nodes that may fail before `--batch` stops
    #[arg(long, value_name = "N", default_value_t = 0, requires = "batch")]
    pub(crate) max_failures: usize,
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

fn batch(text: &str) -> Result<NonZeroUsize, &'static str> {
    text.parse().map_err(|_| "the batch size must be a number of at least 1")
}
