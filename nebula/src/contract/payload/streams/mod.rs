//! Streams as the input and as the result of methods.
//!
//! A handler runs until its last item is sent, so plugins, limits and spans cover the whole stream.
//! Items are encoded for a remote node (`serve/remote/stream_handler.rs`), or passed one by one to an
//! in-process caller.

pub(crate) mod incoming;
pub(crate) mod input;
pub(crate) mod item;
pub(crate) mod item_errors;
pub(crate) mod output;
pub(crate) mod progress;

use crate::contract::payload::shape::Shape;

/// Marks an input or reply that is not a stream. A multicast call requires this of both.
#[diagnostic::on_unimplemented(
    message = "a streaming call must go to a single node and be awaited",
    label = "the method takes or returns a stream",
    note = "await the call directly; to call several nodes, make one call to each with `.to(node)`"
)]
pub trait SentToMany {}

impl SentToMany for () {}
impl<const RESULT: bool, C> SentToMany for Shape<RESULT, C> {}
