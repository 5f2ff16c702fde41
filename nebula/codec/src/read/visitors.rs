//! Recognizes private visitors by their names, which any release of serde or Rust may change.
//!
//! Guarantee: a known name only selects a shortcut, so an unknown name costs only speed.
//! `.ci/serde versions` tests that with a renamed copy of serde.

use std::any::type_name;

/// Whether `V` is serde's visitor for a type of the standard library.
#[inline]
pub(super) fn is_from_serde<V>() -> bool {
    type_name::<V>().starts_with("serde_core::de::impls::")
}

/// Whether `T` is known to keep each element of a list.
#[inline]
pub(super) fn keeps_duplicates<T>() -> bool {
    type_name::<T>().starts_with("alloc::vec::Vec<")
}

/// Whether `V` may decode the entries of a map as fields out of the reader's sight, as serde does
/// for `flatten`, `tag` and `untagged`.
#[inline]
pub(super) fn may_buffer_fields<V>() -> bool {
    !(is_from_serde::<V>()
        || type_name::<V>().starts_with("serde_core::de::ignored_any::")
        || type_name::<V>().starts_with("serde_json::"))
}
