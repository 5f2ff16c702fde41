//! Parses and validates topologies, for `nebula::Topology` and for `topology!`.
//!
//! Limits: names have 1 to 255 bytes and tags 1 to 64, and only characters that a selector accepts
//! without quotes (a full name also has one `@`). A node has at most 64 tags, and a file is at most
//! 1 MiB. The same limits apply to the names and tags of running nodes, so that any running node
//! can be declared in a topology.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::selector::{Selector, is_bare, short_name};
use crate::unknown::{UnknownInSelector, closest};

/// The maximum file size, in bytes.
pub const MAX_FILE: u64 = 1 << 20;
// Copied from `macula::directory`, which a macro cannot depend on. A test in nebula keeps them in
// sync.
const MAX_NODE_NAME_BYTES: usize = 255;
const MAX_TAG_BYTES: usize = 64;
const MAX_TAGS: usize = 64;

/// The tags of each configured node, by its full name.
pub type NodeTags = BTreeMap<String, BTreeSet<String>>;

/// Reads the table `[nodes]`.
///
/// # Errors
///
/// Returns the first error, with its line.
pub fn from_toml(text: &str) -> Result<NodeTags, TopologyError> {
    if text.len() as u64 > MAX_FILE {
        return Err(TopologyError::TooLarge);
    }
    let at_line = |offset, error| {
        let line = text.get(..offset).unwrap_or(text).matches('\n').count() + 1;
        TopologyError::AtLine { line, error: Box::new(error) }
    };
    let document = DeTable::parse(text).map_err(|error| {
        let span = error.span().unwrap_or_default();
        let excerpt = text.get(span.clone()).unwrap_or_default().trim();
        let line = text.lines().nth(text.get(..span.start).unwrap_or(text).matches('\n').count());
        let has_odd_space =
            |line: &str| line.contains(|c: char| c.is_whitespace() && !c.is_ascii());
        let reason = if line.is_some_and(has_odd_space) {
            format!("{}; the line has a no-break space or a similar character", error.message())
        } else if excerpt.is_empty() {
            error.message().to_owned()
        } else {
            format!("{} at `{:.80}`", error.message(), excerpt)
        };
        at_line(span.start, TopologyError::Syntax { reason })
    })?;
    let mut declared = NodeTags::new();
    for (key, value) in document.get_ref() {
        if key.get_ref() != "nodes" {
            let key_text = key.get_ref().to_string();
            return Err(at_line(key.span().start, TopologyError::UnknownKey { key: key_text }));
        }
        let DeValue::Table(nodes) = value.get_ref() else {
            return Err(at_line(value.span().start, TopologyError::NotATable));
        };
        for (name, tags) in nodes {
            let name_text = name.get_ref().as_ref();
            read_tags(name_text, tags)
                .and_then(|tags| declare(&mut declared, name_text.to_owned(), tags.into_iter()))
                .map_err(|error| at_line(name.span().start, error))?;
        }
    }
    Ok(declared)
}

/// Adds a node.
///
/// # Errors
///
/// Fails if the node is already declared, or if its name or tags are invalid.
pub fn declare(
    nodes: &mut NodeTags,
    name: String,
    tags: impl Iterator<Item = String>,
) -> Result<(), TopologyError> {
    if let Some(why) = name_fault(&name) {
        return Err(TopologyError::Name { name, why });
    }
    if nodes.contains_key(&name) {
        return Err(TopologyError::Duplicate { name });
    }
    let mut valid_tags = BTreeSet::new();
    for tag in tags {
        if let Some(why) = tag_fault(&tag) {
            return Err(TopologyError::Tag { node: name, tag, why });
        }
        valid_tags.insert(tag);
    }
    if valid_tags.len() > MAX_TAGS {
        return Err(TopologyError::TooManyTags { node: name, count: valid_tags.len() });
    }
    nodes.insert(name, valid_tags);
    Ok(())
}

/// Checks that each tag and each name of the selector is configured, and that a node matches it.
///
/// # Errors
///
/// Returns the first tag or name that is not configured, or otherwise an error if no node matches.
pub fn check(nodes: &NodeTags, selector: &Selector) -> Result<(), UnknownInSelector> {
    let tags: BTreeSet<&str> = nodes.values().flatten().map(String::as_str).collect();
    if let Some(tag) = selector.tags().find(|tag| !tags.contains(tag)) {
        let close = closest(tag, tags.iter().copied());
        let known = tags.into_iter().map(str::to_owned).collect();
        return Err(UnknownInSelector::Tag { tag: tag.to_owned(), close, known });
    }
    let names = || nodes.keys().map(String::as_str);
    let full_and_short_names = || names().chain(names().map(short_name));
    if let Some(name) =
        selector.names().find(|name| full_and_short_names().all(|known| known != *name))
    {
        let close = closest(name, full_and_short_names());
        let known = names().map(str::to_owned).collect();
        return Err(UnknownInSelector::Node { name: name.to_owned(), close, known });
    }
    let declared_part = selector.without_labels();
    if !nodes.iter().any(|(name, tags)| declared_part.matches(name, tags)) {
        return Err(UnknownInSelector::NoMatch { selector: selector.to_string() });
    }
    Ok(())
}

/// The topology is invalid. No part of it is applied.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TopologyError {
    /// A name is declared twice.
    #[error("duplicate node `{name}`")]
    Duplicate {
        /// The full name.
        name: String,
    },
    /// The name of a node is invalid.
    #[error("invalid node name `{}`: {why}", escaped(name))]
    Name {
        /// The name.
        name: String,
        /// The reason.
        why: &'static str,
    },
    /// A tag is invalid.
    #[error("invalid tag `{}` on node `{node}`: {why}", escaped(tag))]
    Tag {
        /// The full name of the node.
        node: String,
        /// The tag.
        tag: String,
        /// The reason.
        why: &'static str,
    },
    /// A node has too many tags.
    #[error("too many tags on node `{node}`: the limit is {MAX_TAGS}, found {count}")]
    TooManyTags {
        /// The full name of the node.
        node: String,
        /// The number of its tags.
        count: usize,
    },
    /// The tags have the wrong type.
    #[error("the tags of `{node}` must be a string or a list of strings, not {found}")]
    Tags {
        /// The full name of the node.
        node: String,
        /// The type that was found, such as `integer`.
        found: &'static str,
    },
    /// A key other than `nodes`.
    #[error("unknown key `{key}`; declare nodes in the `[nodes]` table")]
    UnknownKey {
        /// The key.
        key: String,
    },
    /// `nodes` is not a table.
    #[error("`nodes` must be a table with one entry per node, such as `\"db-1@h1\" = [\"db\"]`")]
    NotATable,
    /// The input is not valid TOML, or has a duplicate key.
    #[error("{reason}")]
    Syntax {
        /// The TOML parser's error message.
        reason: String,
    },
    /// The file is larger than 1 MiB.
    #[error("a topology must be at most 1 MiB")]
    TooLarge,
    /// The file cannot be read.
    #[error("cannot read `{}`: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// An error with its line.
    #[error("line {line}: {error}")]
    AtLine {
        /// The 1-based line number.
        line: usize,
        /// The reason.
        error: Box<TopologyError>,
    },
    /// An error with its file.
    #[error("`{}`, {error}", path.display())]
    InFile {
        /// The file.
        path: PathBuf,
        /// The reason.
        error: Box<TopologyError>,
    },
    /// The file declares no node.
    #[error("no nodes are declared; add a line such as `\"db-1@h1\" = [\"db\"]` under `[nodes]`")]
    Empty,
}

fn read_tags(node: &str, value: &Spanned<DeValue<'_>>) -> Result<Vec<String>, TopologyError> {
    let wrong_type =
        |found: &DeValue<'_>| TopologyError::Tags { node: node.into(), found: found.type_str() };
    match value.get_ref() {
        DeValue::String(tag) => Ok(vec![tag.to_string()]),
        DeValue::Array(tags) => tags
            .iter()
            .map(|tag| match tag.get_ref() {
                DeValue::String(tag) => Ok(tag.to_string()),
                other => Err(wrong_type(other)),
            })
            .collect(),
        other => Err(wrong_type(other)),
    }
}

/// Returns why this is not a valid name of a node, or `None` if it is valid.
pub fn name_fault(name: &str) -> Option<&'static str> {
    if name.len() > MAX_NODE_NAME_BYTES {
        return Some("must be at most 255 bytes long");
    }
    match name.split_once('@') {
        None => bare_name_error(name),
        Some((_, host)) if host.contains('@') => Some("must not contain more than one `@`"),
        Some((short, host)) => bare_name_error(short).or_else(|| bare_name_error(host)),
    }
}

/// Returns why this is not a valid tag, or `None` if it is valid.
pub fn tag_fault(tag: &str) -> Option<&'static str> {
    if tag.len() > MAX_TAG_BYTES {
        return Some("must be at most 64 bytes long");
    }
    bare_name_error(tag)
}

/// Returns why the word cannot be written in a selector without quotes, or `None` if it can.
fn bare_name_error(word: &str) -> Option<&'static str> {
    if word.is_empty() {
        return Some("must not be empty or have an empty part");
    }
    if !word.chars().all(|c| is_bare(c) && !is_hidden(c)) {
        return Some(
            "must not contain white space, quotes, hidden characters or any of `&|!@(),;`",
        );
    }
    None
}

// The characters that names cannot contain are copied from `nebula_util::text`, which a macro cannot
// depend on. A test in nebula keeps the two lists in sync.

/// Returns `text` with control and invisible characters escaped.
pub(crate) fn escaped(text: &str) -> String {
    let mut escaped = String::new();
    for c in text.chars() {
        if is_hidden(c) {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Whether a character is a control character, changes the text direction, or is invisible.
pub fn is_hidden(c: char) -> bool {
    c.is_control()
        || matches!(
            c,
            '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{115f}'..='\u{1160}' | '\u{17b4}'..='\u{17b5}'
                | '\u{180b}'..='\u{180f}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}'
                | '\u{2060}'..='\u{206f}' | '\u{3164}' | '\u{fe00}'..='\u{fe0f}' | '\u{feff}'
                | '\u{ffa0}' | '\u{fff9}'..='\u{fffb}' | '\u{1d173}'..='\u{1d17a}'
                | '\u{e0000}'..='\u{e007f}' | '\u{e0100}'..='\u{e01ef}'
        )
}
