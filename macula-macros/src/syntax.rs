//! Syntactic helpers: generated names, types rendered as strings, type inspection, and the path to
//! nebula.

use proc_macro2::{Delimiter, Ident, Span, TokenStream, TokenTree};
use quote::{ToTokens, format_ident, quote};
use syn::ext::IdentExt as _;
use syn::parse::Parser as _;
use syn::{
    Error, FnArg, GenericArgument, GenericParam, LitStr, PatType, Path, PathArguments, PathSegment,
    ReturnType, Signature, Type,
};

use crate::recover::generated_span;

/// The wire name: the `name` option, or else the item's name.
pub(crate) fn wire_name(option: Option<&LitStr>, item: &Ident) -> String {
    option.map_or_else(|| item.unraw().to_string(), LitStr::value)
}

/// `Users` → `UsersClient`.
pub(crate) fn client_ident(service: &Ident) -> Ident {
    Ident::new(&format!("{}Client", service.unraw()), generated_span(service.span()))
}

/// `Users` → `__users`, the hidden module that holds the marker types.
pub(crate) fn module_ident(service: &Ident) -> Ident {
    Ident::new(&format!("__{}", snake_case(service)), generated_span(service.span()))
}

/// `NotFound` → `not_found`.
pub(crate) fn snake_case(name: &Ident) -> String {
    let letters = name.unraw().to_string().chars().collect::<Vec<_>>();
    let mut snake_case = String::new();
    for (index, letter) in letters.iter().enumerate() {
        let before = index.checked_sub(1).and_then(|index| letters.get(index));
        let after = letters.get(index + 1);
        let starts_word = before.is_some_and(|c| c.is_lowercase() || c.is_numeric())
            || before.is_some_and(|c| c.is_uppercase()) && after.is_some_and(|c| c.is_lowercase());
        if letter.is_uppercase() && starts_word {
            snake_case.push('_');
        }
        snake_case.extend(letter.to_lowercase());
    }
    snake_case
}

/// `put_all` → `PutAll`, the marker of a method. Names that would collide (`a_b` and `a__b`) get a
/// `_` at the end.
pub(crate) fn marker_ident<'n>(
    method: &Ident,
    taken: impl Iterator<Item = &'n Ident> + Clone,
) -> Ident {
    let name = method.unraw().to_string();
    let stem = name.trim_start_matches('_');
    let mut camel = "_".repeat(name.len() - stem.len());
    let mut capitalize_next = true;
    for letter in stem.trim_end_matches('_').chars() {
        match letter {
            '_' => capitalize_next = true,
            letter if std::mem::take(&mut capitalize_next) => camel.extend(letter.to_uppercase()),
            letter => camel.push(letter),
        }
    }
    camel.push_str(&"_".repeat(stem.len() - stem.trim_end_matches('_').len()));
    if camel == "Self" || camel == "_" {
        camel.push('_');
    }
    let mut marker = Ident::new(&camel, generated_span(method.span()));
    while taken.clone().any(|other| *other == marker) {
        marker = format_ident!("{marker}_", span = marker.span());
    }
    marker
}

/// The formatted text of a type: `Result<(), PutError>`.
pub(crate) fn type_to_string(ty: &Type) -> String {
    render(ty, " ")
}

/// The normalised text of a signature. It has no white space, so
/// that formatting has no effect.
pub(crate) fn signature<'t>(args: impl Iterator<Item = &'t Type>, reply: &Type) -> String {
    let args = args.map(|ty| render(ty, "")).collect::<Vec<_>>();
    format!("({})->{}", args.join(","), render(reply, ""))
}

fn render(ty: &Type, space: &str) -> String {
    let mut out = String::new();
    write(ty.to_token_stream(), space, &mut out);
    out
}

fn write(tokens: TokenStream, space: &str, out: &mut String) {
    let mut tokens = tokens.into_iter().peekable();
    while let Some(token) = tokens.next() {
        match token {
            TokenTree::Group(group) => {
                let (open, close) = match group.delimiter() {
                    Delimiter::Parenthesis => ("(", ")"),
                    Delimiter::Brace => ("{", "}"),
                    Delimiter::Bracket => ("[", "]"),
                    Delimiter::None => ("", ""),
                };
                out.push_str(open);
                write(group.stream(), space, out);
                out.push_str(close);
            }
            TokenTree::Punct(punct) => {
                let next = tokens.peek();
                let closes = matches!(next, Some(TokenTree::Punct(next)) if next.as_char() == '>');
                let ends_type = next.is_none_or(|next| {
                    matches!(next, TokenTree::Punct(next) if matches!(next.as_char(), ',' | '>'))
                });
                match punct.as_char() {
                    // Both names of the never type give the same signature.
                    '!' if ends_type => out.push_str("Infallible"),
                    // `Vec<u8,>` is `Vec<u8>`.
                    ',' if closes => {}
                    c @ (',' | ';') => {
                        out.push(c);
                        out.push_str(if next.is_some() { space } else { "" });
                    }
                    // `impl Stream<Item = u8>`
                    '=' => out.extend([space, "=", space]),
                    c => out.push(c),
                }
            }
            word => {
                let word = word.to_string();
                let is_word = |c: char| c.is_alphanumeric() || c == '_';
                if out.ends_with(is_word) && word.starts_with(is_word) {
                    out.push(' ');
                }
                out.push_str(&word);
            }
        }
    }
}

/// The kind of a generic parameter, for messages.
pub(crate) fn generic_kind(param: &GenericParam) -> &'static str {
    match param {
        GenericParam::Lifetime(_) => "lifetime",
        GenericParam::Type(_) => "type",
        GenericParam::Const(_) => "const",
    }
}

/// The parameters after `self`.
pub(crate) fn parameters(sig: &Signature) -> impl Iterator<Item = &PatType> {
    sig.inputs.iter().filter_map(|input| match input {
        FnArg::Typed(typed) => Some(typed),
        FnArg::Receiver(_) => None,
    })
}

/// The type of the reply, `()` if there is none.
pub(crate) fn reply_type(output: &ReturnType, span: Span) -> Type {
    match output {
        ReturnType::Type(_, ty) => (**ty).clone(),
        ReturnType::Default => {
            let mut unit: syn::TypeTuple = syn::parse_quote!(());
            unit.paren_token = syn::token::Paren(span);
            Type::Tuple(unit)
        }
    }
}

/// A type without the invisible groups of `macro_rules` and without parentheses.
pub(crate) fn ungrouped(ty: &Type) -> &Type {
    match ty {
        Type::Group(group) => ungrouped(&group.elem),
        Type::Paren(paren) => ungrouped(&paren.elem),
        ty => ty,
    }
}

/// The last segment of a path type, such as `Result` of `std::result::Result<T, E>`.
pub(crate) fn last_segment(ty: &Type) -> Option<&PathSegment> {
    match ungrouped(ty) {
        Type::Path(path) => path.path.segments.last(),
        _ => None,
    }
}

/// Whether a type is `&Context`.
pub(crate) fn is_context(ty: &Type) -> bool {
    match ungrouped(ty) {
        Type::Reference(reference) => {
            last_segment(&reference.elem).is_some_and(|last| last.ident == "Context")
        }
        _ => false,
    }
}

/// Whether a type is a primitive that is always serializable, including `()`.
pub(crate) fn is_primitive(ty: &Type) -> bool {
    const NAMES: [&str; 17] = [
        "bool", "char", "u8", "u16", "u32", "u64", "u128", "usize", "i8", "i16", "i32", "i64",
        "i128", "isize", "f32", "f64", "String",
    ];
    match ungrouped(ty) {
        Type::Tuple(tuple) => tuple.elems.is_empty(),
        Type::Path(path) => NAMES.iter().any(|name| path.path.is_ident(name)),
        _ => false,
    }
}

/// `T` and `E` of `Result<T, E>`.
pub(crate) fn type_arguments(segment: &PathSegment) -> Vec<&Type> {
    let PathArguments::AngleBracketed(arguments) = &segment.arguments else { return Vec::new() };
    let types = arguments.args.iter().filter_map(|argument| match argument {
        GenericArgument::Type(ty) => Some(ty),
        _ => None,
    });
    types.collect()
}

/// Splits the input into the path to the `nebula` crate and the remaining tokens.
///
/// # Errors
///
/// If `crate =` is not followed by a path and `;`.
pub(crate) fn split_crate_path(tokens: TokenStream) -> syn::Result<(TokenStream, TokenStream)> {
    let mut lookahead = tokens.clone().into_iter();
    let has_crate_path = matches!(lookahead.next(), Some(TokenTree::Ident(word)) if word == "crate")
        && matches!(lookahead.next(), Some(TokenTree::Punct(punct)) if punct.as_char() == '=');
    if !has_crate_path {
        return Ok((quote!(::nebula), tokens));
    }
    let is_semicolon =
        |token: &TokenTree| matches!(token, TokenTree::Punct(punct) if punct.as_char() == ';');
    let mut path = Vec::new();
    loop {
        match lookahead.next() {
            Some(token) if is_semicolon(&token) => break,
            Some(token) => path.push(token),
            None => {
                let last = path.last().map_or_else(Span::call_site, TokenTree::span);
                return Err(Error::new(
                    last,
                    "expected `;` after the path, as in `crate = my::nebula; ..`",
                ));
            }
        }
    }
    let path = Path::parse_mod_style.parse2(path.into_iter().collect())?;
    Ok((path.to_token_stream(), lookahead.collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ident(name: &str) -> Ident {
        syn::parse_str::<Ident>(name)
            .unwrap_or_else(|_| Ident::new_raw(name, proc_macro2::Span::call_site()))
    }

    #[test]
    fn modules_are_snake_case() {
        for (service, name) in [
            ("Users", "__users"),
            ("UserStore", "__user_store"),
            ("HTTPServer", "__http_server"),
            ("V2Users", "__v2_users"),
            ("users", "__users"),
            ("r#type", "__type"),
        ] {
            assert_eq!(module_ident(&ident(service)), name, "{service}");
        }
        assert_eq!(client_ident(&ident("r#type")), "typeClient");
    }

    #[test]
    fn markers_are_camel_case_and_never_collide() {
        let names = [
            "find", "put_all", "r#type", "_find", "self_", "v1_2", "__", "a_b", "a__b", "aB",
            "find_",
        ];
        let mut taken = Vec::new();
        for name in names {
            let marker = marker_ident(&ident(name), taken.iter());
            taken.push(marker);
        }
        let texts = taken.iter().map(Ident::to_string).collect::<Vec<_>>();
        assert_eq!(
            texts,
            ["Find", "PutAll", "Type", "_Find", "Self_", "V12", "__", "AB", "AB_", "AB__", "Find_"]
        );
    }

    #[test]
    fn types_are_rendered_canonically() {
        let ty = |text: &str| syn::parse_str::<Type>(text).unwrap();
        let reply = ty("Result< Vec<u8 ,> , crate :: E>");
        let args = [ty("[u8 ;32]"), ty("(u8,)"), ty("<T as Tr>::X")];
        assert_eq!(type_to_string(&reply), "Result<Vec<u8>, crate::E>");
        assert_eq!(
            signature(args.iter(), &reply),
            "([u8;32],(u8,),<T as Tr>::X)->Result<Vec<u8>,crate::E>"
        );
        assert_eq!(signature([].iter(), &ty("()")), "()->()");
        assert_eq!(type_to_string(&ty("Result<id!(), !>")), "Result<id!(), Infallible>");
        assert_eq!(type_to_string(&ty("impl Stream<Item=u8>")), "impl Stream<Item = u8>");
        assert_eq!(signature([].iter(), &ty("impl Stream<Item = u8>")), "()->impl Stream<Item=u8>");
    }

    fn parts(source: &str) -> Result<(String, String), String> {
        let split = split_crate_path(source.parse().unwrap()).map_err(|error| error.to_string())?;
        Ok((split.0.to_string(), split.1.to_string()))
    }

    #[test]
    fn crate_path_is_split_off() {
        let is = |path: &str, rest: &str| Ok((path.to_owned(), rest.to_owned()));
        assert_eq!(parts("& db"), is(":: nebula", "& db"));
        assert_eq!(parts(""), is(":: nebula", ""));
        assert_eq!(parts("crate = my::nebula; & db"), is("my :: nebula", "& db"));
        assert_eq!(parts("crate = crate::n; pub mod a"), is("crate :: n", "pub mod a"));
        assert_eq!(parts("crate"), is(":: nebula", "crate"));
    }

    #[test]
    fn crate_path_requires_a_semicolon() {
        assert!(
            parts("crate = my::nebula & db").unwrap_err().contains("expected `;` after the path")
        );
        assert!(parts("crate = ; & db").is_err());
        assert!(parts("crate = \"my::nebula\"; & db").is_err());
    }
}
