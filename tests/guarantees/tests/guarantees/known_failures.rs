//! The faults that the product is known to have. A fix removes its entry.

use self::Witness::{Cells, Race, Script, Sweep};
use crate::cells::{conjuncts, glob_matches, select, split_options, validate};
use crate::checker::Rule;
use crate::operations::Operation;
use crate::scenario::Scenario;
use crate::{options, script};

pub(crate) struct KnownFailure {
    pub(crate) fault: &'static str,
    /// The rule that the witness violates, and then those that the same fault may violate too.
    pub(crate) rules: &'static [Rule],
    /// A run that must show the fault, usually with seed 1, so that the entry cannot outlive a fix.
    pub(crate) witness: Witness,
    /// [Patterns](Scenario::matches) of the runs that may violate the rules.
    pub(crate) cells: &'static [&'static str],
}

#[allow(dead_code, reason = "the known failures need not have each kind")]
pub(crate) enum Witness {
    /// Cells that share a cluster.
    Cells(&'static str),
    Script(&'static str),
    /// This script with any of the first seeds. Which ones show the fault changes with the product.
    Race(&'static str),
    /// Any step of this sweep. Which one it is changes with the product.
    Sweep(&'static str),
}

pub(crate) const KNOWN_FAILURES: &[KnownFailure] = &[
    KnownFailure {
        fault: "a provider that only the oldest holder reaches keeps its lease, and calls to all need it",
        rules: &[Rule::CompleteAgain],
        witness: Script("invalidation/undeclared/partial_partition"),
        cells: &["*invalidation/*/partial_partition"],
    },
    KnownFailure {
        fault: "a provider that only the oldest holder reaches keeps its lease, and so its keys",
        rules: &[Rule::Avoidance],
        witness: Script("pipelined/remote/partial_partition"),
        cells: &["keyed,pipelined/*/partial_partition"],
    },
];

impl KnownFailure {
    pub(crate) fn excuses(
        &self,
        run: &Scenario,
        operation: &'static Operation,
        rule: Rule,
    ) -> bool {
        self.rules.contains(&rule) && self.cells.iter().any(|it| run.matches(operation, it))
    }

    pub(crate) fn witness(&self) -> Scenario {
        match self.witness {
            Cells(pattern) => {
                let mut cells = select(pattern);
                assert!(cells.iter().all(|it| it.cluster() == cells[0].cluster()), "{pattern}");
                // As in a replay with `CELLS`.
                cells.sort_by_key(|cell| cell.operation.name);
                Scenario::from_cells(&cells, 1)
            }
            Script(text) | Race(text) | Sweep(text) => {
                let mut scripts = script::parse(text, 1);
                assert_eq!(scripts.len(), 1, "{text}");
                scripts.remove(0)
            }
        }
    }
}

#[test]
fn each_entry_has_valid_patterns_and_covers_its_witness() {
    for known in KNOWN_FAILURES {
        for (cells, parts) in known.cells.iter().map(|it| split_options(it)) {
            conjuncts(cells).for_each(|it| validate(&it));
            for glob in parts.iter().flat_map(|part| part.split(',')) {
                assert!(options::all().any(|it| glob_matches(glob, it.name)), "no option `{glob}`");
            }
        }
        let witness = known.witness();
        let is_covered = |it: &&'static Operation| known.excuses(&witness, it, known.rules[0]);
        assert!(witness.operations.iter().any(is_covered), "{}", known.fault);
    }
}
