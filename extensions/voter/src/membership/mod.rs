//! Who the voters are: the bootstrap, changes and recovery, and the exclusion of voters that
//! cannot be trusted.

pub(crate) mod bootstrap;
pub(crate) mod change;
pub(crate) mod duplicates;
mod older_group;
pub(crate) mod recovery;
