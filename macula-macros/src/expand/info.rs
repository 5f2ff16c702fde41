//! Generates the constants that describe a service and its methods to nebula.

use proc_macro2::{Ident, Literal, TokenStream};
use quote::{ToTokens, format_ident, quote};
use syn::ext::IdentExt as _;
use syn::{Attribute, Expr, ExprLit, Lit, Type};

use crate::model::{ApiMethod, ServiceTrait};
use crate::syntax;
use crate::syntax::last_segment;

pub(super) fn method_info(service: &ServiceTrait, method: &ApiMethod) -> TokenStream {
    let service_name = &service.wire_name;
    let name = &method.wire_name;
    let index = method.index;
    let index = Literal::u16_unsuffixed(index);
    let signature =
        syntax::signature(method.args.iter().map(|it| &it.spelling), &method.reply.spelling);
    let options = &method.options;
    let calls = &method.options.calls;
    let mut chain = quote! {
        __nebula::MethodInfo::new(#service_name, #name, #signature).index(#index)
    };
    let arguments: Vec<_> = method.values().map(|it| it.name.unraw().to_string()).collect();
    chain.extend((!arguments.is_empty()).then(|| quote!(.called_with(&[#(#arguments),*]))));
    chain.extend(source(method));
    chain.extend(method.input().is_some().then(|| quote!(.takes_stream())));
    let form = method.form().filter(|_| method.reply.is_stream() != Some(false));
    chain.extend(form.map(|form| quote!(.returns_stream(#form::IS_STREAM))));
    let shorter = shorter_signatures(method);
    chain.extend((!shorter.is_empty()).then(|| quote!(.shorter(&[#(#shorter),*]))));
    chain.extend(options.idempotent.then(|| quote!(.idempotent())));
    chain.extend(number("timeout_ms", calls.timeout_ms));
    chain.extend(number("idle_ms", options.idle_ms));
    chain.extend(number("max_concurrent", calls.max_concurrent));
    chain.extend(number("queue", calls.queue));
    chain.extend(setter("on", calls.on.as_ref()));
    chain.extend(policy(calls.policy.as_ref()));
    chain.extend(calls.stragglers.iter().chain(&calls.wait).map(|choice| quote!(.#choice())));
    chain.extend(number("max_extensions", calls.max_extensions));
    chain.extend(options.spawn.then(|| quote!(.spawn())));
    chain.extend(service.args.deny_dropped_fields.then(|| quote!(.deny_dropped_fields())));
    chain.extend(number("version", options.version));
    chain
}

/// The method's source-level description, for people and tools that do not have its code.
fn source(method: &ApiMethod) -> TokenStream {
    let arguments = method.args.iter().map(|argument| {
        let name = argument.name.unraw().to_string();
        let ty = syntax::readable(&argument.spelling);
        quote!((#name, #ty))
    });
    let returns = syntax::readable(&method.reply.spelling);
    let error = method.reply.error().map(syntax::readable);
    let error = setter("fails_with", error);
    let docs = documented(&method.client_attrs);
    let argument_docs = method.args.iter().filter_map(|argument| {
        let name = argument.name.unraw().to_string();
        let docs = doc_text(&argument.docs)?;
        Some(quote!((#name, #docs)))
    });
    let argument_docs: Vec<_> = argument_docs.collect();
    let argument_docs =
        (!argument_docs.is_empty()).then(|| quote!(.argument_docs(&[#(#argument_docs),*])));
    quote!(.written(&[#(#arguments),*], #returns) #error #docs #argument_docs)
}

/// Sets the text of the doc comments, if there are any.
fn documented(attributes: &[Attribute]) -> Option<TokenStream> {
    setter("documented", doc_text(attributes))
}

fn doc_text(attributes: &[Attribute]) -> Option<String> {
    let lines = attributes.iter().filter(|attribute| attribute.path().is_ident("doc"));
    let lines = lines.filter_map(|line| match &line.meta.require_name_value().ok()?.value {
        Expr::Lit(ExprLit { lit: Lit::Str(text), .. }) => {
            let text = text.value();
            Some(text.strip_prefix(' ').map_or(text.clone(), str::to_owned))
        }
        _ => None,
    });
    let text = lines.collect::<Vec<_>>().join("\n");
    Some(text).filter(|text| !text.is_empty())
}

/// The signatures obtained by omitting trailing `Option` arguments.
fn shorter_signatures(method: &ApiMethod) -> Vec<String> {
    let is_option = |ty: &Type| last_segment(ty).is_some_and(|last| last.ident == "Option");
    let options = method.args.iter().rev().take_while(|it| is_option(&it.spelling)).count();
    let signature = |left_out| {
        let kept = method.args.iter().take(method.args.len() - left_out);
        syntax::signature(kept.map(|it| &it.spelling), &method.reply.spelling)
    };
    (1..=options).map(signature).collect()
}

pub(super) fn service_info(service: &ServiceTrait) -> TokenStream {
    let module = &service.module;
    let name = &service.wire_name;
    let methods = service.methods.iter().map(|ApiMethod { cfgs, marker, .. }| {
        quote!(#(#cfgs)* <#module::#marker as __nebula::Method>::INFO)
    });
    let args = &service.args;
    let calls = &service.args.calls;
    let mut chain = quote!(__nebula::ServiceInfo::new(#name, &[#(#methods),*]));
    chain.extend(documented(&service.item.attrs));
    chain.extend(args.global.then(|| quote!(.global_in(::core::module_path!()))));
    chain.extend(args.singleton.then(|| quote!(.singleton())));
    chain.extend(args.keyed.is_some().then(|| quote!(.keyed())));
    chain.extend(setter("version", args.version.as_ref()));
    chain.extend(setter("on", calls.on.as_ref()));
    chain.extend(policy(calls.policy.as_ref()));
    // Singleton failover may take 8 s after a crash.
    chain.extend(number("timeout_ms", calls.timeout_ms.or(args.singleton.then_some(15_000))));
    chain.extend(number("max_concurrent", calls.max_concurrent));
    chain.extend(number("queue", calls.queue));
    // A singleton has no provider while it moves to another node.
    let wait = calls.wait.clone().or(args.singleton.then(|| format_ident!("wait_for_provider")));
    chain.extend(calls.stragglers.iter().chain(&wait).map(|choice| quote!(.#choice())));
    chain.extend(number("max_extensions", calls.max_extensions));
    chain.extend(args.transparent.then(|| quote!(.transparent())));
    chain
}

/// `.name(value)`, if there is a value.
fn setter(name: &str, value: Option<impl ToTokens>) -> Option<TokenStream> {
    let name = format_ident!("{name}");
    value.map(|value| quote!(.#name(#value)))
}

fn number(name: &str, value: Option<impl Into<u64>>) -> Option<TokenStream> {
    setter(name, value.map(|value| Literal::u64_unsuffixed(value.into())))
}

fn policy(variant: Option<&Ident>) -> Option<TokenStream> {
    variant.map(|variant| quote!(.policy(__nebula::Policy::#variant)))
}
