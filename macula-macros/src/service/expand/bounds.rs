//! Makes the compiler report an unsuitable type once, instead of once per method.
//!
//! The first use of a type defines an alias `__OkN<T>`, which is `T` if that use satisfies its
//! bounds. Otherwise the alias reports the error, and silences all uses that are wrapped in it. A
//! check requires only what its method requires anyway, so grouping types by their spelling can
//! postpone an error, but never rejects a valid trait.

use std::collections::BTreeMap;

use proc_macro2::{Span, TokenStream};
use quote::{ToTokens, format_ident, quote, quote_spanned};
use syn::Type;

use crate::recover::generated_span;
use crate::service::model::ApiMethod;
use crate::signature::streams;
use crate::signature::walk::{only_argument, result_arguments};
use crate::syntax::{is_primitive, type_to_string};

/// The key of all `Request<T>` and `Response<T>`, which are probably tonic's.
pub(super) const TONIC_WRAPPER: &str = "Request<_>";

/// The checks of one service.
#[derive(Default)]
pub(super) struct BoundChecks {
    /// The index of the alias for each key, under each set of `#[cfg]`s.
    indices: BTreeMap<(String, String), usize>,
    aliases: Vec<TokenStream>,
}

impl BoundChecks {
    /// Makes the expression `check` responsible for those `keys` that have no check yet.
    pub(super) fn add(&mut self, method: &ApiMethod, keys: &[String], check: TokenStream) {
        let index = self.aliases.len();
        let previous_count = self.indices.len();
        for key in keys {
            self.indices.entry(cfg_scoped_key(method, key)).or_insert(index);
        }
        if self.indices.len() > previous_count {
            let alias = format_ident!("__Ok{index}");
            let cfgs = &method.cfgs;
            self.aliases
                .push(quote!(#(#cfgs)* type #alias<__T> = __nebula::IfOk<__T, { #check }>;));
        }
    }

    /// Wraps `ty` in the aliases that `keys` have so far. Remaining errors appear at `span`.
    pub(super) fn wrap_in_checks(
        &self,
        method: &ApiMethod,
        keys: &[String],
        ty: impl ToTokens,
        span: Span,
    ) -> TokenStream {
        let mut indices = Vec::from_iter(
            keys.iter().filter_map(|key| self.indices.get(&cfg_scoped_key(method, key))),
        );
        indices.dedup();
        indices.into_iter().fold(ty.into_token_stream(), |ty, index| {
            let alias = format_ident!("__Ok{index}", span = generated_span(span));
            quote_spanned!(generated_span(span)=> #alias<#ty>)
        })
    }

    /// The definitions of the aliases.
    pub(super) fn into_tokens(self) -> TokenStream {
        self.aliases.into_iter().collect()
    }
}

fn cfg_scoped_key(method: &ApiMethod, key: &str) -> (String, String) {
    let cfgs = &method.cfgs;
    (quote!(#(#cfgs)*).to_string(), key.to_owned())
}

/// The spellings of the types that could make `ty` unsendable: `User` and `DbError` for
/// `Result<Vec<User>, DbError>`.
pub(super) fn type_keys(ty: &Type) -> Vec<String> {
    let wrapped_in = |names: &[&str]| names.iter().find_map(|name| only_argument(ty, name));
    if is_primitive(ty) {
        Vec::new()
    } else if wrapped_in(&["Request", "Response"]).is_some() {
        vec![TONIC_WRAPPER.to_owned()]
    } else if let Some(inner) = streams::item(ty).or(wrapped_in(&["Option", "Vec", "Box"])) {
        type_keys(inner)
    } else if let Some((value, _)) = result_arguments(ty) {
        type_keys(value).into_iter().chain(error_key(ty)).collect()
    } else {
        vec![type_to_string(ty)]
    }
}

/// The spelling of a `Result`'s error type, or else of the alias that fixes it.
pub(super) fn error_key(ty: &Type) -> Option<String> {
    match result_arguments(ty)? {
        (_, Some(error)) => (!is_primitive(error)).then(|| type_to_string(error)),
        (_, None) => type_to_string(ty).split('<').next().map(str::to_owned),
    }
}
