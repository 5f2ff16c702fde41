//! `sel!`: generates the expression for a selector.

use macula_selector::Selector;
use proc_macro2::TokenStream;
use quote::quote;

use super::selector;
use crate::syntax;

/// `sel!(tokens)`.
pub(crate) fn expand(tokens: TokenStream) -> TokenStream {
    let (krate, tokens) = match syntax::split_crate_path(tokens) {
        Ok(parts) => parts,
        Err(error) => return expression(&TokenStream::new(), Err(error)),
    };
    expression(&krate, selector::from_tokens(tokens).map(|parsed| parsed.selector))
}

/// Generates the expression for a parsed selector.
pub(super) fn expression(krate: &TokenStream, parsed: syn::Result<Selector>) -> TokenStream {
    match parsed.map(|selector| selector.to_string()) {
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
