//! Nodes of a cluster: connections, NATs, roles, topology, and what they report about each other.

mod connections;
mod dht;
mod idle;
mod introspection;
mod nat;
mod pick;
mod roles;
mod roster;
mod seeds;
mod topology;

use nebula::call::QuorumError;

/// The live and the required nodes of a quorum that was rejected because too few were live.
#[track_caller]
fn shortfall<T>(error: &QuorumError<T>) -> (usize, usize) {
    let QuorumError::NoTarget(report) = error else { panic!("{error}") };
    let message = report.to_string();
    let parse = || {
        let rest = message.strip_prefix("quorum of ")?;
        let (required, rest) = rest.split_once(" rejected before any call was sent: ")?;
        let (live, _) = rest.split_once(' ')?;
        Some((live.parse().ok()?, required.parse().ok()?))
    };
    let Some(numbers) = parse() else { panic!("{message}") };
    numbers
}
