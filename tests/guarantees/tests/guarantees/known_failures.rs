//! The faults that the product is known to have. A fix removes its entry.

use crate::cells::{Cell, select};
use crate::checker::Rule;

pub(crate) struct KnownFailure {
    pub(crate) fault: &'static str,
    pub(crate) rule: Rule,
    /// [Patterns](Cell::matches) of the cells that must violate the rule.
    pub(crate) cells: &'static [&'static str],
    /// Further cells that may violate it, because the fault depends on timing there.
    pub(crate) sometimes: &'static [&'static str],
}

pub(crate) const KNOWN_FAILURES: &[KnownFailure] = &[
    KnownFailure {
        fault: "a hung stream counts as a success if it is dropped before its idle timeout",
        rule: Rule::Avoidance,
        cells: &["stream/nested/zone_hangs"],
        sometimes: &["stream/nested/hangs"],
    },
    KnownFailure {
        fault: "a queue group keeps giving events to a worker that fails them all",
        rule: Rule::Avoidance,
        cells: &["*group/*/*errors,*panics"],
        sometimes: &[],
    },
    KnownFailure {
        fault: "a gateway without the service's contract treats no method as idempotent",
        rule: Rule::Failover,
        cells: &["idempotent/gateway/*crash,partition"],
        sometimes: &["idempotent/gateway/restart"],
    },
    KnownFailure {
        fault: "a caller without a topology counts only the surviving providers",
        rule: Rule::MajoritiesIntersect,
        cells: &["quorum/cold/majority_crash,partition"],
        sometimes: &[],
    },
    KnownFailure {
        fault: "`all` omits declared providers that are down",
        rule: Rule::AllMeansAll,
        cells: &["all/*/*crash,shutdown,partition"],
        sometimes: &["all/*/caller_freezes"],
    },
    KnownFailure {
        fault: "`all` lists a provider twice after it has restarted with a new key",
        rule: Rule::AllMeansAll,
        cells: &["all/cold/restart"],
        sometimes: &["all/*/restart"],
    },
    KnownFailure {
        fault: "a nested `all` waits for a hung provider until its own caller has timed out",
        rule: Rule::Avoidance,
        cells: &["all/nested/*hangs"],
        sometimes: &["all/nested/*crash,partition"],
    },
    KnownFailure {
        fault: "a nested `all` waits for a lost provider until its own caller has timed out",
        rule: Rule::Failover,
        cells: &["all/nested/*crash,partition"],
        sometimes: &["all/nested/restart"],
    },
    KnownFailure {
        fault: "a multicast waits for the record of each member that joins",
        rule: Rule::Isolation,
        cells: &["quorum/local/visitors"],
        sometimes: &["all,first,quorum/*/visitors"],
    },
    KnownFailure {
        fault: "a hung method takes all slots of its service",
        rule: Rule::Isolation,
        cells: &["!stream,upload/*/hung_method"],
        sometimes: &[],
    },
    KnownFailure {
        fault: "the adaptive limit also holds back calls that do not need the saturated resource",
        rule: Rule::Isolation,
        cells: &["private/local/hot_row"],
        sometimes: &["!stream,upload,keyed/*/hot_row", "*/nested/hot_row"],
    },
    KnownFailure {
        fault: "a node that shuts down rejects the local calls of the handlers that it drains",
        rule: Rule::GracefulShutdown,
        cells: &["private/nested/caller_shutdown"],
        sometimes: &[],
    },
    KnownFailure {
        fault: "the gateway reads events from a diagnostic tap, which does not report gaps",
        rule: Rule::NoSilentLoss,
        cells: &["feed/gateway/shutdown,partition"],
        sometimes: &["feed/gateway/restart,caller_freezes"],
    },
    KnownFailure {
        fault: "the gateway's tap closes when a publisher starts to drain",
        rule: Rule::GracefulShutdown,
        cells: &["feed/gateway/shutdown"],
        sometimes: &[],
    },
];

impl KnownFailure {
    pub(crate) fn is_expected_in(&self, cell: Cell) -> bool {
        self.cells.iter().any(|pattern| cell.matches(pattern))
    }

    pub(crate) fn excuses(&self, cell: Cell, rule: Rule) -> bool {
        self.rule == rule && self.cells.iter().chain(self.sometimes).any(|it| cell.matches(it))
    }

    /// The cell with which CI checks that the fault still exists.
    pub(crate) fn witness(&self) -> Cell {
        select(self.cells[0])[0]
    }
}

#[test]
fn each_entry_names_applicable_cells_and_one_that_must_fail() {
    for known in KNOWN_FAILURES {
        assert!(!known.cells.is_empty(), "this entry could never expire: {}", known.fault);
        known.cells.iter().chain(known.sometimes).for_each(|pattern| drop(select(pattern)));
    }
}
