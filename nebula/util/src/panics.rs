//! Catches panics of application code.

use std::any::Any;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::discard::Discard as _;

/// The maximum length of a retained panic message, in bytes.
const MAX_MESSAGE_BYTES: usize = 1024;

/// Runs code that serializes or deserializes application values, and so may panic or fail. Returns
/// the error or the panic as a string.
#[inline]
pub fn catch_panic<T, E: fmt::Display>(work: impl FnOnce() -> Result<T, E>) -> Result<T, String> {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(result) => result.map_err(|error| error.to_string()),
        Err(panic) => Err(format!("application code panicked: {}", panic_message(panic))),
    }
}

/// Formats a panic as the failure reason of a hook or a task.
pub fn panicked(panic: Box<dyn Any + Send>) -> String {
    format!("panicked: {}", panic_message(panic))
}

/// The message of a panic, truncated so that it can be sent and logged.
pub fn panic_message(panic: Box<dyn Any + Send>) -> String {
    let text = if let Some(text) = panic.downcast_ref::<&str>() {
        text
    } else if let Some(text) = panic.downcast_ref::<String>() {
        text.as_str()
    } else {
        "a panic without a message"
    };
    let message = text[..text.floor_char_boundary(MAX_MESSAGE_BYTES)].to_owned();
    // Dropping the payload may panic again.
    catch_unwind(AssertUnwindSafe(|| drop(panic))).discard("the first panic is reported");
    message
}
