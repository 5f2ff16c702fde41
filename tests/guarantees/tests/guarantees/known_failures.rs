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

pub(crate) const KNOWN_FAILURES: &[KnownFailure] = &[];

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
