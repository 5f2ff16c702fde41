//! Generates the code of a service. The user's trait is emitted first, with its original tokens.
//! The rest is small, since generics in nebula do the work.

mod bounds;
mod client;
mod contract;
mod dispatch;
mod info;
mod method;
mod missing_api;
mod transparent;

use proc_macro2::TokenStream;
use quote::quote;
use syn::spanned::Spanned as _;
use syn::{Item, Path, TraitItem};

use self::bounds::BoundChecks;
use crate::recover::{CompileErrors, respan};
use crate::service::model::ServiceTrait;
use crate::service::read::read_service;
use crate::service::{check, model};
use crate::{attributes, recover};

/// `#[service(args)] item`.
pub(crate) fn service(args: TokenStream, item: TokenStream) -> TokenStream {
    let mut errors = CompileErrors::default();
    let args = model::parse_service_args(args, &mut errors);
    let item_trait = match syn::parse2(item.clone()) {
        Ok(Item::Trait(item_trait)) => item_trait,
        Ok(other) => return recover::not_a_trait(other, args.krate.as_ref(), errors),
        Err(error) => return recover::unparsable_item(item, error, errors),
    };
    let service = read_service(item_trait, args, &mut errors);
    let contract = contract::expand(&service);
    let generated = service.can_generate.then(|| {
        let krate = &service.krate;
        let lints = allowed_lints(&service);
        let client = client::expand(&service, &lints);
        let methods = client::methods(&service);
        let missing_api = missing_api::expand(&service);
        let mut checks = BoundChecks::default();
        let descriptions = method::descriptions(&service, &mut checks);
        let dispatch = dispatch::expand(&service);
        let transparent =
            service.args.is_transparent().then(|| transparent::expand(&service, &mut checks));
        let checks = checks.into_tokens();
        let error_type = (!service.rejected.is_empty()).then(|| errors.take_error_type());
        quote! {
            #client
            #lints
            const _: () = {
                use #krate::__private as __nebula;
                #error_type
                #methods
                #missing_api
                #checks
                #descriptions
                #dispatch
                #transparent
            };
        }
    });
    let warning = check::warn_if_too_many_methods(&service.methods).filter(|_| service.args.global);
    let imports = mark_imports_used(&service.api_paths);
    let errors = errors.into_tokens();
    quote!(#contract #generated #imports #warning #errors)
}

fn allowed_lints(service: &ServiceTrait) -> TokenStream {
    let methods = service.item.items.iter().filter_map(|member| match member {
        TraitItem::Fn(function) => Some(&function.attrs[..]),
        _ => None,
    });
    attributes::allowed_lints(methods.chain([&service.item.attrs[..]]))
}

/// Marks the user's import of `api` as used. It would otherwise be reported as unused, since the
/// compiler never sees the attribute. If the user has not imported `api`, a fallback `mod api`
/// keeps the generated `use` compiling, because `use` imports from every namespace.
fn mark_imports_used(paths: &[Path]) -> TokenStream {
    // `$crate` resolves by its span, which is replaced below.
    let paths = paths.iter().filter(|path| path.segments.iter().all(|part| part.ident != "$crate"));
    let uses = paths.map(|path| {
        let fallback = path.get_ident().map(|_| {
            quote!(
                mod api {}
            )
        });
        // A macro-generated span keeps this import itself from being reported as unused.
        let path = respan(path.span(), path);
        quote!(const _: () = { #fallback use #path as _; };)
    });
    uses.collect()
}

#[cfg(test)]
mod tests;
