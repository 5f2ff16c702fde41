//! Decides which injected fault, if any, explains a failed operation.
//!
//! A fault explains a failure only if it affected a node that the operation failed on, at that
//! time, and the guarantees allow the operation to fail. A secret rotation explains nothing.

use super::layout::{LEAVES, WEBS};
use super::records::{Failure, Fault, FaultKind, Operation};

/// The seconds that the other nodes may take to learn that a node is back.
const RECOVERY_TIME: f64 = 3.0;
/// The seconds that the failure detector may take to declare a node dead.
const DETECTION_TIME: f64 = 10.0;
/// The seconds that an idle leaf may take to notice the loss of its hub.
const HEARTBEAT_TIME: f64 = 23.0;

pub fn cause<'f>(failure: &Failure, faults: &'f [Fault]) -> Option<&'f Fault> {
    faults.iter().find(|fault| {
        may_fail(failure.operation, fault)
            && failure.nodes.contains(&fault.node)
            && fault.start <= failure.end
            && failure.start <= effect_end(fault, failure.operation)
    })
}

fn effect_end(fault: &Fault, operation: Operation) -> f64 {
    if operation == Operation::LeafCall && fault.kind == FaultKind::Kill {
        return fault.start + HEARTBEAT_TIME + RECOVERY_TIME;
    }
    // A process with a new identity does not replace the killed one, which stays a member until
    // it is declared dead.
    let lingers = fault.kind == FaultKind::Kill && fault.node == WEBS[2];
    let detected = fault.start + if lingers { DETECTION_TIME } else { 0.0 };
    detected.max(fault.end + RECOVERY_TIME)
}

fn may_fail(operation: Operation, Fault { kind, node, .. }: &Fault) -> bool {
    use Operation::*;
    let is_abrupt = matches!(kind, FaultKind::Kill | FaultKind::Freeze);
    match operation {
        // These fail over, or need only a majority.
        Idempotent | Quorum | SharedWrite | Lock | Job | Lookup | LeafEvent => false,
        // These are not retried once they may have run.
        NonIdempotent | Stream | Keyed | Receive => is_abrupt,
        // These need one particular node, or all nodes.
        Bulk | Multicast | Publish | Bridged | BridgedEvent => {
            is_abrupt || *kind == FaultKind::Restart
        }
        Narrow => *kind == FaultKind::Overload,
        // A hub that shuts down hands its leaves over first.
        LeafCall => is_abrupt || node == LEAVES,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_explains_only_what_may_fail_on_its_node_at_its_time() {
        let is_explained = |kind, operation, node: &str, start| {
            let fault = Fault { kind, node: "a".into(), start: 10.0, end: 12.0 };
            let (nodes, error) = (vec![node.into()], String::new());
            cause(&Failure { operation, start, end: start + 1.0, nodes, error }, &[fault]).is_some()
        };
        assert!(is_explained(FaultKind::Kill, Operation::Stream, "a", 9.5));
        assert!(!is_explained(FaultKind::Kill, Operation::Stream, "b", 9.5));
        assert!(!is_explained(FaultKind::Kill, Operation::Stream, "a", 8.0));
        assert!(!is_explained(FaultKind::Kill, Operation::Stream, "a", 16.0));
        assert!(!is_explained(FaultKind::Kill, Operation::Idempotent, "a", 11.0));
        assert!(!is_explained(FaultKind::Restart, Operation::Stream, "a", 11.0));
        let killed = Fault { kind: FaultKind::Kill, node: WEBS[2].into(), start: 10.0, end: 12.0 };
        assert!(effect_end(&killed, Operation::Bulk) > 19.0);
        for operation in Operation::ALL {
            assert!(!is_explained(FaultKind::Rotation, *operation, "a", 11.0));
        }
    }
}
