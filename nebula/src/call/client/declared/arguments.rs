//! Arguments that the macro recognises syntactically, by their type name.

use futures_util::stream::{self, Stream, StreamExt as _};

use crate::contract::context::Context;
use crate::contract::payload::streams::incoming::Incoming;

/// Checks that a parameter declared as `&Context` is nebula's `Context`.
#[diagnostic::on_unimplemented(
    message = "a `&Context` parameter is treated as the call context, but `{Self}` is a different type",
    label = "not `nebula::Context`",
    note = "to send it as an argument, use a type alias: `type RequestContext = {Self};`"
)]
pub trait IsContext {
    /// Returns its argument.
    fn cast(cx: &Context) -> &Self;
}

#[diagnostic::do_not_recommend]
impl IsContext for Context {
    #[inline(always)]
    fn cast(cx: &Context) -> &Self {
        cx
    }
}

/// Checks that a parameter declared as `Incoming<T>` is nebula's `Incoming`.
#[diagnostic::on_unimplemented(
    message = "an `Incoming<T>` parameter is treated as a stream, but `{Self}` is a different type",
    label = "not `nebula::stream::Incoming`",
    note = "to send it as a value, use a type alias: `type Message = {Self};`"
)]
pub trait IsIncoming<T> {
    /// Returns its argument.
    fn cast(items: Incoming<T>) -> Self;
}

#[diagnostic::do_not_recommend]
impl<T> IsIncoming<T> for Incoming<T> {
    fn cast(items: Self) -> Self {
        items
    }
}

/// Wraps each item of an input stream in `Ok`, for a method that takes a stream of `Result`s.
pub fn ok_items<S: Stream, E>(items: S) -> stream::Map<S, OkFn<S::Item, E>> {
    items.map(Ok as _)
}

type OkFn<T, E> = fn(T) -> Result<T, E>;
