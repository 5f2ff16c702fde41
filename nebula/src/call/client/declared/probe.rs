//! Classifies a return type by the traits that it implements (autoderef specialization).
//!
//! Each level of a probe defines the same method with different bounds, and dereferences to the
//! next level. For a concrete type, method resolution therefore picks the first level whose bounds
//! hold. [`code`] turns the return type of that method into a constant, without running anything.
//! The method names are prefixed to avoid collisions with an application's blanket trait impls.

use std::convert::Infallible;
use std::error::Error;
use std::fmt::Display;
use std::marker::PhantomData;
use std::ops::Deref;

use futures_util::Stream;
use nebula_codec::wire::Wire;

use crate::contract::payload::error_codec::{
    CopiedError, ErrorCodec, NoError, PlainError, RebuiltError, StatusError,
};
use crate::contract::remote_error::{AsError, Boxed, RemoteError};
use crate::contract::status::IntoStatus;

/// The code of a type that is not a `Result`. Lower codes say how the error of a `Result` is sent.
pub(super) const VALUE: u8 = 13;
/// The item code of a type that is not a stream.
pub(super) const NO_STREAM: u8 = 14;

/// The result of a probe.
#[derive(Debug)]
pub struct Code<const CODE: u8>;

/// Returns the code that `probe` would return.
pub const fn code<const CODE: u8>(_probe: fn() -> Code<CODE>) -> u8 {
    CODE
}

/// The codes below [`VALUE`].
pub trait IsErrorCode {}

/// The codes below [`NO_STREAM`].
pub trait IsItemCode {}

impl IsItemCode for Code<VALUE> {}

/// Selects the wire representation of an error of type `E`.
pub trait SendsError<E> {
    /// The type on the wire.
    type Sent;
    /// How the caller and the gateway interpret the error.
    type Codec: ErrorCodec<Self::Sent>;

    /// Converts the error.
    fn send(error: E) -> Self::Sent;
}

/// Finds the code of the type `R`.
#[derive(Debug)]
pub struct Probe<R, const LEVEL: u8 = 0>(PhantomData<fn() -> R>);

impl<R, const LEVEL: u8> Probe<R, LEVEL> {
    /// The probe.
    pub const NEW: Self = Self(PhantomData);
}

macro_rules! next_level {
    ($probe:ident<$type:ident $(: ?$sized:ident)?> $level:literal) => {
        impl<$type $(: ?$sized)?> Deref for $probe<$type, $level> {
            type Target = $probe<$type, { $level + 1 }>;

            fn deref(&self) -> &Self::Target {
                &$probe(PhantomData)
            }
        }
    };
}

pub(super) use next_level;

macro_rules! error_codes {
    ($($code:literal: [$($bounds:tt)*] $sent:ty, $codec:ty, $send:expr;)*) => {$(
        next_level!(Probe<R> $code);

        impl<T, E: $($bounds)* + 'static> Probe<Result<T, E>, $code> {
            /// The code.
            pub fn nebula_code(&self) -> Code<$code> {
                Code
            }
        }

        impl IsErrorCode for Code<$code> {}
        impl IsItemCode for Code<$code> {}

        impl<E: $($bounds)* + 'static> SendsError<E> for Code<$code> {
            type Sent = $sent;
            type Codec = $codec;

            #[inline(always)]
            fn send(error: E) -> $sent {
                $send(error)
            }
        }
    )*};
}

/// An error type that the caller can reconstruct from a `RemoteError`.
pub trait Rebuilt: From<RemoteError> + Send {}

impl<E: From<RemoteError> + Send> Rebuilt for E {}

/// An error such as `&'static str`. Method resolution ignores lifetimes, and would mistake it for a
/// deserializable type.
pub trait Literal: Display {}

impl<T: Display + ?Sized> Literal for &T {}

/// An uninhabited error type.
pub trait Never {
    /// Cannot be called.
    fn never(self) -> NoError;
}

impl Never for Infallible {
    fn never(self) -> NoError {
        match self {}
    }
}

error_codes! {
    0: [Literal] RemoteError, StatusError, RemoteError::from_message;
    1: [Wire + IntoStatus] E, StatusError, E::from;
    2: [Wire] E, PlainError, E::from;
    3: [Never] NoError, NoError, E::never;
    4: [Error + IntoStatus + Rebuilt] RemoteError, CopiedError<E, RebuiltError<E>>, RemoteError::with_status;
    5: [Error + IntoStatus] RemoteError, CopiedError<E, StatusError>, RemoteError::with_status;
    6: [Error + Rebuilt] RemoteError, RebuiltError<E>, RemoteError::new;
    7: [Error] RemoteError, StatusError, RemoteError::new;
    8: [AsError<Boxed> + Rebuilt] RemoteError, RebuiltError<E>, RemoteError::new;
    9: [AsError<Boxed>] RemoteError, StatusError, RemoteError::new;
    10: [Display + Rebuilt] RemoteError, RebuiltError<E>, RemoteError::from_message;
    11: [Display] RemoteError, StatusError, RemoteError::from_message;
    // The error type is not serializable; the compiler reports this at the check of the reply's
    // shape.
    12: [Send] E, PlainError, E::from;
}

impl<R> Probe<R, VALUE> {
    /// The code.
    pub fn nebula_code(&self) -> Code<VALUE> {
        Code
    }
}

/// Probes the item type of `R`, if `R` is a stream or a `Result` containing a stream. A stream type
/// that is also serializable is treated as a plain value.
#[derive(Debug)]
pub struct ItemProbe<R, const LEVEL: u8 = 0>(PhantomData<fn() -> R>);

impl<R> ItemProbe<R> {
    /// The probe.
    pub const NEW: Self = Self(PhantomData);
}

/// Placeholder item probe for a type that is not a stream.
#[derive(Debug)]
pub struct NoItems;

impl NoItems {
    const NEW: Self = Self;

    /// The code.
    pub fn nebula_code(&self) -> Code<NO_STREAM> {
        Code
    }
}

macro_rules! item_levels {
    ($($level:literal: [$($generics:tt)*] $reply:ty => $probe:ty;)*) => {$(
        next_level!(ItemProbe<R> $level);

        impl<$($generics)*> ItemProbe<$reply, $level> {
            /// The probe of the items.
            pub fn nebula_items(&self) -> $probe {
                <$probe>::NEW
            }
        }
    )*};
}

item_levels! {
    0: [T: Wire, E] Result<T, E> => NoItems;
    1: [R: Wire] R => NoItems;
    2: [S: Stream, E] Result<S, E> => Probe<S::Item>;
    3: [S: Stream] S => Probe<S::Item>;
    4: [R] R => NoItems;
}
