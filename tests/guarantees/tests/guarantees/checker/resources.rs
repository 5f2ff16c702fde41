//! The rule for tasks and memory.

use super::{Verdict, Violation};
use crate::history::{History, Usage};

/// Running nodes keep the connections, buffers and statistics that the load made them create.
const MAX_GROWTH_WHEN_IDLE: Usage = Usage { tasks: 40, heap_bytes: 2 << 20 };
/// The process keeps its caches of types, and the runtime the capacity of its queues.
const MAX_GROWTH_WHEN_STOPPED: Usage = Usage { tasks: 0, heap_bytes: 256 << 10 };
/// The thread's pool of eight buffers for long messages, which outlives the nodes.
const MAX_POOLED_BYTES: isize = 8 * (256 << 10);

/// Tasks and memory return to their baseline when the load ends, and when the nodes stop.
pub(super) fn no_leaks(history: &History) -> Verdict {
    let pooled = if history.contract.has_long_messages { MAX_POOLED_BYTES } else { 0 };
    let heap_bytes = MAX_GROWTH_WHEN_IDLE.heap_bytes + history.contract.logged_bytes as isize;
    for (state, growth, limit) in [
        ("idle", history.growth_when_idle, Usage { heap_bytes, ..MAX_GROWTH_WHEN_IDLE }),
        ("stopped", history.growth_when_stopped, MAX_GROWTH_WHEN_STOPPED),
    ] {
        if growth.tasks > limit.tasks || growth.heap_bytes > limit.heap_bytes + pooled {
            let summary = format!("the {state} cluster has grown by {growth:?}");
            return Err(Violation { summary, witnesses: Vec::new() });
        }
    }
    Ok(())
}
