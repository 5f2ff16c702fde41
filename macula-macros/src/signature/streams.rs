//! Streams that are written explicitly in a signature. The compiler detects streams behind an
//! alias.

use quote::quote;
use syn::{Type, parse_quote};

use super::walk::{
    any, associated_type, bound, boxed_associated_type, impl_bound, only_argument,
    result_arguments, rewrite,
};
use crate::syntax::{self, last_segment, type_arguments};

/// The `T` of `impl Stream<Item = T>`.
pub(crate) fn opaque_item(ty: &Type) -> Option<&Type> {
    associated_type(impl_bound(ty, "Stream")?)
}

/// The item of a stream that is opaque or boxed.
pub(crate) fn item(ty: &Type) -> Option<&Type> {
    opaque_item(ty).or_else(|| boxed_associated_type(ty, "Stream"))
}

/// The item type of an opaque or boxed stream in a reply. Also looks inside a wrapper type that may
/// be a `Result` alias.
pub(crate) fn reply_item(ty: &Type) -> Option<&Type> {
    let wrapper = last_segment(ty).filter(|last| last.ident != "Option" && last.ident != "Vec");
    item(ty).or_else(|| item(type_arguments(wrapper?).first()?))
}

/// Whether the name of a type in the reply suggests a stream: `EventStream`.
pub(crate) fn has_stream_suffix(ty: &Type) -> bool {
    any(ty, |ty| last_segment(ty).is_some_and(|last| last.ident.to_string().ends_with("Stream")))
}

/// The `T` of an argument `Incoming<T>`.
pub(crate) fn incoming_item(ty: &Type) -> Option<&Type> {
    only_argument(ty, "Incoming")
}

/// Adds `Send` to each `impl Stream` and `impl Future` in a return type that lacks it.
pub(crate) fn with_send(ty: &Type) -> Type {
    rewrite(ty, &mut |ty| {
        let Type::ImplTrait(opaque) = ty else { return None };
        let has = |name| bound(&opaque.bounds, name).is_some();
        let mut opaque = opaque.clone();
        if (has("Stream") || has("Future")) && !has("Send") {
            opaque.bounds.push(parse_quote!(::core::marker::Send));
        }
        // The output of a future may be a stream.
        let mut is_outermost = true;
        Some(rewrite(&Type::ImplTrait(opaque), &mut |inner| {
            (!std::mem::take(&mut is_outermost)).then(|| with_send(inner))
        }))
    })
}

/// Spells a boxed stream as `impl Stream`, so that changing one into the other keeps the signature
/// key.
pub(crate) fn unboxed(ty: &Type) -> Type {
    rewrite(ty, &mut |ty| {
        boxed_associated_type(ty, "Stream").map(|item| parse_quote!(impl Stream<Item = #item>))
    })
}

/// Replaces `impl Stream` by a type that can be named.
pub(crate) fn nameable(ty: &Type) -> Type {
    rewrite(ty, &mut |ty| {
        opaque_item(ty).map(|item| parse_quote!(__nebula::BoxStream<'static, #item>))
    })
}

/// The type that the client's call returns, for its documentation.
pub(crate) fn client_return_type(ty: &Type) -> String {
    syntax::type_to_string(&rewrite(ty, &mut |ty| {
        let item = item(ty)?;
        let arguments = match result_arguments(item) {
            Some((value, error)) => {
                error.map_or_else(|| quote!(#value, _), |error| quote!(#value, #error))
            }
            None => quote!(#item),
        };
        Some(parse_quote!(Streaming<#arguments>))
    }))
}
