use std::collections::BTreeMap;

use crate::identity::NodeId;
use crate::membership::Member;

/// The highest generation of a node that an observer has seen, and whether that generation has
/// ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Highest {
    generation: u64,
    over: bool,
}

/// Checks that a generation never reappears in a node's view once it is dead or superseded there.
pub(crate) fn rises(seen: &mut BTreeMap<NodeId, Highest>, up: &Member) -> Result<(), String> {
    let generation = up.generation;
    let before = seen.insert(up.id, Highest { generation, over: false });
    match before {
        Some(before)
            if generation < before.generation || generation == before.generation && before.over =>
        {
            Err(format!("generation {generation} of {} reappeared after {before:?}", up.addr))
        }
        _ => Ok(()),
    }
}

/// Records that a generation is dead in a node's view.
pub(crate) fn mark_dead(seen: &mut BTreeMap<NodeId, Highest>, down: &Member) {
    let generation = down.generation;
    seen.insert(down.id, Highest { generation, over: true });
}
