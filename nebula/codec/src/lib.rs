//! The two wire formats in which nebula encodes values. Not a public API: use `nebula::codec`.
//!
//! - [`Format::Postcard`]: positional, without names. Compact and fast, but valid only between two
//!   programs with identical types. [`shape`] computes a structural hash of a type, which two nodes
//!   can compare.
//! - [`Format::Cbor`]: self-describing, with field and variant names, for all other programs. The
//!   compatibility rules of serde apply: unknown fields are ignored, and missing fields get their
//!   defaults. A [message](wire::decode_message) is rejected if that loses a value.
//!
//! One `ValueWriter` writes both formats, and one
//! `ValueReader` reads them, so that each type of an application is compiled
//! once for both. The nesting depth is limited to `MAX_DEPTH`.
//!
//! The `postcard` crate would compile each type once more, and needs a wrapper around each visitor
//! to limit the depth.

#![cfg_attr(not(test), warn(clippy::let_underscore_must_use, clippy::unused_result_ok))]

pub mod annotations;
mod buffers;
pub mod cbor;
mod dropped_fields;
mod error;
pub mod keys;
mod omitted_values;
pub mod read;
pub mod shape;
pub mod shared_body;
pub mod size_limit;
mod suspect;
pub mod text;
mod varint;
pub mod vectored;
pub mod wire;
pub mod write;

use std::any::Any;
use std::mem::ManuallyDrop;

/// The maximum nesting depth of values. Each struct, list, map, variant with content, `Some` and
/// newtype counts as one level. prost accepts 100 nested messages, and each takes up to three.
pub(crate) const MAX_DEPTH: usize = 320;
/// The depth that fits on any stack: in an unoptimized build, a 1 KiB struct needs 8 KiB per level,
/// and a Tokio thread has 2 MiB. Below it, the reader checks how much it has used.
pub(crate) const SAFE_DEPTH: usize = 128;

/// The format of a value.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Format {
    /// Positional, without names.
    Postcard,
    /// Self-describing, with field and variant names.
    Cbor,
}

/// The stack size of the thread that drops deeply nested values. Memory is committed only as it is
/// used.
#[cfg(target_pointer_width = "64")]
const DROP_STACK_BYTES: usize = 1 << 30;
#[cfg(not(target_pointer_width = "64"))]
const DROP_STACK_BYTES: usize = 64 << 20;

/// Drops a value that is nested too deeply for a normal thread's stack. Leaks the value if a thread
/// with a larger stack cannot be spawned.
#[cold]
pub fn drop_deep(value: Box<dyn Any + Send>) {
    // If the thread cannot be started, the closure is dropped here, and must not drop the value.
    let value = ManuallyDrop::new(value);
    let drop_value = move || drop(ManuallyDrop::into_inner(value));
    let thread =
        std::thread::Builder::new().name("drop-deep".to_owned()).stack_size(DROP_STACK_BYTES);
    match thread.spawn(drop_value) {
        // Join, so that the process does not exit before the value is dropped.
        Ok(thread) => drop(thread.join()),
        Err(error) => tracing::warn!(
            target: "nebula::service::values",
            %error,
            "cannot spawn a thread to drop a deeply nested value; leaking the value"
        ),
    }
}

/// Returns the error message for a value that is nested too deeply.
fn too_deep() -> String {
    format!("value is nested deeper than {MAX_DEPTH} levels")
}

#[cfg(test)]
mod tests;
