//! A CBOR value, split into its fields.

use std::collections::{BTreeMap, BTreeSet};

use nebula_codec::cbor::{self, ARRAY, BREAK, CborToken, MAP, SOME, put_head, put_text};

/// A CBOR value as this process encodes it.
#[derive(Clone)]
pub(super) enum CborTree<'b> {
    Leaf(&'b [u8]),
    Some(Box<CborTree<'b>>),
    List(Vec<CborTree<'b>>),
    Map(Vec<(CborTree<'b>, CborTree<'b>)>),
}

impl<'b> CborTree<'b> {
    /// Takes a value off the front of `bytes`; `None` if they are invalid.
    pub(super) fn take(bytes: &mut &'b [u8]) -> Option<Self> {
        let whole = *bytes;
        match cbor::take(bytes).ok()? {
            CborToken::Some => Some(Self::Some(Box::new(Self::take(bytes)?))),
            CborToken::Array(length) => take_each(bytes, length, Self::take).map(Self::List),
            CborToken::Map(length) => {
                let entry = |bytes: &mut &'b [u8]| Some((Self::take(bytes)?, Self::take(bytes)?));
                take_each(bytes, length, entry).map(Self::Map)
            }
            _ => whole.get(..whole.len() - bytes.len()).map(Self::Leaf),
        }
    }

    /// Passes to `see` the value without one of its entries, for each entry, with the path of that
    /// entry.
    pub(super) fn without_each(&self, mut see: impl FnMut(String, &[u8])) {
        self.walk("", &mut |path, part| {
            let Self::Map(map) = part else { return };
            for (at, (key, _)) in map.iter().enumerate() {
                let (mut fewer, mut bytes) = (map.clone(), Vec::new());
                fewer.remove(at);
                self.write_replacing(part, &Self::Map(fewer), &mut bytes);
                see(key.entry_path(path), &bytes);
            }
        });
    }

    /// Passes to `see` the value with an additional entry in one of its maps, for each map that is
    /// not empty, with the path of that map.
    pub(super) fn with_one_more(&self, mut see: impl FnMut(String, &[u8])) {
        let mut key = Vec::new();
        put_text(UNKNOWN, &mut key);
        self.walk("", &mut |path, part| {
            let Self::Map(map) = part else { return };
            let Some((_, value)) = map.first() else { return };
            let (mut more, mut bytes) = (map.clone(), Vec::new());
            more.push((CborTree::Leaf(&key), value.clone()));
            self.write_replacing(part, &CborTree::Map(more), &mut bytes);
            see(path.to_owned(), &bytes);
        });
    }

    /// Passes to `see` this value, which is at `path`, and each value inside it, with their paths.
    fn walk(&self, path: &str, see: &mut dyn FnMut(&str, &Self)) {
        see(path, self);
        match self {
            Self::Leaf(_) => {}
            Self::Some(inner) => inner.walk(path, see),
            Self::List(list) => list.iter().for_each(|one| one.walk(&format!("{path}/[]"), see)),
            Self::Map(map) => map.iter().for_each(|(key, it)| it.walk(&key.entry_path(path), see)),
        }
    }

    /// Appends the encoded value, with `new` in the place of `old`, which is a part of it.
    fn write_replacing(&self, old: &Self, new: &Self, out: &mut Vec<u8>) {
        match if std::ptr::eq(self, old) { new } else { self } {
            Self::Leaf(bytes) => out.extend_from_slice(bytes),
            Self::Some(inner) => {
                out.push(SOME);
                inner.write_replacing(old, new, out);
            }
            Self::List(list) => {
                put_head(ARRAY, list.len() as u64, out);
                list.iter().for_each(|one| one.write_replacing(old, new, out));
            }
            Self::Map(map) => {
                put_head(MAP, map.len() as u64, out);
                for (key, value) in map {
                    key.write_replacing(old, new, out);
                    value.write_replacing(old, new, out);
                }
            }
        }
    }

    /// The kind of this value. Null has none, and that of a `Some` is the kind of its content.
    fn kind(&self) -> Option<CborValueKind> {
        Some(match self {
            Self::Leaf(bytes) => match cbor::take(&mut &**bytes).ok()? {
                CborToken::Text(_) => CborValueKind::Text,
                CborToken::Bytes(_) => CborValueKind::List,
                CborToken::Bool(_) => CborValueKind::Bool,
                CborToken::Float32(_) | CborToken::Float64(_) => CborValueKind::Fraction,
                CborToken::Null => return None,
                _ => CborValueKind::Number,
            },
            Self::Some(inner) => inner.kind()?,
            Self::List(_) => CborValueKind::List,
            Self::Map(_) => CborValueKind::Map,
        })
    }

    /// The path of the entry with this key in the map at the path `map`.
    fn entry_path(&self, map: &str) -> String {
        let Self::Leaf(bytes) = self else { return format!("{map}/?") };
        match cbor::take(&mut &**bytes) {
            // No field has an empty name: it is a map key of the samples.
            Ok(CborToken::Text("")) => format!("{map}/*"),
            Ok(CborToken::Text(name)) => format!("{map}/{}", name.replace('/', "\\/")),
            other => format!("{map}/{other:?}"),
        }
    }
}

/// Takes `length` items off the front of `bytes`, or without a length those before the end marker.
fn take_each<'b, T>(
    bytes: &mut &'b [u8],
    length: Option<usize>,
    take: impl Fn(&mut &'b [u8]) -> Option<T>,
) -> Option<Vec<T>> {
    let mut items = Vec::new();
    while length != Some(items.len()) {
        if let (None, [BREAK, rest @ ..]) = (length, *bytes) {
            *bytes = rest;
            break;
        }
        items.push(take(bytes)?);
    }
    Some(items)
}

/// The fields of values and their kinds, by path.
#[derive(Default)]
pub(super) struct FieldPaths {
    /// All entries of maps.
    entries: BTreeSet<String>,
    /// All values but null, with the kinds that were found.
    kinds: BTreeMap<String, BTreeSet<CborValueKind>>,
}

/// The kind of a value. Bytes are a list of numbers.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum CborValueKind {
    Bool,
    Number,
    Fraction,
    Text,
    List,
    Map,
}

impl FieldPaths {
    /// Adds the fields of this value, if it is valid.
    pub(super) fn add(&mut self, mut value: &[u8]) {
        let Some(tree) = CborTree::take(&mut value) else { return };
        tree.walk("", &mut |path, part| {
            if let CborTree::Map(map) = part {
                self.entries.extend(map.iter().map(|(key, _)| key.entry_path(path)));
            }
            if let Some(kind) = part.kind() {
                self.kinds.entry(path.to_owned()).or_default().insert(kind);
            }
        });
    }

    /// Whether the map that should contain this entry exists without it.
    pub(super) fn lacks(&self, entry: &str) -> bool {
        let map = entry.rsplit_once('/').map_or("", |(map, _)| map);
        let is_map = self.kinds.get(map).is_some_and(|kinds| kinds.contains(&CborValueKind::Map));
        is_map && !self.entries.contains(entry)
    }

    /// The entries of this map that are not in `last`.
    pub(super) fn added<'a>(
        &'a self,
        map: &'a str,
        last: &'a Self,
    ) -> impl Iterator<Item = &'a str> {
        let is_new = move |entry: &&String| {
            entry.rsplit_once('/').is_some_and(|(around, _)| around == map)
                && !last.entries.contains(*entry)
        };
        self.entries.iter().filter(is_new).map(String::as_str)
    }

    /// Lists values whose kind differs from that of the last release at the same path.
    pub(super) fn changes_since(&self, last: &Self) -> Vec<String> {
        let changed = self.kinds.iter().filter_map(|(path, now)| {
            let was = last.kinds.get(path)?;
            let kind = now.iter().find(|kind| !was.iter().any(|was| was.reads(**kind)))?;
            let path = path.trim_start_matches('/');
            let kind = kind.name();
            Some(format!("`{path}` has become {kind}, which the old types cannot read there"))
        });
        changed.collect()
    }
}

impl CborValueKind {
    fn name(self) -> &'static str {
        match self {
            Self::Bool => "a truth value",
            Self::Number => "an integer",
            Self::Fraction => "a floating-point number",
            Self::Text => "a text",
            Self::List => "a list",
            Self::Map => "a map",
        }
    }

    /// Whether a type that has values of this kind may read one of the other kind.
    fn reads(self, other: Self) -> bool {
        // A unit variant is a string, and a variant with content is a map.
        let is_variant = |kind| matches!(kind, Self::Text | Self::Map);
        self == other
            || (self, other) == (Self::Fraction, Self::Number)
            || is_variant(self) && is_variant(other)
    }
}

/// The key of an entry that no type has.
const UNKNOWN: &str = "unknown to all releases";
