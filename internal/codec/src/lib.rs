//! The two formats in which nebula encodes values. Not a public API: use `nebula::codec`.
//!
//! - [`Format::Postcard`]: by position, without names. It is short and fast, but valid only between
//!   two programs with equal types. [`shape`] computes a hash of a type, which two nodes can
//!   compare.
//! - [`Format::Cbor`]: with the names of fields and variants, for all other programs. The
//!   compatibility rules of serde apply: unknown fields are ignored, and missing fields get their
//!   defaults.
//!
//! One [`ValueWriter`](write::ValueWriter) writes both formats, and one
//! [`ValueReader`](read::ValueReader) reads them, so that each type of an application is compiled
//! once for both. The nesting depth is limited to [`MAX_DEPTH`].

pub mod cbor;
#[cfg(test)]
mod generated;
pub mod keys;
mod probe;
pub mod read;
mod samples;
pub mod shape;
pub mod shared_body;
pub mod text;
mod type_graph;
pub mod wire;
pub mod write;

use std::any::Any;
use std::mem::ManuallyDrop;

/// The maximum nesting depth of values. Each struct, list, map, variant with content, `Some` and
/// newtype counts as one level. In a build without optimization, a struct of 1 KiB needs 8 KiB of
/// stack per level, and a Tokio thread has 2 MiB.
pub(crate) const MAX_DEPTH: usize = 128;

/// The format of a value.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Format {
    /// By position.
    Postcard,
    /// With names.
    Cbor,
}

/// The stack size of the thread that drops deeply nested values. Memory is committed only as it is
/// used.
#[cfg(target_pointer_width = "64")]
const DROP_STACK: usize = 1 << 30;
#[cfg(not(target_pointer_width = "64"))]
const DROP_STACK: usize = 64 << 20;

/// Drops a value that nests too deep for the stack of a normal thread. If no thread with a larger
/// stack can be started, the value is leaked.
#[cold]
pub fn drop_deep(value: Box<dyn Any + Send>) {
    // If the thread cannot be started, the closure is dropped here, and must not drop the value.
    let value = ManuallyDrop::new(value);
    let drop_there = move || drop(ManuallyDrop::into_inner(value));
    let thread = std::thread::Builder::new().name("drop-deep".to_owned()).stack_size(DROP_STACK);
    match thread.spawn(drop_there) {
        // Wait, so that the process does not end before the value is dropped.
        Ok(thread) => drop(thread.join()),
        Err(error) => tracing::warn!(
            target: "nebula::service::values",
            %error,
            "a value that nests too deep stays in memory"
        ),
    }
}

/// Returns the error text for a value that nests too deep.
fn too_deep() -> String {
    format!("it nests deeper than {MAX_DEPTH} levels")
}

#[cfg(test)]
mod tests;
