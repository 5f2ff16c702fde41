//! What the reader notices about unknown fields, for the checks that run after it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use nebula_util::probing;

/// Identifies a struct.
pub(crate) type VisitorName = &'static str;

thread_local! {
    /// Whether this thread is inside [`trace_unknown`].
    static IS_TRACING: Cell<bool> = const { Cell::new(false) };
    /// The values of unknown fields in that sample, by their distance from its end.
    static UNKNOWN: RefCell<BTreeMap<usize, Option<VisitorName>>> = const { RefCell::new(BTreeMap::new()) };
}

/// Notes that the value of an unknown field starts `distance` bytes before the end of the input.
pub(super) fn note_unknown(distance: usize) {
    if IS_TRACING.get() {
        UNKNOWN.with_borrow_mut(|unknown| _ = unknown.entry(distance).or_default());
    }
}

/// Notes the end of the struct that started at `distance`. It owns the unknown fields since then,
/// except for those of nested structs.
pub(super) fn note_struct(visitor: VisitorName, distance: usize) {
    if IS_TRACING.get() {
        UNKNOWN.with_borrow_mut(|unknown| {
            unknown.range_mut(..distance).for_each(|(_, owner)| _ = owner.get_or_insert(visitor));
        });
    }
}

/// Runs `read`, and returns the owners of the unknown fields, by the distance of their values from
/// the end of the input.
pub(crate) fn trace_unknown(read: impl FnOnce()) -> BTreeMap<usize, Option<VisitorName>> {
    IS_TRACING.set(true);
    probing::catch(read);
    IS_TRACING.set(false);
    UNKNOWN.take()
}
