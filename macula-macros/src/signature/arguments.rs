//! The arguments of a method.

use proc_macro2::{Ident, TokenStream};
use quote::{quote, quote_spanned};
use syn::spanned::Spanned as _;
use syn::{Attribute, Type, parse_quote};

use super::walk::{any, impl_bound, result_arguments, rewrite, with_lifetimes};
use super::{borrowed, sendable, streams};
use crate::recover::{CompileErrors, generated_span};
use crate::syntax::{self, type_arguments, ungrouped};

const SUBJECT: &str = "an argument";

/// An argument other than `self` and the context.
pub(crate) struct Argument {
    pub(crate) name: Ident,
    pub(crate) docs: Vec<Attribute>,
    /// The declared type, with named lifetimes erased.
    pub(crate) declared: Type,
    pub(crate) canonical: Type,
    /// For a stream, the type of its items.
    pub(crate) sent: Type,
    pub(crate) is_stream: bool,
    /// The client-side expression that converts the declared value to the sent type.
    pub(crate) send: TokenStream,
    /// The server-side statements that convert the sent variable to the declared type.
    pub(crate) receive: TokenStream,
}

impl Argument {
    pub(crate) fn read(name: &Ident, ty: &Type, errors: &mut CompileErrors) -> Self {
        let declared = with_lifetimes(ty, "_");
        let mut argument = Self {
            name: name.clone(),
            docs: Vec::new(),
            canonical: declared.clone(),
            sent: declared.clone(),
            declared: declared.clone(),
            is_stream: false,
            send: quote!(#name),
            receive: TokenStream::new(),
        };
        let conversion_target =
            |name| impl_bound(&declared, name).and_then(|bound| type_arguments(bound).pop());
        if let Some(item) = streams::incoming_item(&declared) {
            argument.set_stream(item, errors);
            let cast = quote_spanned!(generated_span(ty.span())=> <#declared as __nebula::IsIncoming<_>>::cast);
            argument.receive = quote!(let #name = #cast(#name););
        } else if let Some(item) = streams::item(&declared) {
            argument.read_foreign_stream(item, errors);
        } else if let Some(target) = conversion_target("Into") {
            argument.canonical = target.clone();
            argument.sent = target.clone();
            argument.send = quote!(::core::convert::Into::into(#name));
            sendable::check(target, SUBJECT, true, errors);
        } else if let Some(target) = conversion_target("AsRef") {
            argument.canonical = borrowed::owned_canonical(target);
            argument.sent = borrowed::owned_sent(target);
            let borrowed = borrowed::as_borrowed(target);
            argument.send = quote!(#borrowed::copy(::core::convert::AsRef::as_ref(&#name)));
            sendable::check(target, SUBJECT, false, errors);
        } else if borrowed::borrows(&declared) {
            argument.read_borrowed(errors);
        } else {
            sendable::check(&declared, SUBJECT, true, errors);
        }
        argument
    }

    fn set_stream(&mut self, item: &Type, errors: &mut CompileErrors) {
        self.is_stream = true;
        self.sent = item.clone();
        sendable::check(item, "an item", true, errors);
    }

    /// A boxed or opaque stream is sent like an `Incoming`. An `Err` item terminates the call.
    fn read_foreign_stream(&mut self, item: &Type, errors: &mut CompileErrors) {
        let name = self.name.clone();
        let value = result_arguments(item).map(|(value, _)| value);
        let sent = value.unwrap_or(item);
        self.set_stream(sent, errors);
        self.canonical = parse_quote!(Incoming<#sent>);
        let items = value.map_or_else(|| quote!(#name), |_| quote!(__nebula::ok_items(#name)));
        let pin = if syntax::last_segment(&self.declared).is_some_and(|last| last.ident == "Box") {
            quote!(new)
        } else {
            quote!(pin)
        };
        self.receive = quote!(let #name = ::std::boxed::Box::#pin(#items););
    }

    fn read_borrowed(&mut self, errors: &mut CompileErrors) {
        let name = &self.name;
        let declared = &self.declared;
        self.canonical = borrowed::canonical(declared);
        self.sent = borrowed::sent(declared);
        if rejects_mutable(declared, errors) {
            return;
        }
        let is_static = |ty: &Type| {
            matches!(ty, Type::Reference(reference)
                if reference.lifetime.as_ref().is_some_and(|lifetime| lifetime.ident == "static"))
        };
        match (borrowed::copy(declared, name), borrowed::lend(declared, name)) {
            (Some(send), Some(receive)) if !any(declared, is_static) => {
                self.send = send;
                self.receive = receive;
                sendable::check(&self.canonical, SUBJECT, true, errors);
            }
            _ => sendable::must_be_owned(declared, SUBJECT, errors),
        }
    }
}

/// Reports each `&mut T` in the type. Returns whether there is one.
fn rejects_mutable(ty: &Type, errors: &mut CompileErrors) -> bool {
    let errors_before = errors.count();
    rewrite(ty, &mut |ty| {
        let Type::Reference(reference) = ungrouped(ty) else { return None };
        reference.mutability?;
        let owned = syntax::readable(&borrowed::canonical(ty));
        errors.at(
            ty,
            format!(
                "an argument cannot be `&mut`, because changes would stay on the remote node; \
                 take `{owned}` by value and return it"
            ),
        );
        Some(ty.clone())
    });
    errors.count() > errors_before
}
