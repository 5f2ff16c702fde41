//! Implements the trait for the client of a `transparent` service, in a block where `__nebula` is
//! nebula's private module.

use proc_macro2::{Ident, Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::spanned::Spanned as _;
use syn::{Error, FnArg, Pat, ReturnType, Signature, TraitItem, TraitItemFn};

use super::bounds::{BoundChecks, error_key};
use super::client::{call_function, wire_arguments};
use crate::attributes;
use crate::recover::{also_applies_note, error_body, generated_span, respan};
use crate::service::model::{ApiMethod, RejectedMethod, ServiceTrait};
use crate::signature::concrete::Binding;
use crate::signature::reply::AsyncStyle;
use crate::signature::streams::{reply_item, with_send};
use crate::syntax::type_to_string;

pub(super) fn expand(service: &ServiceTrait, checks: &mut BoundChecks) -> TokenStream {
    let path = service.path();
    let client = &service.client;
    let async_trait = &service.async_trait;
    let types =
        service.concrete.associated.iter().filter(|binding| binding.is_declared_in(&service.item));
    let types = types.map(|Binding { name, ty, .. }| quote!(type #name = #ty;));
    let methods = service.methods.iter().map(|method| forward(service, method, checks));
    let missing =
        service.item.items.iter().filter_map(|member| unimplementable_item(service, member));
    let rejected = service.rejected.iter().map(|RejectedMethod { sig, cfgs }| {
        let sig = signature(sig);
        let body = error_body();
        quote!(#(#cfgs)* #sig #body)
    });
    quote! {
        #[automatically_derived]
        #async_trait
        impl #path for #client { #(#types)* #(#methods)* #(#missing)* #(#rejected)* }
    }
}

/// If the client cannot implement a required trait item, generates a definition of that item that
/// emits the compile error.
fn unimplementable_item(service: &ServiceTrait, member: &TraitItem) -> Option<TokenStream> {
    let is_specified =
        |name: &Ident| service.concrete.associated.iter().any(|binding| binding.name == *name);
    let error = |name: &Ident, advice: &str, others: &[Ident]| {
        let others = also_applies_note(others);
        let message = format!(
            "the client cannot implement `{name}`; {advice}, or remove `transparent`{others}"
        );
        Error::new(name.span(), message).to_compile_error()
    };
    let (attrs, definition) = match member {
        TraitItem::Fn(it) if is_required(service, it) => {
            let sig = signature(&service.concrete.signature(&it.sig));
            // All these methods get an identical error, which the compiler prints once.
            let names = required_with_same_cfgs(service, it);
            let (first, others) = names.split_first()?;
            let error = error(first, "give it a default body, mark it `#[api]`", others);
            (&it.attrs, quote!(#sig { #error }))
        }
        TraitItem::Const(it) if it.default.is_none() => {
            let name = &it.ident;
            let ty = &it.ty;
            let error = error(&it.ident, "give it a default value", &[]);
            (&it.attrs, quote!(const #name: #ty = #error;))
        }
        TraitItem::Type(it) if !is_specified(&it.ident) => {
            let name = &it.ident;
            let generics = &it.generics;
            let error = error(name, &format!("specify it with `types = \"{name} = ()\"`"), &[]);
            (&it.attrs, quote!(type #name #generics = [(); #error];))
        }
        _ => return None,
    };
    let cfgs = attributes::select(attrs, "cfg");
    Some(quote!(#(#cfgs)* #definition))
}

/// Whether the method has neither `#[api]` nor a default body.
fn is_required(service: &ServiceTrait, function: &TraitItemFn) -> bool {
    let rejected = service.rejected.iter().map(|method| &method.sig.ident);
    let mut apis = service.methods.iter().map(|method| &method.ident).chain(rejected);
    function.default.is_none() && apis.all(|name| *name != function.sig.ident)
}

/// The names of the required methods that have the same `#[cfg]`s as `function`.
fn required_with_same_cfgs(service: &ServiceTrait, function: &TraitItemFn) -> Vec<Ident> {
    let cfgs = |function: &TraitItemFn| {
        let cfgs = attributes::select(&function.attrs, "cfg");
        quote!(#(#cfgs)*).to_string()
    };
    let names = service.item.items.iter().filter_map(|member| match member {
        TraitItem::Fn(other) if is_required(service, other) && cfgs(other) == cfgs(function) => {
            Some(other.sig.ident.clone())
        }
        _ => None,
    });
    names.collect()
}

fn forward(service: &ServiceTrait, method: &ApiMethod, checks: &mut BoundChecks) -> TokenStream {
    let module = &service.module;
    let ApiMethod { cfgs, marker, reply, .. } = method;
    let sig = signature(&method.sig);
    let function = call_function(method);
    let wire_type = &reply.wire_type;
    let [handle, values, input] =
        ["handle", "values", "input"].map(|name| Ident::new(name, Span::mixed_site()));
    let args = wire_arguments(service, method);
    let names = &[values, input][..args.len()];
    // If the error type cannot represent a failed call, this span reports that at the return type.
    let span = generated_span(reply.declared.span());
    let error = error_key(&reply.canonical).or_else(|| error_key(reply_item(&reply.canonical)?));
    let keys =
        [format!("transparent {}", error.unwrap_or_else(|| type_to_string(&reply.canonical)))];
    let reply_kind = method.reply_kind();
    let spanned_marker = respan(span, quote!(#module::#marker));
    checks.add(
        method,
        &keys,
        quote_spanned!(span=> __nebula::check_declared::<#spanned_marker, #wire_type, #reply_kind>()),
    );
    let reply_kind = checks.wrap_in_checks(method, &keys, reply_kind, span);
    let variable = Ident::new("__result", span);
    let result = quote_spanned! {span=>
        let #variable = #function::<#module::#marker>(&#handle, #(#names),*).await;
        __nebula::IntoDeclared::<#wire_type, #reply_kind>::into_declared(#variable)
    };
    // Only an `async fn` is guaranteed to borrow `self` and the arguments until it completes.
    let cloned = quote!(::core::clone::Clone::clone(&self.0));
    let future = quote!(async move { #result });
    let (owner, body) = match reply.style {
        AsyncStyle::AsyncFn => (quote!(&self.0), result),
        AsyncStyle::Future => (cloned, future),
        AsyncStyle::BoxedFuture => (cloned, quote!(::std::boxed::Box::pin(#future))),
        // The stream may be a type of the user's.
        AsyncStyle::Stream if reply_item(&reply.declared).is_none() => {
            (cloned, quote!(::core::convert::From::from(__nebula::deferred(#future))))
        }
        AsyncStyle::Stream => (cloned, quote!(__nebula::deferred(#future))),
    };
    quote! {
        #(#cfgs)*
        #sig {
            let (#handle, #(#names),*) = (#owner, #(#args),*);
            #body
        }
    }
}

/// The declared signature, marked as generated and without the parts that only a default body
/// needs.
fn signature(declared: &Signature) -> Signature {
    let mut sig = declared.clone();
    sig.fn_token.span = generated_span(sig.fn_token.span);
    sig.asyncness.iter_mut().for_each(|keyword| keyword.span = generated_span(keyword.span));
    for input in &mut sig.inputs {
        match input {
            FnArg::Receiver(receiver) => receiver.self_token.span = Span::call_site(),
            FnArg::Typed(typed) => {
                typed.attrs.clear();
                if let Pat::Ident(pat) = &mut *typed.pat {
                    pat.mutability = None;
                }
            }
        }
    }
    if let ReturnType::Type(_, ty) = &mut sig.output {
        **ty = with_send(ty);
    }
    sig
}
