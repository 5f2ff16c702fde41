//! The errors of the methods of a [`Context`](crate::Context).

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use macula::rpc::{HeaderError, NotExtended};

/// [`Context::extend`](crate::Context::extend) has failed: the deadline is unchanged, and no
/// extension was used up.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum ExtendError {
    /// The call has used up its `max_extensions`.
    #[error(
        "the call was extended as often as it may be: ask for more time at once, or raise its \
         `max_extensions`"
    )]
    Spent,
    /// The deadline has reached its limit.
    #[error(
        "the deadline of the call is as late as it may be: raise the call's timeout or its \
         `max_extensions`, whose product bounds it, or the deadline of the call around it"
    )]
    Latest,
    /// The call has finished or was cancelled, or its deadline has passed.
    #[error("the call is over, and nobody waits for it: stop working on it")]
    Over,
    /// The requested time is less than a microsecond.
    #[error("no time was asked for: ask for a microsecond or more")]
    Nothing,
    /// The context was borrowed by a thread that does not run the handler.
    #[error(
        "the context was lent to a thread that does not run the handler: clone it in the handler, \
         and extend the call with the clone"
    )]
    Elsewhere,
}

impl From<NotExtended> for ExtendError {
    fn from(refused: NotExtended) -> Self {
        match refused {
            NotExtended::Spent => Self::Spent,
            NotExtended::Latest => Self::Latest,
            NotExtended::Over => Self::Over,
            NotExtended::Nothing => Self::Nothing,
        }
    }
}

/// [`Context::reply_header`](crate::Context::reply_header) has failed: the reply headers are
/// unchanged.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ReplyHeaderError {
    /// The key or the value is invalid, or the headers together would exceed their limit.
    #[error("{0}")]
    Bounds(#[from] HeaderError),
    /// The call has finished or was cancelled, or a plugin has dropped the handler to reply
    /// instead.
    #[error(
        "nothing that is said here goes back any more, since the call is over or its method was \
         given up: say it before the method returns"
    )]
    Over,
    /// The context was borrowed by a thread that does not run the handler.
    #[error(
        "the context was lent to a thread that does not run the handler: clone it in the handler, \
         and say it with the clone"
    )]
    Elsewhere,
}
