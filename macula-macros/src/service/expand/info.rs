//! Generates the constants that describe a service and its methods to nebula.

use proc_macro2::{Ident, Literal, TokenStream};
use quote::{ToTokens, format_ident, quote};
use syn::ext::IdentExt as _;
use syn::{Attribute, Expr, ExprLit, Lit, Type};

use crate::attributes::is_doc;
use crate::service::model::{ApiMethod, ServiceTrait};
use crate::syntax;
use crate::syntax::last_segment;

pub(super) fn method_info(service: &ServiceTrait, method: &ApiMethod) -> TokenStream {
    let service_name = &service.wire_name;
    let name = &method.wire_name;
    let index = method.index;
    let index = Literal::u16_unsuffixed(index);
    let signature = syntax::signature(
        method.args.iter().map(|argument| &argument.canonical),
        &method.reply.canonical,
    );
    let options = &method.options;
    let call_settings = &method.options.call_settings;
    let mut builder = quote! {
        __nebula::method_info::<Self>(#service_name, #name, #signature, #index)
    };
    let arguments: Vec<_> =
        method.values().map(|argument| argument.name.unraw().to_string()).collect();
    builder.extend((!arguments.is_empty()).then(|| quote!(.called_with(&[#(#arguments),*]))));
    builder.extend(source_description(method));
    builder.extend(method.input().is_some().then(|| quote!(.takes_stream())));
    let reply_kind = method.reply_kind().filter(|_| method.reply.is_stream() != Some(false));
    builder.extend(reply_kind.map(|reply_kind| quote!(.returns_stream(#reply_kind::IS_STREAM))));
    let shorter = signatures_without_trailing_options(method);
    builder.extend((!shorter.is_empty()).then(|| quote!(.shorter(&[#(#shorter),*]))));
    builder.extend(options.idempotent.then(|| quote!(.idempotent())));
    builder.extend(integer_setter("timeout_ms", call_settings.timeout_ms));
    builder.extend(integer_setter("idle_ms", options.idle_timeout_ms));
    builder.extend(integer_setter("max_concurrent", call_settings.max_concurrent));
    builder.extend(integer_setter("queue", call_settings.queue));
    builder.extend(setter("on", call_settings.on.as_ref()));
    builder.extend(policy(call_settings.policy.as_ref()));
    builder.extend(
        call_settings.stragglers.iter().chain(&call_settings.wait).map(|choice| quote!(.#choice())),
    );
    builder.extend(integer_setter("max_extensions", call_settings.max_extensions));
    builder.extend(options.spawn.then(|| quote!(.spawn())));
    builder.extend(options.run_to_completion.then(|| quote!(.run_to_completion())));
    builder.extend(integer_setter("version", options.version));
    builder
}

/// The method's source-level description, for people and tools that do not have its code.
fn source_description(method: &ApiMethod) -> TokenStream {
    let arguments = method.args.iter().map(|argument| {
        let name = argument.name.unraw().to_string();
        let ty = syntax::type_to_string(&argument.canonical);
        quote!((#name, #ty))
    });
    let returns = syntax::type_to_string(&method.reply.canonical);
    let error = method.reply.error().map(syntax::type_to_string);
    let error = setter("fails_with", error);
    let docs = docs_setter(&method.client_attrs);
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
fn docs_setter(attributes: &[Attribute]) -> Option<TokenStream> {
    setter("documented", doc_text(attributes))
}

fn doc_text(attributes: &[Attribute]) -> Option<String> {
    let lines = attributes.iter().filter(|attribute| is_doc(attribute));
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
fn signatures_without_trailing_options(method: &ApiMethod) -> Vec<String> {
    let is_option = |ty: &Type| last_segment(ty).is_some_and(|last| last.ident == "Option");
    let trailing_option_count =
        method.args.iter().rev().take_while(|argument| is_option(&argument.canonical)).count();
    let signature = |omitted| {
        let remaining_args = method.args.iter().take(method.args.len() - omitted);
        syntax::signature(
            remaining_args.map(|argument| &argument.canonical),
            &method.reply.canonical,
        )
    };
    (1..=trailing_option_count).map(signature).collect()
}

pub(super) fn service_info(service: &ServiceTrait) -> TokenStream {
    let module = &service.module;
    let name = &service.wire_name;
    let methods = service.methods.iter().map(|ApiMethod { cfgs, marker, .. }| {
        quote!(#(#cfgs)* <#module::#marker as __nebula::Method>::INFO)
    });
    let args = &service.args;
    let call_settings = &service.args.call_settings;
    let mut builder = quote!(__nebula::ServiceInfo::new(#name, &[#(#methods),*]));
    builder.extend(docs_setter(&service.item.attrs));
    builder.extend(args.global.then(|| quote!(.global_in(::core::module_path!()))));
    builder.extend(args.singleton.then(|| quote!(.singleton())));
    builder.extend(args.leaves.is_some().then(|| quote!(.leaves())));
    builder.extend(args.keyed.is_some().then(|| quote!(.keyed())));
    builder.extend(setter("version", args.version.as_ref()));
    builder.extend(setter("on", call_settings.on.as_ref()));
    builder.extend(policy(call_settings.policy.as_ref()));
    // Singleton failover may take 8 s after a crash.
    builder.extend(integer_setter(
        "timeout_ms",
        call_settings.timeout_ms.or(args.singleton.then_some(15_000)),
    ));
    builder.extend(integer_setter("max_concurrent", call_settings.max_concurrent));
    builder.extend(integer_setter("queue", call_settings.queue));
    // A singleton has no provider while it moves to another node.
    let wait =
        call_settings.wait.clone().or(args.singleton.then(|| format_ident!("wait_for_provider")));
    builder.extend(call_settings.stragglers.iter().chain(&wait).map(|choice| quote!(.#choice())));
    builder.extend(integer_setter("max_extensions", call_settings.max_extensions));
    builder
}

/// `.name(value)`, if there is a value.
fn setter(name: &str, value: Option<impl ToTokens>) -> Option<TokenStream> {
    let name = format_ident!("{name}");
    value.map(|value| quote!(.#name(#value)))
}

fn integer_setter(name: &str, value: Option<impl Into<u64>>) -> Option<TokenStream> {
    setter(name, value.map(|value| Literal::u64_unsuffixed(value.into())))
}

fn policy(variant: Option<&Ident>) -> Option<TokenStream> {
    variant.map(|variant| quote!(.policy(__nebula::Policy::#variant)))
}
