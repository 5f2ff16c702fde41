//! The mark with which the reader asks for the check for [lost values](crate::dropped_fields).

use std::cell::Cell;

thread_local! {
    static IS_SUSPECT: Cell<bool> = const { Cell::new(false) };
}

/// Marks the message that is being decoded as one that may have lost a value.
pub(crate) fn mark() {
    IS_SUSPECT.set(true);
}

/// Returns and clears the mark.
#[inline]
pub(crate) fn take() -> bool {
    IS_SUSPECT.take()
}
