//! The invariants of all scenarios, one per file.

mod converged;
mod directory;
mod packets;
mod rises;
mod views;

use super::world::Time;
pub(super) use converged::views_are;
pub(super) use directory::{SignedRecords, Stamps};
pub(super) use packets::fits;
pub(super) use rises::{Highest, mark_dead, rises};
pub(super) use views::views_agree;

/// A change of one node's view: another node is up or down.
#[derive(Clone, Copy, Debug)]
pub(super) struct ViewChange {
    pub(super) at: Time,
    pub(super) observer: usize,
    pub(super) subject: usize,
    pub(super) up: bool,
}
