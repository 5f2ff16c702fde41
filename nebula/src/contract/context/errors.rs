//! The errors of the methods of a [`Context`](crate::Context).

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use macula::rpc::{HeaderError, NotExtended};

/// [`Context::extend`](crate::Context::extend) has failed: the deadline is unchanged, and no
/// extension was used up.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ExtendError {
    /// The call has used up its `max_extensions`.
    #[error(
        "cannot extend the deadline: no extensions are left; request more time per extension, or \
         raise the call's `max_extensions`"
    )]
    Spent,
    /// The deadline has reached its limit.
    #[error(
        "cannot extend the deadline: it is at its limit; raise the call's timeout or \
         `max_extensions`, whose product sets the limit, or the deadline of the parent call"
    )]
    Latest,
    /// The call has finished, its handler was dropped, or its deadline has passed.
    #[error(
        "cannot extend the deadline: the caller is no longer waiting; stop working on the call"
    )]
    Over,
    /// The requested time is less than a microsecond.
    #[error("the deadline extension must be at least one microsecond")]
    Nothing,
    /// The context was borrowed by a thread that does not run the handler.
    #[error(
        "cannot extend the deadline: the context was borrowed by a thread that does not run the \
         handler; clone it in the handler and use the clone"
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
    /// The call has finished, or its handler was dropped, as by a plugin that replies instead.
    #[error(
        "cannot set the reply header: the call has finished or its handler was dropped; set the \
         header before the method returns"
    )]
    Over,
    /// The context was borrowed by a thread that does not run the handler.
    #[error(
        "cannot set the reply header: the context was borrowed by a thread that does not run the \
         handler; clone it in the handler and use the clone"
    )]
    Elsewhere,
}
