//! `on_nodes!`: includes or excludes code, depending on the roles of the build.
//!
//! ```text
//! input = [ "if" ] selector "{" .. "}" { "else" "if" selector "{" .. "}" } [ "else" "{" .. "}" ]
//! ```
//!
//! A macro does not know its syntactic position, and `{ f(); }` could be either a body or items, so
//! the leading keyword decides. With `if`, the braces contain a body, and the expansion is an
//! expression or a statement, like `if`; otherwise they contain items. The expansion only adds
//! `#[cfg(..)]` to the user's code, so rustc and editors treat excluded code as absent.

use proc_macro2::{Delimiter, Group, Span, TokenStream, TokenTree};
use quote::{ToTokens as _, quote, quote_spanned};
use syn::parse::{Parse, ParseStream, Parser as _};
use syn::{Error, Item};

use crate::placement::cargo_features::CargoFeatures;
use crate::placement::selector;
use crate::placement::selector::SpannedSelector;
use crate::recover::CompileErrors;

const USAGE: &str = "write `on_nodes!(&db { .. } else { .. })` around items, and \
                    `on_nodes!(if &db { .. } else { .. })` in a function body";

/// `on_nodes!(tokens)`.
pub(crate) fn expand(tokens: TokenStream) -> TokenStream {
    expand_for(tokens, &CargoFeatures::from_current_crate())
}

fn expand_for(tokens: TokenStream, features: &CargoFeatures) -> TokenStream {
    let mut errors = CompileErrors::default();
    let mut branches = RoleBranches::default();
    if let Err(error) = branches.read(&mut selector::flatten_groups(tokens).into_iter().peekable())
    {
        errors.push(error);
    }
    let roles = branches.arms.iter().flat_map(|arm| &arm.selector);
    for role in roles.flat_map(|selector| &selector.names) {
        if macula_selector::has_labels(&role.clause) {
            errors.push(
                role.error("a label changes at run time, so it cannot select code; use a tag"),
            );
        } else if let Some(message) = role_error(role.text(), features) {
            errors.push(role.error(message));
        }
    }
    if branches.is_in_function {
        branches.expand_body(errors)
    } else {
        branches.expand_items(errors)
    }
}

fn role_error(role: &str, features: &CargoFeatures) -> Option<String> {
    match role.split_once('@') {
        Some((short, _)) => Some(format!(
            "a role cannot be a full node name, because a build is not specific to one \
             machine; write `@{short}`, which refers to the feature of that name"
        )),
        None => features.role_error(role),
    }
}

/// The branches of `on_nodes!`.
#[derive(Default)]
struct RoleBranches {
    /// Whether the macro is used in a function body.
    is_in_function: bool,
    /// In source order: a build contains the first branch that matches.
    arms: Vec<RoleBranch>,
}

/// The code for the builds that a selector matches.
struct RoleBranch {
    /// `None` for the `else` branch.
    selector: Option<SpannedSelector>,
    braces: Group,
}

impl RoleBranches {
    /// Reads the branches up to the first error.
    fn read(
        &mut self,
        tokens: &mut std::iter::Peekable<impl Iterator<Item = TokenTree>>,
    ) -> syn::Result<()> {
        let is_keyword = |word: &'static str| {
            move |token: &TokenTree| match token {
                TokenTree::Ident(ident) => ident == word,
                _ => false,
            }
        };
        self.is_in_function = tokens.next_if(is_keyword("if")).is_some();
        loop {
            self.arms.push(parse_branch(tokens)?);
            let Some(word) = tokens.next() else { return Ok(()) };
            if !is_keyword("else")(&word) {
                return Err(Error::new(
                    word.span(),
                    format!("expected `else` or end of input; {USAGE}"),
                ));
            }
            if tokens.next_if(is_keyword("if")).is_some() {
                continue;
            }
            let braces = match tokens.next() {
                Some(TokenTree::Group(group)) if group.delimiter() == Delimiter::Brace => group,
                other => {
                    let span = other.map_or(word.span(), |token| token.span());
                    return Err(Error::new(span, "expected `{ .. }` or `if` after `else`"));
                }
            };
            self.arms.push(RoleBranch { selector: None, braces });
            return match tokens.next() {
                None => Ok(()),
                Some(stray) => {
                    Err(Error::new(stray.span(), "unexpected token after the `else` block"))
                }
            };
        }
    }

    /// Returns the `cfg` predicate of each branch.
    fn predicates(&self) -> Vec<TokenStream> {
        let mut earlier = Vec::new();
        let mut predicates = Vec::new();
        for arm in &self.arms {
            let mut conditions: Vec<_> =
                earlier.iter().map(|earlier| quote!(not(#earlier))).collect();
            if let Some(selector) = &arm.selector {
                let predicate = selector.predicate();
                conditions.push(predicate.clone());
                earlier.push(predicate);
            }
            predicates.push(match conditions.as_slice() {
                [one] => one.clone(),
                _ => quote!(all(#(#conditions),*)),
            });
        }
        predicates
    }

    fn expand_body(self, errors: CompileErrors) -> TokenStream {
        if errors.count() > 0 {
            let errors = errors.into_tokens();
            let first =
                self.arms.first().map(|RoleBranch { braces, .. }| quote!(#[cfg(all())] #braces));
            return quote!({ #errors #first });
        }
        let has_else = self.arms.last().is_some_and(|last| last.selector.is_none());
        let predicates = self.predicates();
        let arms =
            self.arms.iter().zip(predicates).map(|(RoleBranch { braces, .. }, predicate)| {
                if has_else {
                    quote!(#[cfg(#predicate)] #braces)
                } else {
                    // Like `if` without `else`: the value must be `()`.
                    let unit = quote_spanned!(braces.span()=> ());
                    quote!(#[cfg(#predicate)] #[allow(clippy::let_unit_value)] let #unit = #braces;)
                }
            });
        quote!({ #(#arms)* })
    }

    fn expand_items(self, mut errors: CompileErrors) -> TokenStream {
        let mut arms = Vec::new();
        for RoleBranch { braces, .. } in &self.arms {
            match parse_items.parse2(braces.to_token_stream()) {
                Ok(items) => arms.push(items),
                Err(error) => {
                    arms.push(Vec::new());
                    let message = format!("expected an item ({error}); {USAGE}");
                    errors.at_span(error.span(), message);
                }
            }
        }
        if errors.count() > 0 {
            // Missing or duplicate items would cause additional errors.
            let first = arms.into_iter().next().into_iter().flatten();
            let errors = errors.into_tokens();
            return quote!(#(#first)* #errors);
        }
        let gated = arms.into_iter().zip(self.predicates()).flat_map(|(items, predicate)| {
            items.into_iter().map(move |item| quote!(#[cfg(#predicate)] #item))
        });
        gated.collect()
    }
}

fn parse_branch(
    tokens: &mut std::iter::Peekable<impl Iterator<Item = TokenTree>>,
) -> syn::Result<RoleBranch> {
    let mut selector_tokens = Vec::new();
    for token in tokens.by_ref() {
        match token {
            TokenTree::Group(braces) if braces.delimiter() == Delimiter::Brace => {
                if selector_tokens.is_empty() {
                    let message = format!("expected a selector before `{{`; {USAGE}");
                    return Err(Error::new(braces.span_open(), message));
                }
                let selector = Some(selector::from_tokens(selector_tokens.into_iter().collect())?);
                return Ok(RoleBranch { selector, braces });
            }
            other => selector_tokens.push(other),
        }
    }
    let last = selector_tokens.last().map_or_else(Span::call_site, TokenTree::span);
    Err(Error::new(last, format!("expected `{{ .. }}` after the selector; {USAGE}")))
}

/// Parses a braced list of items, as found in a module or an `impl` block.
fn parse_items(input: ParseStream<'_>) -> syn::Result<Vec<TokenStream>> {
    let braced;
    syn::braced!(braced in input);
    let input = &braced;
    let mut items = Vec::new();
    while !input.is_empty() {
        items.push(Item::parse(input)?.to_token_stream());
    }
    Ok(items)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expanded(source: &str) -> String {
        let features = CargoFeatures::named(["db", "web", "web-1", "eu", "default"]);
        let tokens = expand_for(source.parse().unwrap(), &features).to_string();
        // Round-trip through the lexer to normalize white space for the comparison.
        tokens.parse::<TokenStream>().unwrap().to_string()
    }

    fn same(source: &str, expected: &str) {
        assert_eq!(expanded(source), expected.parse::<TokenStream>().unwrap().to_string());
    }

    #[test]
    fn items_are_marked_one_by_one() {
        same(
            "&db { /** Doc. */ pub struct A; impl A {} } else { mod other { use x::Y; } }",
            "#[cfg(feature = \"db\")] /** Doc. */ pub struct A;
             #[cfg(feature = \"db\")] impl A {}
             #[cfg(not(feature = \"db\"))] mod other { use x::Y; }",
        );
        same("&db {}", "");
        same("*{ fn f(&self); }", "#[cfg(all())] fn f(&self);");
    }

    #[test]
    fn bodies_become_a_block() {
        same(
            "if &db !@web-1 { a()? } else { b }",
            "{ #[cfg(all(feature = \"db\", not(feature = \"web-1\")))] { a()? }
               #[cfg(not(all(feature = \"db\", not(feature = \"web-1\"))))] { b } }",
        );
        same(
            "if &db { a() }",
            "{ #[cfg(feature = \"db\")] #[allow(clippy::let_unit_value)] let () = { a() }; }",
        );
    }

    #[test]
    fn first_matching_branch_wins() {
        same(
            "&db { fn a(); } else if &web { fn b(); } else { fn c(); }",
            "#[cfg(feature = \"db\")] fn a();
             #[cfg(all(not(feature = \"db\"), feature = \"web\"))] fn b();
             #[cfg(all(not(feature = \"db\"), not(feature = \"web\")))] fn c();",
        );
    }

    #[test]
    fn errors_suggest_what_to_write() {
        for (source, says) in [
            ("", "expected `{ .. }` after the selector"),
            ("&db", "expected `{ .. }` after the selector"),
            ("{ fn f() {} }", "expected a selector before `{`"),
            ("if { 1 } else { 2 }", "expected a selector before `{`"),
            ("db { fn f() {} }", "unexpected bare word; write `&db` for a tag or `@db` for a node"),
            ("&db { fn f() {} } otherwise {}", "expected `else` or end of input"),
            ("&db { fn f() {} } else fn g() {}", "expected `{ .. }` or `if` after `else`"),
            ("&db { fn f() {} } else", "expected `{ .. }` or `if` after `else`"),
            ("&db {} else {} else {}", "unexpected token after the `else` block"),
            ("&db { f(1) + 2 }", "expected an item"),
            ("&default {}", "invalid role `default`"),
            ("if !@default { 1 }", "invalid role `default`"),
            ("&dbb {}", "unknown feature `dbb`, did you mean `db`?"),
            ("!@web-2 {}", "did you mean `web-1`?"),
            ("@\"db@h1\" {}", "write `@db`"),
            ("&\"a b\" {}", "invalid role `a b`"),
        ] {
            let text = expanded(source);
            assert!(text.contains(says), "{source}: {text}");
        }
    }

    #[test]
    fn invalid_invocation_keeps_its_code() {
        assert!(expanded("&dbb { fn f() {} }").contains("fn f () { }"));
        assert!(expanded("if &dbb { f() } else { 1 }").contains("{ f () }"));
        assert_eq!(expanded("&dbb { fn f() {} } else { fn f() {} }").matches("fn f").count(), 1);
    }
}
