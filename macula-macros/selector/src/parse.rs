//! Parses the short form of a selector: `&db !@backup`.
//!
//! ```text
//! selector = all { "|" all }
//! all      = clause { clause }                      side by side means and
//! clause   = [ "!" ] ( "&" name | "@" name | label | "(" selector ")" | "*" )
//! label    = name ( "=" | "!=" ) ( name | "*" )      here, a name with = or * needs quotes
//! name     = a run of anything but white space, quotes and & | ! @ ( ) , ;
//!          | '"' anything, with \" and \\ for the two '"'
//! ```
//!
//! A full node name contains an `@`, so it must be quoted: `@"db-1@host"`. `*` matches every node.
//!
//! Limits: 4 KiB of input and 32 levels of parentheses. Any input yields a selector or an error.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use unicode_width::UnicodeWidthChar as _;

use crate::selector::labels::is_bare_in_key;
use crate::selector::{Selector, SelectorExpr, is_bare, node, tag};

/// The maximum length of a selector, in bytes.
const MAX_BYTES: usize = 4096;

/// The maximum depth of nested parentheses.
const MAX_DEPTH: usize = 32;

/// Parses the short form of a selector, such as `&db !@backup` or `(&eu | &us) !@"db-1@host"`.
///
/// The clauses are `&tag`, `@node`, and `key=value` or `key=*` for a label. `!` negates a clause, and
/// so does `key!=value`. Adjacent clauses must all match. `|`
/// means "or" and has lower precedence. Parentheses group, and `*` matches every node. Names that
/// contain white space, quotes or any of `&|!@(),;` are written in double quotes.
///
/// # Errors
///
/// Returns the first syntax error. Empty input is an error, so that a selector left empty by
/// mistake does not match every node. Input over 4 KiB and more than 32 levels of parentheses are
/// also errors.
pub fn parse(text: &str) -> Result<Selector, SelectorParseError> {
    parse_with_names(text, &mut |_, _| {})
}

/// Like [`parse`], but also passes each tag, node and label clause, with its byte range, to `on_name`.
///
/// # Errors
///
/// See [`parse`].
pub fn parse_with_names(
    text: &str,
    on_name: &mut dyn FnMut(&Selector, Range<usize>),
) -> Result<Selector, SelectorParseError> {
    let mut parser = SelectorParser { text, offset: 0, depth: 0, on_name };
    parser.selector_to_end().map_err(|(offset, fault)| SelectorParseError {
        text: text.chars().take(MAX_BYTES).collect(),
        offset,
        fault,
    })
}

impl FromStr for Selector {
    type Err = SelectorParseError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse(text)
    }
}

/// A syntax error in a selector, with its position.
///
/// `Display` is one sentence. `{:#}` adds the input with a caret under the position.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SelectorParseError {
    text: Box<str>,
    offset: usize,
    fault: SelectorFault,
}

impl SelectorParseError {
    /// The byte offset of the error in the input.
    pub fn offset(&self) -> usize {
        self.offset
    }

    /// The kind of the error.
    pub fn fault(&self) -> &SelectorFault {
        &self.fault
    }
}

/// The kinds of syntax errors in a selector.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum SelectorFault {
    /// The input is empty or only white space.
    #[error("a selector must not be empty; omit it or write `*` to match every node")]
    Empty,
    /// The input is longer than 4 KiB.
    #[error("a selector must be at most {MAX_BYTES} bytes long, found {bytes}")]
    TooLong {
        /// The length of the input.
        bytes: usize,
    },
    /// Parentheses are nested more than 32 levels deep.
    #[error("parentheses must be nested at most {MAX_DEPTH} levels deep")]
    TooDeep,
    /// A word without `&` or `@`.
    #[error("unexpected bare word; write `&{word}` for a tag or `@{word}` for a node")]
    BareWord {
        /// The word, or its first 40 characters.
        word: Box<str>,
    },
    /// The input, or a group, ends where a clause should begin.
    #[error("expected `&tag`, `@node` or `(`")]
    ClauseExpected,
    /// `key=` without a value.
    #[error("expected the value of the label, or `*` for any value")]
    ValueExpected,
    /// The value of a label contains `=` or `*`, and has no quotes.
    #[error("the value of a label is no pattern; quote it if it contains `=` or `*`")]
    ValueUnquoted,
    /// A `,` or `;` between clauses.
    #[error("unexpected `{found}`; separate clauses with a space for AND, or `|` for OR")]
    Separator {
        /// `,` or `;`.
        found: char,
    },
    /// `&` or `@` without a name after it.
    #[error(
        "expected a name directly after `{sigil}`; separate clauses with a space for AND, or `|` for OR"
    )]
    NameExpected {
        /// `&` or `@`.
        sigil: char,
    },
    /// `@name@host` without quotes.
    #[error("a full node name must be quoted; write `@\"{name}\"`")]
    FullNameUnquoted {
        /// The full name, or its first 40 characters.
        name: Box<str>,
    },
    /// A `"` or `'` that does not start a name.
    #[error("unexpected quote; a quoted name must start with `\"` directly after `&` or `@`")]
    QuoteMisplaced,
    /// A `"` that is never closed.
    #[error("unterminated quoted name")]
    QuoteOpen,
    /// A `(` that is never closed.
    #[error("unclosed `(`")]
    ParenthesisOpen,
    /// A `)` without a `(`.
    #[error("unmatched `)`")]
    ParenthesisStray,
}

impl fmt::Display for SelectorParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.fault.fmt(f)?;
        if !f.alternate() {
            return Ok(());
        }
        // The input may be long, so show an excerpt that fits on one terminal line.
        let (before, after) = self.text.split_at_checked(self.offset).unwrap_or((&self.text, ""));
        let sanitize = |c: char| if c.is_whitespace() || c.is_control() { ' ' } else { c };
        let mut prefix: Vec<char> =
            before.chars().rev().take(EXCERPT_CHARS).map(sanitize).collect();
        prefix.reverse();
        let leading_ellipsis = if before.chars().nth(EXCERPT_CHARS).is_some() { "…" } else { "" };
        let trailing_ellipsis = if after.chars().nth(EXCERPT_CHARS).is_some() { "…" } else { "" };
        let indent = " ".repeat(
            2 + leading_ellipsis.chars().count()
                + prefix.iter().map(|c| c.width().unwrap_or(1)).sum::<usize>(),
        );
        let prefix = prefix.into_iter().collect::<String>();
        let rest = after.chars().take(EXCERPT_CHARS).map(sanitize).collect::<String>();
        write!(f, "\n  {leading_ellipsis}{prefix}{rest}{trailing_ellipsis}\n{indent}^")
    }
}

impl std::error::Error for SelectorParseError {}

/// The number of characters that `{:#}` shows on either side of the error.
const EXCERPT_CHARS: usize = 40;

/// A result whose error includes the byte offset in the input.
type ParseResult<T> = Result<T, (usize, SelectorFault)>;

struct SelectorParser<'a> {
    text: &'a str,
    offset: usize,
    depth: usize,
    on_name: &'a mut dyn FnMut(&Selector, Range<usize>),
}

impl<'a> SelectorParser<'a> {
    fn selector_to_end(&mut self) -> ParseResult<Selector> {
        if self.text.len() > MAX_BYTES {
            return Err((0, SelectorFault::TooLong { bytes: self.text.len() }));
        }
        if self.peek_token().is_none() {
            return Err((0, SelectorFault::Empty));
        }
        let selector = self.selector()?;
        match self.peek_token() {
            None => Ok(selector),
            Some(_) => Err((self.offset, SelectorFault::ParenthesisStray)),
        }
    }

    fn selector(&mut self) -> ParseResult<Selector> {
        let mut selector = self.conjunction()?;
        while self.peek_token() == Some('|') {
            self.offset += 1;
            selector = selector | self.conjunction()?;
        }
        Ok(selector)
    }

    fn conjunction(&mut self) -> ParseResult<Selector> {
        let mut selector = self.clause()?;
        while !matches!(self.peek_token(), None | Some('|' | ')')) {
            selector = selector & self.clause()?;
        }
        Ok(selector)
    }

    fn clause(&mut self) -> ParseResult<Selector> {
        match self.peek_token() {
            Some('!') => {
                self.offset += 1;
                self.primary().map(|inner| !inner)
            }
            _ => self.primary(),
        }
    }

    fn primary(&mut self) -> ParseResult<Selector> {
        let next = self.peek_token();
        let start = self.offset;
        if let Some(clause) = self.label()? {
            (self.on_name)(&clause, start..self.offset);
            return Ok(clause);
        }

        match next {
            Some(sigil @ ('&' | '@')) => {
                let name = self.name(sigil)?;
                let clause = if sigil == '&' { tag(name) } else { node(name) };
                (self.on_name)(&clause, start..self.offset);
                Ok(clause)
            }
            Some('(') => {
                self.offset += 1;
                self.group(start)
            }
            Some('"' | '\'') => Err((start, SelectorFault::QuoteMisplaced)),
            Some(found @ (',' | ';')) => Err((start, SelectorFault::Separator { found })),
            None | Some('|' | ')' | '!') => Err((start, SelectorFault::ClauseExpected)),
            Some(_) => match self.bare_name() {
                "*" => Ok(Selector::any()),
                word => Err((start, SelectorFault::BareWord { word: truncated(word) })),
            },
        }
    }

    /// Parses a label clause. Consumes nothing if none begins here.
    fn label(&mut self) -> ParseResult<Option<Selector>> {
        let start = self.offset;
        let key = self.label_text().unwrap_or_default();
        self.peek_token();
        let operator = ["=", "!="].into_iter().find(|operator| self.rest().starts_with(operator));
        let (Some(key), Some(operator)) = (key, operator) else {
            self.offset = start;
            return Ok(None);
        };

        self.offset += operator.len();
        let value = if self.peek_token() == Some('*') {
            self.offset += 1;
            None
        } else {
            Some(self.label_text()?.ok_or((self.offset, SelectorFault::ValueExpected))?)
        };
        if self.rest().starts_with(is_bare) {
            return Err((self.offset, SelectorFault::ValueUnquoted));
        }

        let clause = Selector::from_expr(SelectorExpr::Label(key, value));
        Ok(Some(if operator == "=" { clause } else { !clause }))
    }

    /// Parses the key or the value of a label, if one begins here.
    fn label_text(&mut self) -> ParseResult<Option<String>> {
        if self.rest().starts_with('"') {
            return self.quoted().map(Some);
        }
        let text = String::from_iter(self.rest().chars().take_while(|c| is_bare_in_key(*c)));
        self.offset += text.len();
        Ok(Some(text).filter(|text| !text.is_empty()))
    }

    fn group(&mut self, open_offset: usize) -> ParseResult<Selector> {
        if self.depth == MAX_DEPTH {
            return Err((open_offset, SelectorFault::TooDeep));
        }
        self.depth += 1;
        let selector = self.selector()?;
        self.depth -= 1;
        match self.peek_token() {
            Some(')') => {
                self.offset += 1;
                Ok(selector)
            }
            _ => Err((open_offset, SelectorFault::ParenthesisOpen)),
        }
    }

    /// Parses a name after its sigil, which is the next character.
    fn name(&mut self, sigil: char) -> ParseResult<String> {
        let start = self.offset;
        self.offset += 1;
        let name = match self.rest().chars().next() {
            Some('"') => self.quoted()?,
            _ => self.bare_name().to_owned(),
        };
        if name.is_empty() {
            return Err((start, SelectorFault::NameExpected { sigil }));
        }
        // Parsed as two clauses, `@db@host` would require a node to have two names, and never
        // match.
        if sigil == '@' && self.rest().starts_with('@') {
            let host_end = self.rest().find(|c| c != '@' && !is_bare(c));
            let host = self.rest().get(..host_end.unwrap_or(self.rest().len())).unwrap_or_default();
            let name = truncated(&format!("{name}{host}"));
            return Err((start, SelectorFault::FullNameUnquoted { name }));
        }
        Ok(name)
    }

    fn bare_name(&mut self) -> &'a str {
        let rest = self.rest();
        let (word, _) = rest
            .split_at_checked(rest.find(|c| !is_bare(c)).unwrap_or(rest.len()))
            .unwrap_or((rest, ""));
        self.offset += word.len();
        word
    }

    fn quoted(&mut self) -> ParseResult<String> {
        let open_offset = self.offset;
        let mut name = String::new();
        let mut chars = self.rest().char_indices().skip(1).peekable();
        while let Some((i, c)) = chars.next() {
            match c {
                '"' => {
                    self.offset = open_offset + i + 1;
                    return Ok(name);
                }
                '\\' => {
                    let escaped = chars.next_if(|(_, c)| matches!(c, '"' | '\\'));
                    name.push(escaped.map_or('\\', |(_, c)| c));
                }
                c => name.push(c),
            }
        }
        Err((open_offset, SelectorFault::QuoteOpen))
    }

    /// Skips white space and returns the next character without consuming it.
    fn peek_token(&mut self) -> Option<char> {
        let rest = self.rest().trim_start();
        self.offset = self.text.len() - rest.len();
        rest.chars().next()
    }

    fn rest(&self) -> &'a str {
        self.text.get(self.offset..).unwrap_or_default()
    }
}

fn truncated(word: &str) -> Box<str> {
    word.chars().take(40).collect()
}

#[cfg(test)]
mod tests;
