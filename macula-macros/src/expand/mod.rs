//! Generates the code of a service. The user's trait comes first, with its own tokens. The rest is
//! small, since generics in nebula do the work.

mod client;
mod contract;
mod dispatch;
mod info;
#[cfg(test)]
mod tests;

use macula_selector::Selector;
use proc_macro2::{Ident, Span, TokenStream};
use quote::quote;
use syn::Item;

use crate::read::read_service;
use crate::recover::CompileErrors;
use crate::{args, krate, recover, selector};

/// `#[service(args)] item`.
pub(crate) fn service(args: TokenStream, item: TokenStream) -> TokenStream {
    let mut errors = CompileErrors::default();
    let args = args::service(args, &mut errors);
    let item_trait = match syn::parse2(item.clone()) {
        Ok(Item::Trait(item_trait)) => item_trait,
        Ok(other) => return recover::not_a_trait(other, args.krate.as_ref(), errors),
        Err(error) => return recover::unread(item, error, errors),
    };
    let service = read_service(item_trait, args, &mut errors);
    let contract = contract::expand(&service);
    // If a method was refused, the client would lack it, which would cause another error.
    let transparent = service.args.transparent && errors.count() == 0;
    let generated = service.usable.then(|| {
        let krate = &service.krate;
        // Generated code has the spans of the user's code, so that errors are shown there; lints
        // must therefore be disabled explicitly.
        let lints = quote! {
            #[allow(clippy::all, clippy::nursery, clippy::pedantic, clippy::restriction)]
            #[allow(dead_code, deprecated, nonstandard_style, unreachable_pub)]
        };
        let client = client::expand(&service, &lints);
        let methods = client::methods(&service);
        let descriptions = client::descriptions(&service);
        let dispatch = dispatch::expand(&service, transparent);
        quote! {
            #client
            #lints
            #[allow(missing_copy_implementations, missing_debug_implementations)]
            const _: () = {
                use #krate::__private as __nebula;
                #methods
                #descriptions
                #dispatch
            };
        }
    });
    let errors = errors.into_tokens();
    // Uses the import of `api`, which would otherwise count as unused, since the compiler never
    // sees the attribute on a method.
    let seen = Ident::new(recover::SEEN, Span::call_site());
    let api = service.api_paths.iter().map(|path| quote!(#[#path(#seen)] const _: () = ();));
    quote!(#contract #generated #(#api)* #errors)
}

/// `sel!(tokens)`.
pub(crate) fn sel(tokens: TokenStream) -> TokenStream {
    let (krate, tokens) = match krate::split(tokens) {
        Ok(parts) => parts,
        Err(error) => return selector(&TokenStream::new(), Err(error)),
    };
    selector(&krate, selector::from_tokens(tokens).map(|read| read.selector))
}

/// Generates the expression for a parsed selector.
pub(crate) fn selector(krate: &TokenStream, read: syn::Result<Selector>) -> TokenStream {
    match read.map(|selector| selector.to_string()) {
        Ok(text) => quote! {{
            static SELECTOR: ::std::sync::LazyLock<#krate::Selector> =
                ::std::sync::LazyLock::new(|| #krate::__private::parse_selector(#text));
            ::core::clone::Clone::clone(&*SELECTOR)
        }},
        Err(error) => {
            let error = error.to_compile_error();
            quote!({ #error })
        }
    }
}
