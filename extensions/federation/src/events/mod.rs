//! Forwards events between clusters.
//!
//! Each exporting bridge appends the events of its cluster to a bounded [`log`]. In an importing
//! cluster, one bridge is [elected](election) for each event and remote cluster. Its [`reader`]
//! republishes the events. Positions are the publishers' own sequence numbers, so the reader can
//! change its [`source`] to any log of that cluster, and counts what none still has.
//!
//! The reader replicates its [`checkpoint`] to the other bridges of both clusters ([`commit`]). A
//! successor [takes over](takeover) and replays from there: subscribers drop the duplicates, and
//! queue [`groups`] get only what they lack. A new importing bridge also gets the checkpoints of the
//! other ones ([`bootstrap`]), and a new exporting bridge their logs ([`log_copy`]).

mod bootstrap;
mod checkpoint;
mod commit;
mod contract;
mod election;
mod export;
mod groups;
mod import;
mod log;
mod log_copy;
mod other_logs;
mod reader;
mod source;
mod takeover;

pub(crate) use contract::event_name;
pub(crate) use export::EventExports;
pub(crate) use import::EventImports;

/// A random id, which tells the state of one process from that of its restarted successor.
fn random_id() -> u64 {
    std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), ())
}
