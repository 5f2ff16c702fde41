//! Implements the trait for the client of a `transparent` service, in a block where `__nebula` is
//! nebula's private module.

use proc_macro2::{Ident, Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::spanned::Spanned as _;
use syn::{Error, FnArg, Pat, ReturnType, Signature, TraitItem};

use super::client::{call_function, sent_arguments};
use crate::attributes;
use crate::model::{ApiMethod, RejectedMethod, ServiceTrait};
use crate::recover::{at, error_body};
use crate::signature::concrete::Binding;
use crate::signature::reply::Style;
use crate::signature::streams::with_send;

pub(super) fn expand(service: &ServiceTrait) -> TokenStream {
    let (path, client, async_trait) = (service.path(), &service.client, &service.async_trait);
    let types = service.concrete.associated.iter();
    let types = types.map(|Binding { name, ty }| quote!(type #name = #ty;));
    let methods = service.methods.iter().map(|method| forward(service, method));
    let missing = service.item.items.iter().filter_map(|member| missing(service, member));
    let rejected = service.rejected.iter().map(|RejectedMethod { sig, cfgs }| {
        let (sig, body) = (signature(sig), error_body());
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
fn missing(service: &ServiceTrait, member: &TraitItem) -> Option<TokenStream> {
    let is_api = |name: &Ident| {
        let rejected = service.rejected.iter().map(|method| &method.sig.ident);
        service.methods.iter().map(|method| &method.ident).chain(rejected).any(|it| it == name)
    };
    let is_fixed = |name: &Ident| service.concrete.associated.iter().any(|it| it.name == *name);
    let error = |name: &Ident, advice: &str| {
        let message =
            format!("the client cannot implement `{name}`; {advice}, or remove `transparent`");
        Error::new(name.span(), message).to_compile_error()
    };
    let (attrs, definition) = match member {
        TraitItem::Fn(it) if it.default.is_none() && !is_api(&it.sig.ident) => {
            let sig = signature(&service.concrete.signature(&it.sig));
            let error = error(&sig.ident, "give it a default body, mark it `#[api]`");
            (&it.attrs, quote!(#sig { #error }))
        }
        TraitItem::Const(it) if it.default.is_none() => {
            let (name, ty, error) =
                (&it.ident, &it.ty, error(&it.ident, "give it a default value"));
            (&it.attrs, quote!(const #name: #ty = #error;))
        }
        TraitItem::Type(it) if !is_fixed(&it.ident) => {
            let (name, generics) = (&it.ident, &it.generics);
            let error = error(name, &format!("specify it with `types = \"{name} = ()\"`"));
            (&it.attrs, quote!(type #name #generics = [(); #error];))
        }
        _ => return None,
    };
    let cfgs = attributes::select(attrs, "cfg");
    Some(quote!(#(#cfgs)* #definition))
}

fn forward(service: &ServiceTrait, method: &ApiMethod) -> TokenStream {
    let (module, ApiMethod { cfgs, marker, reply, .. }) = (&service.module, method);
    let (sig, function, sent) = (signature(&method.sig), call_function(method), &reply.sent);
    let [handle, values, input] =
        ["handle", "values", "input"].map(|name| Ident::new(name, Span::mixed_site()));
    let args = sent_arguments(service, method);
    let names = &[values, input][..args.len()];
    // If the error type cannot represent a failed call, this span reports that at the return type.
    let span = at(reply.declared.span());
    let variable = Ident::new("__result", span);
    let result = quote_spanned! {span=>
        let #variable = #function::<#module::#marker>(&#handle, #(#names),*).await;
        __nebula::IntoDeclared::<#sent>::into_declared(#variable)
    };
    // Only an `async fn` is guaranteed to borrow `self` and the arguments until it completes.
    let cloned = quote!(::core::clone::Clone::clone(&self.0));
    let future = quote!(async move { #result });
    let (owner, body) = match reply.style {
        Style::AsyncFn => (quote!(&self.0), result),
        Style::Future => (cloned, future),
        Style::BoxedFuture => (cloned, quote!(::std::boxed::Box::pin(#future))),
        Style::Stream => (cloned, quote!(__nebula::deferred(#future))),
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
    sig.fn_token.span = at(sig.fn_token.span);
    sig.asyncness.iter_mut().for_each(|word| word.span = at(word.span));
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
