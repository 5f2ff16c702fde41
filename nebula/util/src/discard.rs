//! The only way to drop a `Result` in product code.
//!
//! Every crate denies `let _ =` and `.ok();` on a result, because a dropped timeout or error is
//! easily taken for completed work.

/// A result that may be dropped, for a stated reason.
pub trait Discard: Sized {
    /// Drops the result. `_reason` says why the code that follows is also correct after an `Err`.
    #[inline]
    fn discard(self, _reason: &'static str) {}
}

impl<T, E> Discard for Result<T, E> {}
