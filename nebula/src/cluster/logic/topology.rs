//! Contains [`Topology`], the configured nodes and their tags.
//!
//! Guarantee: a topology depends only on the configuration, not on which nodes are live, so a
//! majority can be computed over it. [`Topology::hash`] shows whether two nodes have the same
//! topology.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeSet;
use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use macula_selector::topology::{MAX_FILE, NodeTags, TopologyError, check, declare, from_toml};
pub(crate) use macula_selector::topology::{name_fault, tag_fault};
use macula_selector::{Selector, SelectorParseError, UnknownInSelector};
use nebula_util::fnv::{FNV_OFFSET, fnv1a};
use nebula_util::text::decode;

use crate::contract::error::{Error, impl_into_error};

/// The configured nodes and their tags, from code or from TOML.
///
/// ```
/// # use nebula::Topology;
/// # use nebula::nodes::{TopologyError, tag};
/// # fn main() -> Result<(), TopologyError> {
/// let topology = Topology::new().node("db-1@h1", ["db"])?.node("web@h2", ["web", "edge"])?;
/// let written = "
///     [nodes]
///     'web@h2' = ['web', 'edge']
///     'db-1@h1' = 'db'
/// ";
/// assert_eq!(topology.hash(), Topology::from_toml(written)?.hash());
/// assert_eq!(topology.configured(&tag("db")), ["db-1@h1"]);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Topology {
    nodes: NodeTags,
}

impl Topology {
    /// Creates an empty topology.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a node by its full name (`db-1@host`, or a name without any `@`).
    ///
    /// # Errors
    ///
    /// [`Duplicate`](TopologyError::Duplicate) if the node was already added, [`Name`](TopologyError::Name), [`Tag`](TopologyError::Tag) and [`TooManyTags`](TopologyError::TooManyTags) for names over 255 bytes, tags over 64 bytes, more than 64 tags, and names and tags that would need quotes in a selector.
    pub fn node<T: Into<String>>(
        mut self,
        name: impl Into<String>,
        tags: impl IntoIterator<Item = T>,
    ) -> Result<Self, TopologyError> {
        declare(&mut self.nodes, name.into(), tags.into_iter().map(Into::into))?;
        Ok(self)
    }

    /// Reads the table `[nodes]`, which has a line for each node: its full name, then its tag or
    /// the list of its tags.
    ///
    /// ```toml
    /// [nodes]
    /// "db-1@h1" = ["db"]
    /// "web@h2" = ["web", "edge"]
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the errors of [`node`](Self::node), and errors for values that are neither a string
    /// nor a list of strings, for any other key, and for invalid TOML, all with their line.
    pub fn from_toml(text: &str) -> Result<Self, TopologyError> {
        Ok(Self { nodes: from_toml(text)? })
    }

    /// Reads a file in the format of [`from_toml`](Self::from_toml). It blocks the thread, so call
    /// it at the start of a program.
    ///
    /// # Errors
    ///
    /// Returns the errors of `from_toml` with the path, and I/O errors.
    pub fn from_file(path: impl AsRef<Path>) -> Result<Self, TopologyError> {
        let path = path.as_ref();
        let unreadable = |source| TopologyError::Read { path: path.into(), source };
        let in_file = |error| TopologyError::InFile { path: path.into(), error: Box::new(error) };

        // Read one byte past the limit to detect an oversized file.
        let mut bytes = Vec::new();
        let file = File::open(path).map_err(unreadable)?;
        file.take(MAX_FILE + 1).read_to_end(&mut bytes).map_err(unreadable)?;
        if bytes.len() as u64 > MAX_FILE {
            return Err(in_file(TopologyError::TooLarge));
        }

        let text = decode(&bytes)
            .map_err(|error| unreadable(io::Error::new(io::ErrorKind::InvalidData, error)))?;
        let topology = Self::from_toml(&text).map_err(in_file)?;
        if topology.nodes.is_empty() { Err(in_file(TopologyError::Empty)) } else { Ok(topology) }
    }

    /// Reads `name tag tag`, one line for each node: the format of the macro and of the wire.
    pub(crate) fn from_lines(text: &str) -> Result<Self, TopologyError> {
        text.lines().try_fold(Self::new(), |topology, line| {
            let mut words = line.split(' ');
            topology.node(words.next().unwrap_or_default(), words)
        })
    }

    pub(crate) fn to_lines(&self) -> String {
        let lines = self.nodes.iter().flat_map(|(name, tags)| {
            let tags = tags.iter().flat_map(|tag| [" ", tag.as_str()]);
            [name.as_str()].into_iter().chain(tags).chain(["\n"])
        });
        lines.collect()
    }

    /// A hash of all nodes and their tags.
    pub fn hash(&self) -> TopologyHash {
        // Length prefixes ensure that different topologies never produce the same hash input.
        let length = |hash, length: usize| fnv1a(hash, &(length as u64).to_le_bytes());
        let text = |hash, text: &String| fnv1a(length(hash, text.len()), text.as_bytes());
        let hash = self.nodes.iter().fold(FNV_OFFSET, |hash, (name, tags)| {
            tags.iter().fold(length(text(hash, name), tags.len()), text)
        });
        TopologyHash::from_bytes(hash.to_be_bytes())
    }

    /// The full names of the nodes that match a selector, sorted. A majority is counted over them.
    /// Labels are [ignored](Selector::without_labels).
    pub fn configured(&self, selector: &Selector) -> Vec<&str> {
        let selector = selector.without_labels();
        let matching = self.nodes.iter().filter(|(name, tags)| selector.matches(name, tags));
        matching.map(|(name, _)| name.as_str()).collect()
    }

    /// Checks a selector against the topology: each tag and each name must exist in it, and the
    /// selector must match at least one node.
    ///
    /// # Errors
    ///
    /// Returns the first unknown tag or name, with the closest configured one as a suggestion, or
    /// [`NoMatch`](UnknownInSelector::NoMatch).
    pub fn check(&self, selector: &Selector) -> Result<(), UnknownInSelector> {
        check(&self.nodes, selector)
    }

    /// Whether a node with this full name is configured.
    pub(crate) fn contains(&self, name: &str) -> bool {
        self.nodes.contains_key(name)
    }

    /// The tags of the node with this full name, if it is configured.
    pub fn tags_of(&self, name: &str) -> Option<&BTreeSet<String>> {
        self.nodes.get(name)
    }

    /// The full names of all nodes, sorted.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.nodes.keys().map(String::as_str)
    }
}

impl From<TopologyError> for Error {
    fn from(error: TopologyError) -> Self {
        Self::new(error)
    }
}

impl_into_error!(SelectorParseError);

impl From<UnknownInSelector> for Error {
    fn from(error: UnknownInSelector) -> Self {
        Self::new(error)
    }
}

/// A hash of the nodes and tags of a [`Topology`](crate::Topology).
///
/// `Display` and `Debug` are 16 hexadecimal digits. Topologies with the same nodes and tags have
/// the same hash, independent of the order of declaration, the release and the machine. It detects
/// accidental differences, but is not secure against deliberate collisions.
#[derive(Clone, Copy, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct TopologyHash([u8; 8]);

impl TopologyHash {
    /// Creates a hash from its bytes, as stored in
    /// [`NodeRecord::topology`](macula::directory::NodeRecord::topology).
    pub(crate) const fn from_bytes(bytes: [u8; 8]) -> Self {
        Self(bytes)
    }

    /// The hash's bytes, in the order in which they are printed.
    pub const fn to_bytes(self) -> [u8; 8] {
        self.0
    }
}

impl fmt::Display for TopologyHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}

impl fmt::Debug for TopologyHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Parses a topology that the macro has validated at compile time: `name tag tag`, one line for
/// each node.
///
/// # Panics
///
/// Panics if the topology is invalid, which means that the macro and this crate are from different
/// releases.
pub fn topology(lines: &'static str) -> Topology {
    match Topology::from_lines(lines) {
        Ok(topology) => topology,
        Err(error) => {
            panic!("invalid topology, although it passed validation at compile time: {error}")
        }
    }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod hash_tests {
    use super::*;

    #[test]
    fn topology_hash_is_printed_as_sixteen_digits() {
        let hash = TopologyHash::from_bytes([0, 1, 2, 3, 0xab, 0xcd, 0xef, 0xff]);
        assert_eq!(hash.to_string(), "00010203abcdefff");
        assert_eq!(format!("{hash:?}"), "00010203abcdefff");
        assert_eq!(TopologyHash::from_bytes(hash.to_bytes()), hash);
    }

    #[test]
    fn topology_reads_the_format_of_the_macro() {
        let read = topology("a\ndb-1@h1 db eu\n");
        let made = Topology::new().node("a", [""; 0]).unwrap();
        assert_eq!(read, made.node("db-1@h1", ["eu", "db"]).unwrap());
        assert_eq!(topology(""), Topology::new());
    }
}
