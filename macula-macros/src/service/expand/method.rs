//! Generates the description of the service and of each method: its types and its constants.

use proc_macro2::{Literal, TokenStream};
use quote::{format_ident, quote, quote_spanned};
use syn::Type;
use syn::spanned::Spanned as _;

use super::bounds::{self, BoundChecks, TONIC_WRAPPER};
use super::info::{method_info, service_info};
use crate::attributes::is_doc_hidden;
use crate::recover::{generated_span, span_range};
use crate::service::check::{COMPLETION_EXCLUDES_STREAM, IDLE_NEEDS_STREAM};
use crate::service::model::{ApiMethod, ServiceTrait};

/// Generates the descriptions, for use in a block where `__nebula` is nebula's private module.
pub(super) fn descriptions(service: &ServiceTrait, checks: &mut BoundChecks) -> TokenStream {
    let client = &service.client;
    let impls = service.methods.iter().map(|method| method_impl(service, method, checks));
    let info = service_info(service);
    let service = quote_spanned! {generated_span(client.span())=>
        impl __nebula::Service for #client {
            const INFO: &'static __nebula::ServiceInfo = &#info;
        }
    };
    quote!(#(#impls)* #service)
}

fn method_impl(
    service: &ServiceTrait,
    method: &ApiMethod,
    checks: &mut BoundChecks,
) -> TokenStream {
    let client = &service.client;
    let module = &service.module;
    let ApiMethod { marker, cfgs, .. } = method;
    let args = arguments(method, checks);
    let info = method_info(service, method);
    let reply = reply(method, checks);
    let reply_kind = reply_kind_alias(method, checks);
    let name_span = marker.span();
    let idempotent = method.options.idempotent.then(|| {
        let idempotent =
            quote_spanned!(name_span=> impl __nebula::Idempotent for #module::#marker {});
        // A library's `#[doc(hidden)]` contracts, and nebula's own, only clutter diagnostics.
        let is_hidden = service.item.attrs.iter().any(is_doc_hidden)
            || service.wire_name.starts_with("nebula.");
        let hide = is_hidden.then(|| quote!(#[diagnostic::do_not_recommend]));
        quote!(#(#cfgs)* #hide #idempotent)
    });
    let indices = (0..method.values().count()).map(Literal::usize_unsuffixed);
    let schemas = quote!(__nebula::method_schemas!(#(#indices)*););
    let trait_impl = quote_spanned! {name_span=>
        impl __nebula::Method for #module::#marker {
            type Api = #client;
            #args
            #reply
            const INFO: &'static __nebula::MethodInfo = &#info;
            #schemas
        }
    };
    quote! {
        #reply_kind
        #(#cfgs)*
        #trait_impl
        #idempotent
    }
}

/// The types `Reply` and `Shape`. Their tokens carry the span of the return type, so that an
/// unsendable type is reported at its declaration.
fn reply(method: &ApiMethod, checks: &mut BoundChecks) -> TokenStream {
    let wire_type = &method.reply.wire_type;
    let (first, last) = span_range(&method.reply.declared);
    let first = generated_span(first);
    let last = generated_span(last);
    let Some(reply_kind) = method.reply_kind() else {
        let wire_type = checked_value(method, &method.reply.canonical, wire_type, checks);
        let close = quote_spanned!(last=> >);
        return quote_spanned!(first=> type Reply = #wire_type; type Shape = __nebula::Shape<false #close;);
    };
    let [reply, shape] = [quote_spanned!(last=> Reply), quote_spanned!(last=> Shape)];
    quote_spanned! {first=>
        type Reply = <#reply_kind as __nebula::Returns<#wire_type>>::#reply;
        type Shape = <#reply_kind as __nebula::Returns<#wire_type>>::#shape;
    }
}

/// Lets the compiler infer whether the reply is a `Result` or a stream, and how its errors are
/// sent.
fn reply_kind_alias(method: &ApiMethod, checks: &mut BoundChecks) -> Option<TokenStream> {
    let reply_kind = method.reply_kind()?;
    let ApiMethod { cfgs, reply, .. } = method;
    let wire_type = &reply.wire_type;
    let is_result = reply.is_result();
    let error_code =
        quote!({ __nebula::code(|| <__nebula::Probe<#wire_type>>::NEW.nebula_code()) });
    let item_error_code = (reply.is_stream() != Some(false)).then(|| {
        quote!({ __nebula::code(|| <__nebula::ItemProbe<#wire_type>>::NEW.nebula_items().nebula_code()) })
    });
    let needs_stream = method.options.idle_timeout_ms.is_some() && method.input().is_none();
    // A type alias hides from the macro whether the reply is a stream.
    let assert_stream = |is_stream: bool, message: &str| {
        let negation = (!is_stream).then(|| quote!(!));
        let assertion = quote_spanned! {method.marker.span()=>
            const _: () = ::core::assert!(#negation #reply_kind::IS_STREAM, #message);
        };
        reply.is_stream().is_none().then(|| quote!(#(#cfgs)* #assertion))
    };
    let idle_timeout_assertion = assert_stream(true, IDLE_NEEDS_STREAM).filter(|_| needs_stream);
    let completion_assertion = assert_stream(false, COMPLETION_EXCLUDES_STREAM)
        .filter(|_| method.options.run_to_completion);
    let keys = bounds::type_keys(&reply.canonical);
    let span = generated_span(reply.declared.span());
    let probed = format_ident!("__Probed{}", method.index, span = span);
    let unchecked = checks.wrap_in_checks(method, &keys, &probed, span);
    checks.add(
        method,
        &keys,
        quote_spanned!(span=> __nebula::check_reply::<#unchecked, #wire_type>()),
    );
    let checked = checks.wrap_in_checks(method, &keys, &probed, span);
    Some(quote! {
        #(#cfgs)* type #probed = __nebula::ReplyForm<#is_result, #error_code, #item_error_code>;
        #(#cfgs)* type #reply_kind = #checked;
        #idle_timeout_assertion
        #completion_assertion
    })
}

/// The types `Args` and `Input`.
fn arguments(method: &ApiMethod, checks: &mut BoundChecks) -> TokenStream {
    let types =
        Vec::from_iter(method.values().map(|argument| {
            checked_value(method, &argument.canonical, &argument.wire_type, checks)
        }));
    let input = method
        .input()
        .map(|input| checked_value(method, &input.wire_type, &input.wire_type, checks));
    let span = generated_span(method.ident.span());
    let input =
        input.map_or_else(|| quote!(()), |item| quote_spanned!(span=> __nebula::Incoming<#item>));
    quote_spanned!(span=> type Args = (#(#types,)*); type Input = #input;)
}

/// The type `wire_type` of a plain value, with the check that it is serializable.
fn checked_value(
    method: &ApiMethod,
    canonical: &Type,
    wire_type: &Type,
    checks: &mut BoundChecks,
) -> TokenStream {
    let keys = bounds::type_keys(canonical);
    let span = wire_type.span();
    let check = if keys == [TONIC_WRAPPER] { quote!(check_request) } else { quote!(check_value) };
    let ty = checks.wrap_in_checks(method, &keys, wire_type, span);
    checks.add(method, &keys, quote_spanned!(generated_span(span)=> __nebula::#check::<#ty>()));
    checks.wrap_in_checks(method, &keys, wire_type, span)
}
