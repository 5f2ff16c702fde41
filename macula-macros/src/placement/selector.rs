//! Parses a selector from tokens: `sel!(&db !@backup)`.
//!
//! The tokens are rendered as a string, in which adjacent tokens form one name, and passed to the
//! parser of `macula_selector`. The parser's byte offsets are mapped back to token spans.

use macula_selector::{Selector, SelectorExpr, expression, parse, parse_with_names, quoted};
use proc_macro2::{Delimiter, Group, Span, TokenStream, TokenTree};
use quote::quote;
use syn::ext::IdentExt as _;
use syn::{Error, Lit, LitStr};

use crate::recover::error_between;

/// A valid selector, with the source spans of its names.
#[derive(Debug)]
pub(crate) struct SpannedSelector {
    pub(crate) selector: Selector,
    /// The names, in source order.
    pub(crate) names: Vec<SpannedName>,
}

/// One tag, node or label clause in the source.
#[derive(Debug)]
pub(crate) struct SpannedName {
    pub(crate) clause: Selector,
    sigil_span: Span,
    end_span: Span,
}

/// Parses the selector in `tokens`.
pub(crate) fn from_tokens(tokens: TokenStream) -> syn::Result<SpannedSelector> {
    let source = SourceText::new(&flatten_groups(tokens))?;
    let mut names = Vec::new();
    let parsed = parse_with_names(&source.text, &mut |clause, bytes| {
        let sigil_span = source.span_at(bytes.start);
        let end_span = source.span_at(bytes.end - 1);
        names.push(SpannedName { clause: clause.clone(), sigil_span, end_span });
    });
    let selector = parsed.map_err(|error| Error::new(source.span_at(error.offset()), error))?;
    // At runtime the printed form is parsed, which has more spaces and may exceed the length limit.
    parse(&selector.to_string()).map_err(|error| Error::new(Span::call_site(), error))?;
    Ok(SpannedSelector { selector, names })
}

impl SpannedSelector {
    /// The predicate for `#[cfg(..)]`, in which each tag or node maps to the Cargo feature of the
    /// same name.
    pub(crate) fn predicate(&self) -> TokenStream {
        self.predicate_for(&self.selector)
    }

    fn predicate_for(&self, clause: &Selector) -> TokenStream {
        let (operator, operands) = match expression(clause) {
            SelectorExpr::Tag(name) | SelectorExpr::Node(name) => {
                let spanned = self.names.iter().find(|spanned| spanned.clause == *clause);
                let feature =
                    LitStr::new(name, spanned.map_or_else(Span::call_site, |token| token.end_span));
                return quote!(feature = #feature);
            }
            // `on_nodes!` reports a label as an error.
            SelectorExpr::Any | SelectorExpr::Label(..) => (quote!(all), &[][..]),
            SelectorExpr::Not(inner) => (quote!(not), std::slice::from_ref(inner)),
            SelectorExpr::All(clauses) => (quote!(all), &clauses[..]),
            SelectorExpr::Either(alternatives) => (quote!(any), &alternatives[..]),
        };
        let operands = operands.iter().map(|operand| self.predicate_for(operand));
        quote!(#operator(#(#operands),*))
    }
}

impl SpannedName {
    /// The name without its sigil.
    pub(crate) fn text(&self) -> &str {
        match expression(&self.clause) {
            SelectorExpr::Tag(name) | SelectorExpr::Node(name) => name,
            _ => "",
        }
    }

    /// Creates an error that spans the whole name.
    pub(crate) fn error(&self, message: impl std::fmt::Display) -> Error {
        error_between(self.sigil_span, self.end_span, message)
    }
}

/// Tokens rendered as a string, with a space between tokens that are not adjacent.
#[derive(Default)]
pub(crate) struct SourceText {
    pub(crate) text: String,
    /// The offset at which each token begins, in ascending order.
    spans: Vec<(usize, Span)>,
}

impl SourceText {
    /// Fails for `[ ]` and `{ }`.
    pub(crate) fn new(tokens: &[TokenTree]) -> syn::Result<Self> {
        let mut source = Self::default();
        source.write(tokens)?;
        Ok(source)
    }

    fn write(&mut self, tokens: &[TokenTree]) -> syn::Result<()> {
        for (index, token) in tokens.iter().enumerate() {
            if index > 0 && !are_adjacent(&tokens[index - 1], token) {
                self.text.push(' ');
            }
            match token {
                TokenTree::Group(group) if group.delimiter() == Delimiter::Parenthesis => {
                    self.push("(", group.span_open());
                    self.write(&flatten_groups(group.stream()))?;
                    self.push(")", group.span_close());
                }
                TokenTree::Group(group) => {
                    return Err(Error::new(
                        group.span(),
                        "unexpected delimiter; group clauses with `( )`",
                    ));
                }
                TokenTree::Ident(ident) => self.push(&ident.unraw().to_string(), ident.span()),
                other => {
                    let text = string_literal(other)
                        .map_or_else(|| other.to_string(), |text| quoted(&text));
                    self.push(&text, other.span());
                }
            }
        }
        Ok(())
    }

    fn push(&mut self, text: &str, span: Span) {
        self.spans.push((self.text.len(), span));
        self.text.push_str(text);
    }

    /// The span of the token at an offset, or of the last token if the offset is at the end of the
    /// input.
    fn span_at(&self, offset: usize) -> Span {
        let token = self.spans.iter().rfind(|(start, _)| *start <= offset);
        token.map_or_else(Span::call_site, |(_, span)| *span)
    }
}

/// The value of a string literal.
pub(crate) fn string_literal(token: &TokenTree) -> Option<String> {
    let TokenTree::Literal(literal) = token else { return None };
    match Lit::new(literal.clone()) {
        Lit::Str(text) => Some(text.value()),
        _ => None,
    }
}

/// The tokens without the invisible groups that `macro_rules` puts around its fragments.
pub(crate) fn flatten_groups(tokens: TokenStream) -> Vec<TokenTree> {
    let mut out = Vec::new();
    for token in tokens {
        match token {
            TokenTree::Group(group) if group.delimiter() == Delimiter::None => {
                out.extend(flatten_groups(Group::stream(&group)));
            }
            token => out.push(token),
        }
    }
    out
}

/// Whether two tokens are adjacent in the source.
///
/// Positions are only compared within a line, because tokens on different lines may come from a
/// macro. Two words are never adjacent, or they would have been lexed as a single token.
fn are_adjacent(left: &TokenTree, right: &TokenTree) -> bool {
    let is_word = |token: &TokenTree| matches!(token, TokenTree::Ident(_) | TokenTree::Literal(_));
    if is_word(left) && is_word(right) {
        return false;
    }
    if !proc_macro::is_available() {
        return true;
    }
    let start_span = |token: &TokenTree| match token {
        TokenTree::Group(group) => group.span_open().unwrap(),
        token => token.span().unwrap(),
    };
    let left = start_span(left);
    let right = start_span(right);
    let end = left.end();
    let start = right.start();
    let has_gap = end.line() == start.line() && end.column() < start.column();
    !has_gap || left.file() != right.file()
}

#[cfg(test)]
mod tests;
