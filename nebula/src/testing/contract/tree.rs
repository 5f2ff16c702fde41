//! Parses CBOR samples into trees, so that the contract test can add and remove fields, and compare
//! the fields of two releases.

use std::collections::{BTreeMap, BTreeSet};

use nebula_codec::cbor::{self, ARRAY, BREAK, CborToken, MAP, SOME, put_head, put_text};
use nebula_codec::write::OMITTED;

/// A parsed CBOR value. Leaves keep their encoded bytes. Only the encoding that this process writes
/// is supported.
#[derive(Clone)]
pub(super) enum CborTree<'b> {
    Leaf(&'b [u8]),
    Some(Box<CborTree<'b>>),
    List(Vec<CborTree<'b>>),
    Map(Vec<(CborTree<'b>, CborTree<'b>)>),
}

impl<'b> CborTree<'b> {
    /// Parses one value from the front of `bytes` and advances the slice. Returns `None` if the
    /// bytes are invalid.
    pub(super) fn parse(bytes: &mut &'b [u8]) -> Option<Self> {
        let input = *bytes;
        match cbor::take(bytes).ok()? {
            CborToken::Some => Some(Self::Some(Box::new(Self::parse(bytes)?))),
            CborToken::Array(length) => parse_items(bytes, length, Self::parse).map(Self::List),
            CborToken::Map(length) => {
                let entry = |bytes: &mut &'b [u8]| Some((Self::parse(bytes)?, Self::parse(bytes)?));
                parse_items(bytes, length, entry).map(Self::Map)
            }
            _ => input.get(..input.len() - bytes.len()).map(Self::Leaf),
        }
    }

    /// For each map entry in the tree, calls `visit` with the entry's path and the tree encoded
    /// without that entry.
    pub(super) fn for_each_removed_entry(&self, mut visit: impl FnMut(String, &[u8])) {
        for (path, subtree) in &self.descendants() {
            let Self::Map(map) = subtree else { continue };
            for (at, (key, _)) in map.iter().enumerate() {
                let mut reduced = map.clone();
                let mut bytes = Vec::new();
                reduced.remove(at);
                self.write_replacing(subtree, &Self::Map(reduced), &mut bytes);
                visit(key.entry_path(path), &bytes);
            }
        }
    }

    /// For each non-empty map in the tree, calls `visit` with the map's path and the tree encoded
    /// with an unknown entry added to that map.
    pub(super) fn for_each_added_entry(&self, mut visit: impl FnMut(String, &[u8])) {
        let mut key = Vec::new();
        put_text(UNKNOWN_FIELD, &mut key);
        for (path, subtree) in &self.descendants() {
            let Self::Map(map) = subtree else { continue };
            let Some((_, value)) = map.first() else { continue };
            let mut extended = map.clone();
            let mut bytes = Vec::new();
            extended.push((CborTree::Leaf(&key), value.clone()));
            self.write_replacing(subtree, &CborTree::Map(extended), &mut bytes);
            visit(path.to_owned(), &bytes);
        }
    }

    /// This value and all nested values, each with its path. The elements of a list or a tuple share
    /// one path.
    pub(super) fn descendants(&self) -> Vec<(String, &Self)> {
        let mut pending = vec![(String::new(), self)];
        let mut all = Vec::new();
        while let Some((path, value)) = pending.pop() {
            pending.extend(value.children(&path).into_iter().rev());
            all.push((path, value));
        }
        all
    }

    /// The values directly inside this value, which is at `path`.
    pub(super) fn children(&self, path: &str) -> Vec<(String, &Self)> {
        match self {
            Self::Leaf(_) => Vec::new(),
            Self::Some(inner) => vec![(path.to_owned(), inner)],
            Self::List(list) => list.iter().map(|item| (format!("{path}/[]"), item)).collect(),
            Self::Map(map) => {
                map.iter().map(|(key, value)| (key.entry_path(path), value)).collect()
            }
        }
    }

    /// The first value at this path.
    pub(super) fn at(&self, path: &str) -> Option<&Self> {
        self.descendants().into_iter().find(|(other, _)| other == path).map(|(_, value)| value)
    }

    /// The entries of a map; empty for other values.
    pub(super) fn entries(&self) -> &[(Self, Self)] {
        if let Self::Map(entries) = self { entries } else { &[] }
    }

    pub(super) fn field_names(&self) -> BTreeSet<&'b str> {
        self.entries().iter().filter_map(|(key, _)| key.as_text()).collect()
    }

    /// Identifies the struct or variant that this map at `path` stands for: by its keys, and by its
    /// first value, which may be a tag.
    pub(super) fn struct_id(&self, path: &str) -> Vec<String> {
        let tag = self.entries().first().and_then(|(_, value)| value.as_text());
        self.children(path)
            .into_iter()
            .map(|(path, _)| path)
            .chain(tag.map(str::to_owned))
            .collect()
    }

    pub(super) fn as_text(&self) -> Option<&'b str> {
        let Self::Leaf(mut bytes) = *self else { return None };
        if let Ok(CborToken::Text(text)) = cbor::take(&mut bytes) { Some(text) } else { None }
    }

    pub(super) fn is_omitted(&self) -> bool {
        matches!(self, Self::Leaf(OMITTED))
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.write_replacing(self, self, &mut bytes);
        bytes
    }

    /// Appends the encoded tree to `out`, with the subtree `old` replaced by `new`, and without
    /// the fields that are marked as omitted.
    pub(super) fn write_replacing(&self, old: &Self, new: &Self, out: &mut Vec<u8>) {
        match if std::ptr::eq(self, old) { new } else { self } {
            Self::Leaf(bytes) => out.extend_from_slice(bytes),
            Self::Some(inner) => {
                out.push(SOME);
                inner.write_replacing(old, new, out);
            }
            Self::List(list) => {
                put_head(ARRAY, list.len() as u64, out);
                list.iter().for_each(|item| item.write_replacing(old, new, out));
            }
            Self::Map(map) => {
                let map = map.iter().filter(|(_, value)| !value.is_omitted());
                put_head(MAP, map.clone().count() as u64, out);
                for (key, value) in map {
                    key.write_replacing(old, new, out);
                    value.write_replacing(old, new, out);
                }
            }
        }
    }

    /// The CBOR type of this value: `None` for null, and the type of the content for a `Some`.
    fn kind(&self) -> Option<CborValueKind> {
        Some(match self {
            Self::Leaf(bytes) => match cbor::take(&mut &**bytes).ok()? {
                CborToken::Text(_) => CborValueKind::Text,
                CborToken::Bytes(_) => CborValueKind::List,
                CborToken::Bool(_) => CborValueKind::Bool,
                CborToken::Float32(_) | CborToken::Float64(_) => CborValueKind::Float,
                CborToken::Null => return None,
                _ => CborValueKind::Integer,
            },
            Self::Some(inner) => inner.kind()?,
            Self::List(_) => CborValueKind::List,
            Self::Map(_) => CborValueKind::Map,
        })
    }

    /// Treats this value as a map key, and returns the path of its entry in the map at the path
    /// `map`.
    pub(super) fn entry_path(&self, map: &str) -> String {
        let Self::Leaf(bytes) = self else { return format!("{map}/?") };
        match cbor::take(&mut &**bytes) {
            // Struct fields never have an empty name, so this is a sample key of a map type.
            Ok(CborToken::Text("")) => format!("{map}/*"),
            Ok(CborToken::Text(name)) => format!("{map}/{}", name.replace('/', "\\/")),
            other => format!("{map}/{other:?}"),
        }
    }
}

/// Parses `length` items from the front of `bytes`. If the length is indefinite, parses up to the
/// end marker.
fn parse_items<'b, T>(
    bytes: &mut &'b [u8],
    length: Option<usize>,
    parse: impl Fn(&mut &'b [u8]) -> Option<T>,
) -> Option<Vec<T>> {
    let mut items = Vec::new();
    while length != Some(items.len()) {
        if let (None, [BREAK, rest @ ..]) = (length, *bytes) {
            *bytes = rest;
            break;
        }
        items.push(parse(bytes)?);
    }
    Some(items)
}

/// The fields that occur in a set of samples, and their CBOR types, by path.
#[derive(Default)]
pub(super) struct FieldPaths {
    /// The paths of all map entries.
    entries: BTreeSet<String>,
    /// The CBOR types seen at each path, excluding null.
    kinds: BTreeMap<String, BTreeSet<CborValueKind>>,
}

/// The CBOR type of a value. A byte string counts as a list of numbers.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum CborValueKind {
    Bool,
    Integer,
    Float,
    Text,
    List,
    Map,
}

impl FieldPaths {
    /// Records the fields of this encoded sample. An invalid sample is ignored.
    pub(super) fn add(&mut self, mut value: &[u8]) {
        let Some(tree) = CborTree::parse(&mut value) else { return };
        for (path, subtree) in &tree.descendants() {
            if let CborTree::Map(map) = subtree {
                self.entries.extend(map.iter().map(|(key, _)| key.entry_path(path)));
            }
            if let Some(kind) = subtree.kind() {
                self.kinds.entry(path.to_owned()).or_default().insert(kind);
            }
        }
    }

    /// Whether the samples contain the parent map of the path `entry`, but not the entry itself.
    pub(super) fn lacks(&self, entry: &str) -> bool {
        let map = entry.rsplit_once('/').map_or("", |(map, _)| map);
        let is_map = self.kinds.get(map).is_some_and(|kinds| kinds.contains(&CborValueKind::Map));
        is_map && !self.entries.contains(entry)
    }

    /// The entries of the map at the path `map` that the last release does not have.
    pub(super) fn added<'a>(
        &'a self,
        map: &'a str,
        released: &'a Self,
    ) -> impl Iterator<Item = &'a str> {
        let is_new = move |entry: &&String| {
            entry.rsplit_once('/').is_some_and(|(parent, _)| parent == map)
                && !released.entries.contains(*entry)
        };
        self.entries.iter().filter(is_new).map(String::as_str)
    }

    /// Describes each field whose CBOR type has changed so that the last release cannot decode it.
    pub(super) fn changes_since(&self, released: &Self) -> Vec<String> {
        let changed = self.kinds.iter().filter_map(|(path, current)| {
            let previous = released.kinds.get(path)?;
            let kind = current
                .iter()
                .find(|kind| !previous.iter().any(|previous| previous.can_decode(**kind)))?;
            let path = path.trim_start_matches('/');
            let kind = kind.name();
            Some(format!("`{path}` is now {kind}, which the old types cannot decode"))
        });
        changed.collect()
    }
}

impl CborValueKind {
    fn name(self) -> &'static str {
        match self {
            Self::Bool => "a boolean",
            Self::Integer => "an integer",
            Self::Float => "a floating-point number",
            Self::Text => "a string",
            Self::List => "a list",
            Self::Map => "a map",
        }
    }

    /// Whether a Rust type that encodes as `self` may be able to decode a value of the CBOR type
    /// `other`.
    fn can_decode(self, other: Self) -> bool {
        // A unit variant is a string, and a variant with content is a map.
        let is_variant = |kind| matches!(kind, Self::Text | Self::Map);
        self == other
            || (self, other) == (Self::Float, Self::Integer)
            || is_variant(self) && is_variant(other)
    }
}

/// A map key that no type has as a field, used to detect `deny_unknown_fields`.
const UNKNOWN_FIELD: &str = "unknown to all releases";
