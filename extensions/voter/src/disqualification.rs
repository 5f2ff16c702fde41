//! Why a voter's log cannot be trusted: a recovery has expelled the voter, or it runs on a copy of
//! another voter's data directory.
//!
//! The voter stores its disqualification, because a partition may hide the evidence after a restart.

use nebula::extend::util::text::Safe;
use serde::{Deserialize, Serialize};

/// The name of the journal's value that holds the [`Disqualification`].
pub(crate) const KEY: &str = "disqualified";

/// Why a voter never votes again. This is a stored format.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Disqualification {
    /// A recovery has expelled the voters with these ids.
    Expelled(Vec<u64>),
    /// The node of this name runs a voter with the same id.
    DuplicateOf(String),
}

impl Disqualification {
    pub(crate) fn message(&self, name: &str) -> String {
        match self {
            Self::Expelled(_) => format!(
                "{name} was expelled in a recovery; stop it, delete its data directory, restart \
                 it, and run `nebula voters add {name}`"
            ),
            Self::DuplicateOf(original) => format!(
                "{name} has a copy of the data directory of {}; stop the node with the copy, or \
                 restart it with an empty directory",
                Safe(original)
            ),
        }
    }
}
