//! `roles!`: the roles of a program, and which of them this build contains.

use std::collections::BTreeSet;

use macula_selector::is_bare;
use proc_macro2::{Span, TokenStream, TokenTree};
use quote::quote;
use syn::LitStr;

use crate::placement::cargo_features::CargoFeatures;
use crate::placement::selector;
use crate::placement::selector::SourceText;
use crate::recover::{CompileErrors, error_between};
use crate::syntax;

/// `roles![tokens]`.
pub(crate) fn expand(tokens: TokenStream) -> TokenStream {
    expand_for(tokens, &CargoFeatures::from_current_crate())
}

fn expand_for(tokens: TokenStream, features: &CargoFeatures) -> TokenStream {
    let mut errors = CompileErrors::default();
    let (krate, tokens) = match syntax::split_crate_path(tokens) {
        Ok(parts) => parts,
        Err(error) => {
            let error = error.to_compile_error();
            return quote!({ #error });
        }
    };
    let names = parse_role_names(tokens, features, &mut errors);
    if names.is_empty() && errors.count() == 0 {
        errors.at_span(Span::call_site(), "expected at least one role, such as `roles![db, web]`");
    }
    let roles = names.iter().map(|name| quote!((#name, ::core::cfg!(feature = #name))));
    let roles = quote!(#krate::nodes::Roles::new(&[#(#roles),*]));
    match errors.count() {
        0 => roles,
        _ => {
            let errors = errors.into_tokens();
            quote!({ #errors #roles })
        }
    }
}

fn parse_role_names(
    tokens: TokenStream,
    features: &CargoFeatures,
    errors: &mut CompileErrors,
) -> Vec<LitStr> {
    let tokens = selector::flatten_groups(tokens);
    let is_comma = |token: &TokenTree| matches!(token, TokenTree::Punct(p) if p.as_char() == ',');
    let mut roles = Vec::new();
    let mut seen = BTreeSet::new();
    let mut entries = tokens.split(is_comma).peekable();
    while let Some(entry) = entries.next() {
        let (Some(first), Some(last)) = (entry.first(), entry.last()) else {
            if entries.peek().is_some() {
                errors.at_span(Span::call_site(), "expected a role between two commas");
            }
            continue;
        };
        let text = match entry {
            [one] => selector::string_literal(one),
            _ => None,
        };
        let unquoted =
            || Some(SourceText::new(entry).ok()?.text).filter(|text| text.chars().all(is_bare));
        let text = text.or_else(unquoted).unwrap_or_default();
        let error = match text.as_str() {
            "" => Some(
                "expected comma-separated role names, such as `roles![db, \"web-1\"]`".to_owned(),
            ),
            text if !seen.insert(text.to_owned()) => Some(format!("duplicate role `{text}`")),
            text => features.role_error(text),
        };
        match error {
            Some(error) => errors.push(error_between(first.span(), last.span(), error)),
            None => roles.push(LitStr::new(&text, last.span())),
        }
    }
    roles
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expanded(source: &str) -> String {
        expand_for(source.parse().unwrap(), &CargoFeatures::named(["db", "web-1", "default"]))
            .to_string()
    }

    #[test]
    fn each_role_is_a_feature() {
        let expected = ":: nebula :: nodes :: Roles :: new (& [(\"db\" , :: core :: cfg ! (feature = \
                        \"db\")) , (\"web-1\" , :: core :: cfg ! (feature = \"web-1\"))])";
        assert_eq!(expanded("db, web-1"), expected);
        assert_eq!(expanded("db, \"web-1\","), expected);
        assert!(expanded("crate = my::n; db").starts_with("my :: n :: nodes :: Roles"));
    }

    #[test]
    fn errors_name_the_role() {
        for (source, says) in [
            ("", "expected at least one role"),
            ("db, , web-1", "expected a role between two commas"),
            ("db, db", "duplicate role `db`"),
            ("(db)", "expected comma-separated role names"),
            ("&db", "expected comma-separated role names"),
            ("default, db", "invalid role `default`"),
            ("dbb", "unknown feature `dbb`, did you mean `db`?"),
        ] {
            let text = expanded(source);
            assert!(text.contains(says), "{source}: {text}");
        }
    }
}
