//! `topology!`: generates a module with constants and a `sel!` for the nodes of a file.
//!
//! The file is read during expansion. The generated code references it with `include_bytes!`, so
//! that a change recompiles the crate. The code embeds the parsed nodes, one line each
//! ([`encode_nodes`]), rather than the file, so `topology()` cannot fail or differ from what was
//! checked.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use macula_selector::topology::{MAX_FILE, NodeTags, check, from_toml};
use macula_selector::{Selector, short_name};
use proc_macro2::{Ident, Span, TokenStream, TokenTree};
use quote::{format_ident, quote};
use syn::parse::{Parse, ParseStream};
use syn::{Attribute, Error, LitStr, Token, Visibility};

use crate::placement::selector;
use crate::recover::{CompileErrors, error_between, span_range};
use crate::syntax;

/// The maximum number of names in the doc of a constant.
const MAX_LISTED_NAMES: usize = 20;

/// `topology!(tokens)`.
pub(crate) fn expand(tokens: TokenStream) -> TokenStream {
    let (krate, rest) = match syntax::split_crate_path(tokens) {
        Ok(parts) => parts,
        Err(error) => return error.to_compile_error(),
    };
    let input = match require_absolute(&krate).and_then(|()| syn::parse2::<TopologyInput>(rest)) {
        Ok(input) => input,
        Err(error) => return error.to_compile_error(),
    };
    let mut errors = CompileErrors::default();
    let path = input.path.value();
    let loaded = load_nodes(&path).map_err(|error| errors.at(&input.path, error)).ok();
    let module = module(&krate, &input, loaded.as_ref(), &mut errors);
    let errors = errors.into_tokens();
    quote!(#module #errors)
}

/// `[path of nebula] "known nodes" tokens`: expands the generated `sel!`.
pub(crate) fn sel(tokens: TokenStream) -> TokenStream {
    let mut tokens = tokens.into_iter();
    let (Some(TokenTree::Group(krate)), Some(node_tags)) = (tokens.next(), tokens.next()) else {
        return TokenStream::new();
    };
    let node_tags = decode_nodes(&selector::string_literal(&node_tags).unwrap_or_default());
    super::sel::expression(&krate.stream(), parse_checked_selector(&node_tags, tokens.collect()))
}

/// Parses a selector. All its tags and nodes must be known, and at least one node must match.
/// Every unknown name is reported.
fn parse_checked_selector(node_tags: &NodeTags, tokens: TokenStream) -> syn::Result<Selector> {
    let (first, last) = span_range(&tokens);
    let parsed = selector::from_tokens(tokens)?;
    let mut errors = CompileErrors::default();
    for name in &parsed.names {
        if let Err(unknown) = check(node_tags, &name.clause) {
            errors.push(name.error(unknown));
        }
    }
    errors.into_result()?;
    check(node_tags, &parsed.selector).map_err(|no_match| error_between(first, last, no_match))?;
    Ok(parsed.selector)
}

/// Encodes the nodes as `name tag tag`, one line each. Names contain no white space.
fn encode_nodes(node_tags: &NodeTags) -> String {
    let line = |(name, tags): (&String, &BTreeSet<String>)| {
        tags.iter().fold(name.clone(), |line, tag| line + " " + tag) + "\n"
    };
    node_tags.iter().map(line).collect()
}

/// Decodes the output of [`encode_nodes`].
fn decode_nodes(text: &str) -> NodeTags {
    let node = |line: &str| {
        let mut words = line.split(' ').map(str::to_owned);
        Some((words.next()?, words.collect()))
    };
    text.lines().filter_map(node).collect()
}

/// `attributes visibility mod name = "path"`, or the path alone.
struct TopologyInput {
    attrs: Vec<Attribute>,
    vis: Visibility,
    name: Ident,
    path: LitStr,
}

impl Parse for TopologyInput {
    fn parse(input: ParseStream<'_>) -> syn::Result<Self> {
        const USAGE: &str = "expected `topology!(mod cluster = \"nebula.toml\")`, or only the path";
        let attrs = input.call(Attribute::parse_outer)?;
        let vis: Visibility = input.parse()?;
        let name = if input.peek(Token![mod]) {
            input.parse::<Token![mod]>()?;
            let name = input.parse()?;
            input.parse::<Token![=]>().map_err(|error| Error::new(error.span(), USAGE))?;
            name
        } else {
            format_ident!("topology")
        };
        let path = input.parse().map_err(|error: Error| Error::new(error.span(), USAGE))?;
        // Accept a trailing `;` inside the macro call, as well as after it.
        input.parse::<Option<Token![;]>>()?;
        if input.is_empty() { Ok(Self { attrs, vis, name, path }) } else { Err(input.error(USAGE)) }
    }
}

/// Checks that the path to the `nebula` crate is absolute, because it is used in a nested module.
fn require_absolute(krate: &TokenStream) -> syn::Result<()> {
    match krate.clone().into_iter().next() {
        Some(TokenTree::Ident(first)) if first != "crate" => Err(Error::new(
            first.span(),
            "expected an absolute path; start it with `crate::` or `::`",
        )),
        _ => Ok(()),
    }
}

fn load_nodes(path: &str) -> Result<NodeTags, String> {
    if path.starts_with(['/', '\\']) || Path::new(path).is_absolute() {
        return Err(format!(
            "invalid path `{path}`: an absolute path is specific to one machine; use a path \
             relative to the directory of `Cargo.toml`"
        ));
    }
    let Some(base) = std::env::var_os("CARGO_MANIFEST_DIR") else {
        return Err(
            "cannot resolve the path: `CARGO_MANIFEST_DIR` is not set; build with Cargo".to_owned()
        );
    };
    let read = || -> io::Result<String> {
        let mut text = String::new();
        // Read one byte past the limit to detect an oversized file.
        let file = File::open(Path::new(&base).join(path))?;
        file.take(MAX_FILE + 1).read_to_string(&mut text)?;
        Ok(text)
    };
    let text = read().map_err(|error| {
        let what = match error.kind() {
            io::ErrorKind::NotFound => format!("file `{path}` not found"),
            _ => format!("cannot read `{path}`: {error}"),
        };
        let package = std::env::var("CARGO_PKG_NAME").unwrap_or_else(|_| "this crate".into());
        format!("{what}; the path is relative to the directory of the `Cargo.toml` of `{package}`")
    })?;
    from_toml(&text).map_err(|error| format!("`{path}`, {error}"))
}

fn module(
    krate: &TokenStream,
    input: &TopologyInput,
    loaded: Option<&NodeTags>,
    errors: &mut CompileErrors,
) -> TokenStream {
    let TopologyInput { attrs, vis, name, path } = input;
    let no_nodes = NodeTags::default();
    let node_tags = loaded.unwrap_or(&no_nodes);
    let path_str = path.value();
    let path_suffix = format!("/{path_str}");
    let included = quote!(::core::concat!(::core::env!("CARGO_MANIFEST_DIR"), #path_suffix));
    // Recompiles the crate when the file changes; a missing file has already been reported.
    let tracked = loaded.map(|_| {
        quote!(
            const _: &[u8] = ::core::include_bytes!(#included);
        )
    });
    let module_doc = format!(" The nodes declared in `{path_str}`, loaded at compile time.");
    let encoded_nodes = encode_nodes(node_tags);

    let tags: BTreeSet<_> = node_tags.values().flatten().map(String::as_str).collect();
    let (tags, collisions) = constants(tags.into_iter());
    collisions
        .iter()
        .for_each(|collision| errors.at(path, format!("`{path_str}`: the tags {collision}")));
    let tags = tags.into_iter().map(|(constant, tag)| {
        let tagged_nodes = node_tags.iter().filter(|(_, tags)| tags.contains(tag));
        let doc = format!(
            " The tag `{tag}`, set on {}.",
            format_list(tagged_nodes.map(|(node, _)| node))
        );
        let constant = ident(&constant);
        quote! {
            #[doc = #doc]
            pub const #constant: #krate::nodes::Tag = #krate::nodes::Tag::new(#tag);
        }
    });

    let names = node_tags.keys().flat_map(|name| [name.as_str(), short_name(name)]);
    let (nodes, collisions) = constants(names);
    collisions
        .iter()
        .for_each(|collision| errors.at(path, format!("`{path_str}`: the nodes {collision}")));
    let nodes = nodes.into_iter().map(|(constant, name)| {
        let doc = node_doc(node_tags, name);
        let constant = ident(&constant);
        quote! {
            #[doc = #doc]
            pub const #constant: #krate::nodes::NodeName = #krate::nodes::NodeName::new(#name);
        }
    });

    quote! {
        #(#attrs)*
        #[doc = #module_doc]
        #[allow(clippy::all, clippy::nursery, clippy::pedantic, clippy::restriction)]
        #[allow(dead_code, nonstandard_style, unreachable_pub, unused_imports, unused_macros)]
        #vis mod #name {
            #[doc = " The tags, as constants for selectors."]
            pub mod tags { #(#tags)* }
            #[doc = " The nodes by full name and by short name, as constants for selectors."]
            pub mod nodes { #(#nodes)* }
            #[doc = " The nodes with their tags."]
            pub fn topology() -> #krate::Topology {
                #krate::__private::topology(#encoded_nodes)
            }
            #[doc = " Creates a selector whose tags and nodes must exist in this topology."]
            macro_rules! sel {
                ($($tokens:tt)*) => {
                    #krate::__private::sel_of! { [#krate] #encoded_nodes $($tokens)* }
                };
            }
            pub(crate) use sel;
            #tracked
        }
    }
}

fn node_doc(node_tags: &NodeTags, name: &str) -> String {
    let matching = node_tags.iter().filter(|(node, _)| *node == name || short_name(node) == name);
    let matching: Vec<_> = matching.collect();
    match matching.as_slice() {
        [(node, tags)] => match tags.len() {
            0 => format!(" The node `{node}`, which has no tags."),
            1 => format!(" The node `{node}`, with the tag {}.", format_list(tags.iter())),
            _ => format!(" The node `{node}`, with the tags {}.", format_list(tags.iter())),
        },
        several => format!(" The nodes {}.", format_list(several.iter().map(|(node, _)| *node))),
    }
}

fn format_list<'a>(words: impl Iterator<Item = &'a String>) -> String {
    let words: Vec<_> = words.map(|word| format!("`{word}`")).collect();
    match words.get(MAX_LISTED_NAMES..) {
        Some(more @ [_, ..]) => {
            format!("{} and {} more", words[..MAX_LISTED_NAMES].join(", "), more.len())
        }
        _ => words.join(", "),
    }
}

/// A constant for each name, sorted by constant.
///
/// Also returns an error message for each pair of names that map to the same constant.
pub(crate) fn constants<'a>(
    names: impl Iterator<Item = &'a str>,
) -> (BTreeMap<String, &'a str>, Vec<String>) {
    let mut constants = BTreeMap::new();
    let mut collisions = Vec::new();
    for name in names {
        let constant = constant_name(name);
        match constants.get(&constant) {
            Some(first) if *first != name => {
                collisions.push(format!(
                    "`{first}` and `{name}` both map to the constant `{constant}`; rename one of them"
                ));
            }
            _ => drop(constants.insert(constant, name)),
        }
    }
    (constants, collisions)
}

/// The constant for a name: in upper case, with `_` for invalid characters.
fn constant_name(name: &str) -> String {
    let is_ident_char = |c: char| {
        if c.is_ascii() {
            c.is_ascii_alphanumeric() || c == '_'
        } else {
            is_ident(&format!("a{c}"))
        }
    };
    let upper = name.to_uppercase();
    let mut constant: String =
        upper.chars().map(|c| if is_ident_char(c) { c } else { '_' }).collect();
    if !is_ident(&constant) {
        constant.insert(0, '_');
    }
    constant
}

fn is_ident(text: &str) -> bool {
    syn::parse_str::<Ident>(text).is_ok()
}

/// The constant as a token.
pub(crate) fn ident(constant: &str) -> Ident {
    Ident::new(constant, Span::call_site())
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod constants_tests {
    use super::*;

    #[test]
    fn every_name_becomes_an_identifier() {
        for (name, expected) in [
            ("db", "DB"),
            ("db-1", "DB_1"),
            ("db-1@h1.example", "DB_1_H1_EXAMPLE"),
            ("1db", "_1DB"),
            ("2", "_2"),
            ("*", "__"),
            ("-", "__"),
            ("ärger", "ÄRGER"),
            ("groß", "GROSS"),
            ("x²", "X_"),
            ("self", "SELF"),
            ("東京", "東京"),
        ] {
            assert_eq!(constant_name(name), expected, "{name}");
            assert_eq!(ident(&constant_name(name)), expected);
        }
    }

    #[test]
    fn colliding_names_are_both_reported() {
        let (constants, collisions) = constants(["web", "a-b", "a.b", "a-b"].into_iter());
        assert_eq!(constants.into_values().collect::<Vec<_>>(), ["a-b", "web"]);
        assert_eq!(
            collisions,
            ["`a-b` and `a.b` both map to the constant `A_B`; rename one of them"]
        );
    }
}
