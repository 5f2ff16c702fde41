//! The marker traits that generated code implements: one type per method, and one per service.

use crate::contract::info::{MethodInfo, ServiceInfo};
use crate::contract::payload::args::Args;
#[cfg(feature = "json")]
use crate::contract::payload::json::schemas::DerivedSchemas;
use crate::contract::payload::shape::ShapeOf;
use crate::contract::payload::streams::input::MethodInput;

/// One method of a service. `#[service]` generates a unit struct for each method marked `#[api]`.
pub trait Method: Sized + Send + Sync + 'static {
    /// The service that the method belongs to.
    type Api: Service;
    /// The arguments, without `&self`, `cx` and the stream.
    type Args: Args;
    /// The input stream; `()` if the method takes none.
    type Input: MethodInput;
    /// The return type of the method, as it is sent.
    type Reply: Send + 'static;
    /// Whether the return type is a `Result`.
    type Shape: ShapeOf<Self::Reply>;
    /// The names, ids and defaults of the method.
    const INFO: &'static MethodInfo;

    /// Whether the handler may decline a call. That of an actor cannot, since no other node has it.
    #[inline(always)]
    fn may_decline() -> bool {
        Self::Shape::may_decline() && !<Self::Api as Service>::INFO.is_keyed()
    }

    /// The schemas that the method's types provide themselves.
    #[cfg(feature = "json")]
    fn derived_schemas() -> DerivedSchemas {
        DerivedSchemas::default()
    }
}

/// One service. The generated client type serves as the marker type.
pub trait Service: Sized + Send + Sync + 'static {
    /// The description of the contract: its names, methods and attributes.
    const INFO: &'static ServiceInfo;
}

/// A method that can safely run twice, so that its calls may be retried or hedged on another node.
/// It is marked with `#[api(idempotent)]`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not idempotent, so its calls cannot be hedged or stored",
    label = "may run the method twice",
    note = "if running it twice is harmless, mark it `#[api(idempotent)]` in the trait"
)]
pub trait Idempotent: Method {}

/// The value that a successful call of `M` returns.
pub type Value<M> = <<M as Method>::Shape as ShapeOf<<M as Method>::Reply>>::Value;

/// The error type of the method `M`; `Infallible` if it returns no `Result`.
pub type Error<M> = <<M as Method>::Shape as ShapeOf<<M as Method>::Reply>>::Error;

/// Like [`MethodInfo::new`] with an index, for the method `M`.
pub const fn method_info<M: Method>(
    service: &'static str,
    name: &'static str,
    signature: &'static str,
    index: u16,
) -> MethodInfo {
    let mut info = MethodInfo::new(service, name, signature).index(index);
    info.arguments_type = Some(std::any::TypeId::of::<M::Args>());
    info
}
