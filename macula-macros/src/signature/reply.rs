//! The return type of a method.

use proc_macro2::{Ident, Span, TokenStream};
use quote::quote;
use syn::{Signature, Type, parse_quote};

use super::walk::{
    associated_type, boxed_associated_type, has_lifetimes, impl_bound, result_arguments, rewrite,
    with_lifetimes,
};
use super::{borrowed, sendable, streams};
use crate::recover::CompileErrors;
use crate::syntax::{self, last_segment, reply_type, ungrouped};

/// The async form of a method.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum AsyncStyle {
    AsyncFn,
    /// The method returns `impl Future`.
    Future,
    /// The method returns a boxed future, as `#[async_trait]` generates.
    BoxedFuture,
    /// The method returns a stream directly.
    Stream,
}

/// The output type of an awaited method.
pub(crate) struct Reply {
    pub(crate) style: AsyncStyle,
    /// The declared type, with named lifetimes erased.
    pub(crate) declared: Type,
    pub(crate) canonical: Type,
    /// The reply type with any stream replaced by a nameable type. The compiler decides how errors
    /// and items are sent.
    pub(crate) wire_type: Type,
    /// For a borrowed reply, the expression that copies the [variable](Self::variable).
    pub(crate) to_owned: Option<TokenStream>,
}

impl Reply {
    pub(crate) fn read(sig: &Signature, errors: &mut CompileErrors) -> Self {
        let (style, output) = style(sig, errors);
        let declared = with_lifetimes(&output, "_");
        let (value, error) = result_arguments(&declared).unwrap_or((&declared, None));
        let mut to_owned = None;
        if let Some(item) = streams::reply_item(&declared) {
            check_item(item, errors);
        } else if borrowed::borrows(value) {
            to_owned = copy_value(&declared, value, errors);
        } else if !may_borrow_a_stream(value) {
            sendable::check(value, "a reply", errors);
        }
        error.inspect(|error| check_error(error, errors));
        let with_owned_value = |to_owned_type: fn(&Type) -> Type| match to_owned {
            Some(_) => replace_ok_type(&declared, &to_owned_type(value)),
            None => declared.clone(),
        };
        let canonical = streams::unboxed(&with_owned_value(borrowed::canonical));
        let wire_type =
            with_lifetimes(&streams::nameable(&with_owned_value(borrowed::wire_type)), "static");
        Self { style, declared, canonical, wire_type, to_owned }
    }

    /// The variable that holds the return value in the dispatcher.
    pub(crate) fn variable() -> Ident {
        Ident::new("reply", Span::mixed_site())
    }

    /// Whether the reply is syntactically known to be neither a `Result` nor a stream.
    pub(crate) fn is_plain(&self) -> bool {
        is_plain(&self.canonical)
    }

    /// Whether the reply is a stream, or `None` if the syntax does not reveal that.
    pub(crate) fn is_stream(&self) -> Option<bool> {
        let result = result_arguments(&self.canonical).filter(|_| self.is_result());
        if streams::opaque_item(result.map_or(&self.canonical, |(value, _)| value)).is_some() {
            return Some(true);
        }
        (self.is_plain() || result.is_some_and(|(value, _)| is_plain(value))).then_some(false)
    }

    /// Whether the reply is written as `Result<T, E>`.
    pub(crate) fn is_result(&self) -> bool {
        self.error().is_some()
    }

    /// The `E` of `Result<T, E>`.
    pub(crate) fn error(&self) -> Option<&Type> {
        last_segment(&self.canonical).filter(|last| last.ident == "Result")?;
        result_arguments(&self.canonical)?.1
    }

    /// Whether the reply may be a stream that borrows from the service or the arguments.
    pub(crate) fn may_borrow(&self) -> bool {
        let declared = &self.declared;
        streams::reply_item(declared).is_some()
            || streams::has_stream_suffix(declared)
            || self.to_owned.is_none() && has_lifetimes(declared)
    }
}

fn style(sig: &Signature, errors: &mut CompileErrors) -> (AsyncStyle, Type) {
    let returned = reply_type(&sig.output, sig.ident.span());
    if sig.asyncness.is_some() {
        return (AsyncStyle::AsyncFn, returned);
    }
    if let Some(output) = impl_bound(&returned, "Future").and_then(associated_type) {
        return (AsyncStyle::Future, output.clone());
    }
    if let Some(output) = boxed_associated_type(&returned, "Future") {
        return (AsyncStyle::BoxedFuture, output.clone());
    }
    if last_segment(&returned).is_some_and(|last| last.ident.to_string().ends_with("Future")) {
        let future = with_lifetimes(&returned, "static");
        return (
            AsyncStyle::BoxedFuture,
            parse_quote!(<#future as ::core::future::Future>::Output),
        );
    }
    if streams::reply_item(&returned).is_none() && !streams::has_stream_suffix(&returned) {
        let name = &sig.ident;
        errors.with_cause(
            "not async",
            sig.fn_token,
            format!(
                "an `#[api]` method must be `async`, because a call may cross the network; \
             write `async fn {name}`, or remove `#[api]`"
            ),
        );
    }
    (AsyncStyle::Stream, returned)
}

/// Whether a type such as `Rows<'_>` may be the alias of a stream.
fn may_borrow_a_stream(ty: &Type) -> bool {
    has_lifetimes(ty) && !is_plain(ty) && last_segment(ty).is_some()
}

fn check_item(item: &Type, errors: &mut CompileErrors) {
    let (value, error) = result_arguments(item).unwrap_or((item, None));
    sendable::check(value, "an item", errors);
    error.inspect(|error| check_error(error, errors));
}

/// Validates an error type, which may be any `'static` type known to both nodes.
fn check_error(error: &Type, errors: &mut CompileErrors) {
    rewrite(error, &mut |ty| {
        let is_rejected = match ty {
            Type::Path(path) => sendable::reject_self(path, "an error", errors),
            Type::Reference(reference)
                if reference
                    .lifetime
                    .as_ref()
                    .is_some_and(|lifetime| lifetime.ident == "static") =>
            {
                false
            }
            Type::Reference(_) | Type::ImplTrait(_) => {
                sendable::check(ty, "an error", errors);
                true
            }
            _ => false,
        };
        is_rejected.then(|| ty.clone())
    });
}

/// The expression that copies a reply whose `value` borrows.
fn copy_value(declared: &Type, value: &Type, errors: &mut CompileErrors) -> Option<TokenStream> {
    let reply = Reply::variable();
    let Some(to_owned) = borrowed::to_owned_expr(value, &reply) else {
        sendable::report_borrowed(value, "a reply", errors);
        return None;
    };
    sendable::check(&borrowed::canonical(value), "a reply", errors);
    Some(match result_arguments(declared) {
        Some(_) => quote!(::core::result::Result::map(#reply, |#reply| #to_owned)),
        None => to_owned,
    })
}

/// Replaces the `Ok` type of a `Result`, or the whole type if it is not a `Result`.
fn replace_ok_type(ty: &Type, value: &Type) -> Type {
    if result_arguments(ty).is_none() {
        return value.clone();
    }
    // The first type that is visited is the `Result` itself.
    let mut visited = 0;
    rewrite(ungrouped(ty), &mut |_| {
        visited += 1;
        (visited == 2).then(|| value.clone())
    })
}

fn is_plain(ty: &Type) -> bool {
    let is_container = |name| last_segment(ty).is_some_and(|last| last.ident == name);
    matches!(ungrouped(ty), Type::Tuple(_))
        || is_container("Option")
        || is_container("Vec")
        || syntax::is_primitive(ty)
}
