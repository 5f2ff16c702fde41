//! Reports an unsatisfied bound once, however many methods need it.
//!
//! Generated code calls one of these functions in the const argument of [`IfOk`]. If the call
//! does not compile, `IfOk` becomes the compiler's error type, about which nothing is reported.

use nebula_codec::wire::Wire;

use super::reply::Returns;
use super::transparent::IntoDeclared;
use crate::call::error::CallError;
use crate::contract::payload::method::{Error, Method, Value};
use crate::contract::payload::shape::ShapeOf;

/// `T`, provided that the expression `CHECK` compiles.
pub type IfOk<T, const CHECK: bool> = <T as Identity<CHECK>>::Type;

/// Makes a type depend on a constant.
pub trait Identity<const CHECK: bool> {
    /// `Self`.
    type Type;
}

impl<T, const CHECK: bool> Identity<CHECK> for T {
    type Type = T;
}

/// [`Wire`], with advice for a type that is named like tonic's wrappers.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be sent to another node",
    label = "not serializable",
    note = "replace tonic's `Request<T>` and `Response<T>` with `T` in all methods, and its \
            `Streaming<T>` with `Incoming<T>`; for metadata, take `cx: &Context` and call \
            `cx.header(..)`",
    note = "derive `Serialize` and `Deserialize` for `T`, and for the wrapper if it is your own type"
)]
pub trait WireRequest {}

#[diagnostic::do_not_recommend]
impl<T: Wire> WireRequest for T {}

/// Compiles if `T` can be sent.
pub const fn check_value<T: Wire>() -> bool {
    true
}

/// Like [`check_value`], for a `Request<T>` or `Response<T>`.
pub const fn check_request<T: WireRequest>() -> bool {
    true
}

/// Compiles if a method can return `R`, which has the form `F`.
pub const fn check_reply<F: Returns<R, Shape: ShapeOf<F::Reply>>, R>() -> bool {
    true
}

/// Compiles if a `transparent` client can return `R`, which has the form `F`, from the method `M`.
pub const fn check_declared<M: Method, R, F>() -> bool
where
    Result<Value<M>, CallError<Error<M>>>: IntoDeclared<R, F>,
{
    true
}
