//! Generates the description of the service and of each method: its types and its constants.

use proc_macro2::{Literal, TokenStream};
use quote::{quote, quote_spanned};
use syn::spanned::Spanned as _;

use super::info::{method_info, service_info};
use crate::attributes::is_doc_hidden;
use crate::check::IDLE_NEEDS_STREAM;
use crate::model::{ApiMethod, ServiceTrait};
use crate::recover::{at, ends};
use crate::syntax::{self, is_primitive};

/// Generates the descriptions, for use in a block where `__nebula` is nebula's private module.
pub(super) fn descriptions(service: &ServiceTrait) -> TokenStream {
    let client = &service.client;
    let impls = service.methods.iter().map(|method| method_impl(service, method));
    let info = service_info(service);
    let service = quote_spanned! {at(client.span())=>
        impl __nebula::Service for #client {
            const INFO: &'static __nebula::ServiceInfo = &#info;
        }
    };
    quote!(#(#impls)* #service)
}

fn method_impl(service: &ServiceTrait, method: &ApiMethod) -> TokenStream {
    let (krate, client, module) = (&service.krate, &service.client, &service.module);
    let ApiMethod { marker, cfgs, .. } = method;
    let (args, assertions) = arguments(method);
    let (info, reply, form) = (method_info(service, method), reply(method), form(method));
    let input = match method.input().map(|input| &input.sent) {
        Some(item) => quote_spanned!(at(item.span())=> __nebula::Incoming<#item>),
        None => quote!(()),
    };
    let name = marker.span();
    let idempotent = method.options.idempotent.then(|| {
        let idempotent = quote_spanned!(name=> impl #krate::Idempotent for #module::#marker {});
        // A library's `#[doc(hidden)]` contracts must also be hidden from compiler diagnostics.
        let is_hidden = service.item.attrs.iter().any(is_doc_hidden);
        let hide = is_hidden.then(|| quote!(#[diagnostic::do_not_recommend]));
        quote!(#(#cfgs)* #hide #idempotent)
    });
    let indices = (0..method.values().count()).map(Literal::usize_unsuffixed);
    let schemas = quote!(__nebula::method_schemas!(#(#indices)*););
    let described = quote_spanned! {name=>
        impl __nebula::Method for #module::#marker {
            type Api = #client;
            #args
            type Input = #input;
            #reply
            const INFO: &'static __nebula::MethodInfo = &#info;
            #schemas
        }
    };
    quote! {
        #form
        #(#cfgs)*
        #described
        #idempotent
        #assertions
    }
}

/// The types `Reply` and `Shape`. Their tokens carry the span of the return type, so that an
/// unsendable type is reported at its declaration.
fn reply(method: &ApiMethod) -> TokenStream {
    let sent = &method.reply.sent;
    let (first, last) = ends(&method.reply.declared);
    let (first, last) = (at(first), at(last));
    let Some(form) = method.form() else {
        let close = quote_spanned!(last=> >);
        return quote_spanned!(first=> type Reply = #sent; type Shape = __nebula::Shape<false #close;);
    };
    let [reply, shape] = [quote_spanned!(last=> Reply), quote_spanned!(last=> Shape)];
    quote_spanned! {first=>
        type Reply = <#form as __nebula::Returns<#sent>>::#reply;
        type Shape = <#form as __nebula::Returns<#sent>>::#shape;
    }
}

/// Lets the compiler infer whether the reply is a `Result` or a stream, and how its errors are
/// sent.
fn form(method: &ApiMethod) -> Option<TokenStream> {
    let (form, ApiMethod { cfgs, reply, .. }) = (method.form()?, method);
    let (sent, is_result) = (&reply.sent, reply.is_result());
    let code = quote!({ __nebula::code(|| <__nebula::Probe<#sent>>::NEW.nebula_code()) });
    let items = (reply.is_stream() != Some(false)).then(|| {
        quote!({ __nebula::code(|| <__nebula::ItemProbe<#sent>>::NEW.nebula_items().nebula_code()) })
    });
    let needs_stream = method.options.idle_ms.is_some() && method.input().is_none();
    let idle = (needs_stream && reply.is_stream().is_none()).then(|| {
        let assertion = quote_spanned! {method.marker.span()=>
            const _: () = ::core::assert!(#form::IS_STREAM, #IDLE_NEEDS_STREAM);
        };
        quote!(#(#cfgs)* #assertion)
    });
    Some(quote!(#(#cfgs)* type #form = __nebula::ReplyForm<#is_result, #code, #items>; #idle))
}

/// Returns the tuple type of the arguments, and assertions that report an unsendable argument at
/// its declaration. A single argument needs no assertion, because the tuple carries its span.
/// Primitive types need no assertion either.
fn arguments(method: &ApiMethod) -> (TokenStream, TokenStream) {
    let values = method.values().collect::<Vec<_>>();
    let place = match values[..] {
        [only] => only.declared.span(),
        _ => method.ident.span(),
    };
    let types = values.iter().map(|argument| &argument.sent);
    let tuple = quote_spanned!(at(place)=> type Args = (#(#types,)*););
    let mut seen = Vec::new();
    let mut assertions = TokenStream::new();
    for argument in values.iter().filter(|it| values.len() > 1 && !is_primitive(&it.spelling)) {
        let (ty, text) = (&argument.sent, syntax::readable(&argument.spelling));
        if !seen.contains(&text) {
            let cfgs = &method.cfgs;
            let assertion = quote_spanned!(at(ty.span())=> assert_wire::<#ty>());
            assertions.extend(quote!(#(#cfgs)* __nebula::#assertion;));
            seen.push(text);
        }
    }
    (tuple, assertions)
}
