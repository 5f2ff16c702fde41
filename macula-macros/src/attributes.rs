//! Attributes on the user's trait and methods, including those inside `#[cfg_attr(..)]`.

use proc_macro2::{Ident, TokenStream, TokenTree};
use quote::{ToTokens as _, quote};
use syn::parse::ParseStream;
use syn::punctuated::Punctuated;
use syn::{AttrStyle, Attribute, Meta, Path, Token, parse_quote};

/// An attribute with the predicates of the `cfg_attr`s around it.
pub(crate) struct ConditionalAttribute {
    pub(crate) predicates: Vec<TokenStream>,
    pub(crate) meta: Meta,
}

impl ConditionalAttribute {
    pub(crate) fn to_attribute(&self) -> Attribute {
        let Self { predicates, meta } = self;
        if predicates.is_empty() {
            parse_quote!(#[#meta])
        } else {
            parse_quote!(#[cfg_attr(all(#(#predicates),*), #meta)])
        }
    }
}

/// The attributes in a `cfg_attr`, or else the attribute itself.
pub(crate) fn flatten(meta: &Meta) -> Vec<ConditionalAttribute> {
    let cfg_attr_list = meta.require_list().ok().filter(|list| list.path.is_ident("cfg_attr"));
    let Some((predicate, inner)) =
        cfg_attr_list.and_then(|list| list.parse_args_with(cfg_attr).ok())
    else {
        return vec![ConditionalAttribute { predicates: Vec::new(), meta: meta.clone() }];
    };
    let mut flat = inner.iter().flat_map(flatten).collect::<Vec<_>>();
    flat.iter_mut().for_each(|attribute| attribute.predicates.insert(0, predicate.clone()));
    flat
}

fn cfg_attr(input: ParseStream<'_>) -> syn::Result<(TokenStream, Punctuated<Meta, Token![,]>)> {
    let mut predicate = TokenStream::new();
    while input.parse::<Option<Token![,]>>()?.is_none() {
        predicate.extend([input.parse::<TokenTree>()?]);
    }
    Ok((predicate, Punctuated::parse_terminated(input)?))
}

fn filter_by_name<'a>(
    attrs: &'a [Attribute],
    name: &'a str,
) -> impl Iterator<Item = ConditionalAttribute> + 'a {
    let all = attrs.iter().flat_map(|attr| flatten(&attr.meta));
    all.filter(move |attribute| {
        attribute.meta.path().segments.last().is_some_and(|last| last.ident == name)
    })
}

/// The attributes whose path ends in this name, as outer attributes.
pub(crate) fn select(attrs: &[Attribute], name: &str) -> Vec<Attribute> {
    filter_by_name(attrs, name).map(|attribute| attribute.to_attribute()).collect()
}

/// The lints that the user allows on the item. Generated code repeats the user's types and names,
/// so it needs the same `allow`s. No other lints are allowed, because that would conflict with a
/// `forbid`.
pub(crate) fn allowed_lints<'a>(attrs: impl Iterator<Item = &'a [Attribute]>) -> TokenStream {
    let mut allowed: Vec<(String, Attribute)> = Vec::new();
    for attrs in attrs {
        let deprecated = filter_by_name(attrs, "deprecated")
            .map(|attribute| (attribute.predicates, quote!(deprecated)));
        let lints = filter_by_name(attrs, "allow").chain(filter_by_name(attrs, "expect"));
        let lints = lints.filter_map(|attribute| {
            Some((attribute.predicates, attribute.meta.require_list().ok()?.tokens.clone()))
        });
        for (predicates, lints) in lints.chain(deprecated) {
            let allow = ConditionalAttribute { predicates, meta: parse_quote!(allow(#lints)) }
                .to_attribute();
            let text = allow.to_token_stream().to_string();
            if allowed.iter().all(|(known, _)| *known != text) {
                allowed.push((text, allow));
            }
        }
    }
    allowed.iter().map(|(_, allow)| allow.to_token_stream()).collect()
}

/// Splits attributes into outer and inner ones.
pub(crate) fn split(attrs: &[Attribute]) -> (Vec<&Attribute>, Vec<&Attribute>) {
    attrs.iter().partition(|attr| matches!(attr.style, AttrStyle::Outer))
}

pub(crate) fn is_doc(attribute: &Attribute) -> bool {
    attribute.path().is_ident("doc")
}

pub(crate) fn is_doc_hidden(attribute: &Attribute) -> bool {
    let is_hidden = |option: Ident| option == "hidden";
    is_doc(attribute) && attribute.parse_args().is_ok_and(is_hidden)
}

/// Removes each `api` attribute, and keeps other attributes in the same `cfg_attr`.
pub(crate) fn remove_api(
    attrs: &mut Vec<Attribute>,
    krate: Option<&Path>,
) -> Vec<ConditionalAttribute> {
    let mut removed = Vec::new();
    for attr in std::mem::take(attrs) {
        let flat = flatten(&attr.meta).into_iter();
        let (apis, others): (Vec<_>, Vec<_>) =
            flat.partition(|attribute| is_api(attribute.meta.path(), krate));
        if apis.is_empty() {
            attrs.push(attr);
        } else {
            attrs.extend(others.iter().map(ConditionalAttribute::to_attribute));
        }
        removed.extend(apis);
    }
    removed
}

/// Whether an attribute path is `api`, optionally qualified with the path to nebula, which
/// `crate = ".."` may override.
fn is_api(path: &Path, krate: Option<&Path>) -> bool {
    let names = |path: &Path| -> Vec<Ident> {
        path.segments.iter().map(|segment| segment.ident.clone()).collect()
    };
    match names(path).split_last() {
        Some((last, prefix)) if last == "api" => {
            prefix.last().is_none_or(|prefix| prefix == "nebula" || prefix == "prelude")
                || krate.is_some_and(|krate| names(krate) == prefix)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_is_known_behind_its_path_only() {
        let is = |attr: Attribute| is_api(attr.path(), None);
        assert!(is(syn::parse_quote!(#[api])));
        assert!(is(syn::parse_quote!(#[nebula::api(idempotent)])));
        assert!(is(syn::parse_quote!(#[nebula::prelude::api])));
        assert!(!is(syn::parse_quote!(#[rocket::api])));
        assert!(!is(syn::parse_quote!(#[cfg(api)])));
        let is = |attr: Attribute| is_api(attr.path(), Some(&syn::parse_quote!(::my::neb)));
        assert!(is(syn::parse_quote!(#[my::neb::api])));
        assert!(is(syn::parse_quote!(#[::my::neb::api(idempotent)])));
        assert!(is(syn::parse_quote!(#[my::neb::prelude::api])));
        assert!(is(syn::parse_quote!(#[api])));
        assert!(!is(syn::parse_quote!(#[neb::api])));
        assert!(!is(syn::parse_quote!(#[my::neb::api::other])));
    }
}
