//! Generates the constants that describe a service and its methods to nebula.

use proc_macro2::{Ident, Literal, TokenStream};
use quote::quote;
use syn::ext::IdentExt as _;
use syn::{Attribute, Expr, ExprLit, Lit, Type};

use crate::args::{ProviderWait, Stragglers};
use crate::model::{Method, Service, last_segment};
use crate::names;
use crate::streams::type_arguments;

pub(super) fn method_info(service: &Service, method: &Method) -> TokenStream {
    let (service_name, name, index) = (&service.wire_name, &method.wire_name, method.index);
    let index = Literal::u16_unsuffixed(index);
    let signature = names::signature(method.args.iter().map(|(_, ty)| ty), &method.reply);
    let options = &method.options;
    let mut chain = quote! {
        __nebula::MethodInfo::new(#service_name, #name, #signature).index(#index)
    };
    let arguments: Vec<_> = method.values().map(|(name, _)| name.unraw().to_string()).collect();
    chain.extend((!arguments.is_empty()).then(|| quote!(.called_with(&[#(#arguments),*]))));
    chain.extend(source(method));
    chain.extend(method.input.is_some().then(|| quote!(.takes_stream())));
    chain.extend(method.stream.is_some().then(|| quote!(.returns_stream())));
    let shorter = shorter_signatures(method);
    chain.extend((!shorter.is_empty()).then(|| quote!(.shorter(&[#(#shorter),*]))));
    chain.extend(options.idempotent.then(|| quote!(.idempotent())));
    chain.extend(
        options.timeout_ms.map(Literal::u64_unsuffixed).map(|time| quote!(.timeout_ms(#time))),
    );
    chain.extend(options.idle_ms.map(Literal::u64_unsuffixed).map(|time| quote!(.idle_ms(#time))));
    chain.extend(
        options
            .max_concurrent
            .map(Literal::u32_unsuffixed)
            .map(|bodies| quote!(.max_concurrent(#bodies))),
    );
    chain.extend(options.queue.map(Literal::u32_unsuffixed).map(|calls| quote!(.queue(#calls))));
    chain.extend(options.on.as_ref().map(|selector| quote!(.on(#selector))));
    chain.extend(policy(options.policy.as_ref()));
    chain.extend(options.stragglers.map(stragglers));
    chain.extend(options.wait.map(wait));
    chain.extend(options.max_extensions.map(extensions));
    chain.extend(options.spawn.then(|| quote!(.spawn())));
    chain.extend(
        options.version.map(Literal::u32_unsuffixed).map(|version| quote!(.version(#version))),
    );
    chain
}

/// The method as it is written, for people and tools that do not have its code.
fn source(method: &Method) -> TokenStream {
    let arguments = method.args.iter().map(|(name, ty)| {
        let (name, ty) = (name.unraw().to_string(), names::readable(ty));
        quote!((#name, #ty))
    });
    let returns = names::readable(&method.reply);
    let error = last_segment(&method.reply).filter(|last| last.ident == "Result");
    let error =
        error.and_then(|result| type_arguments(result).get(1).map(|ty| names::readable(ty)));
    let error = error.map(|error| quote!(.fails_with(#error)));
    let docs = Some(docs(&method.client_attrs)).filter(|docs| !docs.is_empty());
    let docs = docs.map(|docs| quote!(.documented(#docs)));
    quote!(.written(&[#(#arguments),*], #returns) #error #docs)
}

/// The text of documentation comments.
fn docs(attributes: &[Attribute]) -> String {
    let lines = attributes.iter().filter(|attribute| attribute.path().is_ident("doc"));
    let lines = lines.filter_map(|line| match &line.meta.require_name_value().ok()?.value {
        Expr::Lit(ExprLit { lit: Lit::Str(text), .. }) => {
            let text = text.value();
            Some(text.strip_prefix(' ').map_or(text.clone(), str::to_owned))
        }
        _ => None,
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// The signatures without the last arguments, as long as these are `Option`s.
fn shorter_signatures(method: &Method) -> Vec<String> {
    let is_option = |ty: &Type| last_segment(ty).is_some_and(|last| last.ident == "Option");
    let options = method.args.iter().rev().take_while(|(_, ty)| is_option(ty)).count();
    let signature = |left_out| {
        let kept = method.args.iter().take(method.args.len() - left_out);
        names::signature(kept.map(|(_, ty)| ty), &method.reply)
    };
    (1..=options).map(signature).collect()
}

fn policy(variant: Option<&Ident>) -> Option<TokenStream> {
    variant.map(|variant| quote!(.policy(__nebula::Policy::#variant)))
}

pub(super) fn service_info(service: &Service) -> TokenStream {
    let (module, name) = (&service.module, &service.wire_name);
    let methods = service.methods.iter().map(|Method { cfgs, marker, .. }| {
        quote!(#(#cfgs)* <#module::#marker as __nebula::Method>::INFO)
    });
    let args = &service.args;
    let mut chain = quote!(__nebula::ServiceInfo::new(#name, &[#(#methods),*]));
    let docs = Some(docs(&service.item.attrs)).filter(|docs| !docs.is_empty());
    chain.extend(docs.map(|docs| quote!(.documented(#docs))));
    chain.extend(args.global.then(|| quote!(.global_in(::core::module_path!()))));
    chain.extend(args.singleton.then(|| quote!(.singleton())));
    chain.extend(args.version.as_ref().map(|version| quote!(.version(#version))));
    chain.extend(args.on.as_ref().map(|selector| quote!(.on(#selector))));
    chain.extend(policy(args.policy.as_ref()));
    // A singleton may take 8 s to run elsewhere after a crash.
    let timeout_ms = args.timeout_ms.or(args.singleton.then_some(15_000));
    chain.extend(timeout_ms.map(Literal::u64_unsuffixed).map(|ms| quote!(.timeout_ms(#ms))));
    chain.extend(
        args.max_concurrent
            .map(Literal::u32_unsuffixed)
            .map(|bodies| quote!(.max_concurrent(#bodies))),
    );
    chain.extend(args.queue.map(Literal::u32_unsuffixed).map(|calls| quote!(.queue(#calls))));
    chain.extend(args.stragglers.map(stragglers));
    // Nobody serves a singleton while it moves to another node.
    let singleton_wait = args.singleton.then_some(ProviderWait::ToDeadline);
    chain.extend(args.wait.or(singleton_wait).map(wait));
    chain.extend(args.max_extensions.map(extensions));
    chain.extend(args.transparent.then(|| quote!(.transparent())));
    chain
}

fn stragglers(stragglers: Stragglers) -> TokenStream {
    match stragglers {
        Stragglers::Cancel => quote!(.stragglers_cancel()),
        Stragglers::Finish => quote!(.stragglers_finish()),
    }
}

fn wait(wait: ProviderWait) -> TokenStream {
    match wait {
        ProviderWait::ToDeadline => quote!(.wait_for_provider()),
        ProviderWait::No => quote!(.no_wait()),
    }
}

fn extensions(extensions: u32) -> TokenStream {
    let extensions = Literal::u32_unsuffixed(extensions);
    quote!(.max_extensions(#extensions))
}
