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
    pub(crate) wire_type: Type,
    pub(crate) is_stream: bool,
    /// The client-side expression that converts the declared value to the wire type.
    pub(crate) to_wire: TokenStream,
    /// The server-side statements that convert the sent variable to the declared type.
    pub(crate) from_wire: TokenStream,
}

impl Argument {
    pub(crate) fn read(name: &Ident, ty: &Type, errors: &mut CompileErrors) -> Self {
        let declared = with_lifetimes(ty, "_");
        let mut argument = Self {
            name: name.clone(),
            docs: Vec::new(),
            canonical: declared.clone(),
            wire_type: declared.clone(),
            declared: declared.clone(),
            is_stream: false,
            to_wire: quote!(#name),
            from_wire: TokenStream::new(),
        };
        let conversion_target =
            |name| impl_bound(&declared, name).and_then(|bound| type_arguments(bound).pop());
        if let Some(item) = streams::incoming_item(&declared) {
            argument.set_stream(item, errors);
            let cast = quote_spanned!(generated_span(ty.span())=> <#declared as __nebula::IsIncoming<_>>::cast);
            argument.from_wire = quote!(let #name = #cast(#name););
        } else if let Some(item) = streams::item(&declared) {
            argument.read_boxed_or_opaque_stream(item, errors);
        } else if let Some(target) = conversion_target("Into") {
            argument.canonical = target.clone();
            argument.wire_type = target.clone();
            argument.to_wire = quote!(::core::convert::Into::into(#name));
            sendable::check(target, SUBJECT, errors);
        } else if let Some(target) = conversion_target("AsRef") {
            argument.canonical = borrowed::owned_canonical(target);
            argument.wire_type = borrowed::owned_wire_type(target);
            let borrowed = borrowed::conversion_impl(target);
            argument.to_wire = quote!(#borrowed::copy(::core::convert::AsRef::as_ref(&#name)));
            sendable::check_pointee(target, SUBJECT, errors);
        } else if borrowed::borrows(&declared) {
            argument.read_borrowed(errors);
        } else {
            sendable::check(&declared, SUBJECT, errors);
        }
        argument
    }

    fn set_stream(&mut self, item: &Type, errors: &mut CompileErrors) {
        self.is_stream = true;
        self.wire_type = item.clone();
        sendable::check(item, "an item", errors);
    }

    /// A boxed or opaque stream is sent like an `Incoming`. An `Err` item terminates the call.
    fn read_boxed_or_opaque_stream(&mut self, item: &Type, errors: &mut CompileErrors) {
        let name = self.name.clone();
        let value = result_arguments(item).map(|(value, _)| value);
        let wire_type = value.unwrap_or(item);
        self.set_stream(wire_type, errors);
        self.canonical = parse_quote!(Incoming<#wire_type>);
        let items = value.map_or_else(|| quote!(#name), |_| quote!(__nebula::ok_items(#name)));
        let box_constructor =
            if syntax::last_segment(&self.declared).is_some_and(|last| last.ident == "Box") {
                quote!(new)
            } else {
                quote!(pin)
            };
        self.from_wire = quote!(let #name = ::std::boxed::Box::#box_constructor(#items););
    }

    fn read_borrowed(&mut self, errors: &mut CompileErrors) {
        let name = &self.name;
        let declared = &self.declared;
        self.canonical = borrowed::canonical(declared);
        self.wire_type = borrowed::wire_type(declared);
        if reject_mutable(declared, errors) {
            return;
        }
        let is_static = |ty: &Type| {
            matches!(ty, Type::Reference(reference)
                if reference.lifetime.as_ref().is_some_and(|lifetime| lifetime.ident == "static"))
        };
        match (borrowed::to_owned_expr(declared, name), borrowed::borrow_statements(declared, name))
        {
            (Some(to_wire), Some(from_wire)) if !any(declared, is_static) => {
                self.to_wire = to_wire;
                self.from_wire = from_wire;
                sendable::check(&self.canonical, SUBJECT, errors);
            }
            _ => sendable::report_borrowed(declared, SUBJECT, errors),
        }
    }
}

/// Reports each `&mut T` in the type. Returns whether there is one.
fn reject_mutable(ty: &Type, errors: &mut CompileErrors) -> bool {
    let errors_before = errors.count();
    rewrite(ty, &mut |ty| {
        let Type::Reference(reference) = ungrouped(ty) else { return None };
        reference.mutability?;
        let owned = syntax::type_to_string(&borrowed::canonical(ty));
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
