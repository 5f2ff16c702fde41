//! Finds the entries of a map or a set that have become equal, because their keys ignore a field.

use std::collections::BTreeSet;

use super::text;
use crate::cbor::{self, CborToken};
use crate::read::split::{Entry, entries, items, split_head};

/// Compares a collection with its second encoding. If it has shrunk, returns a struct in one of its keys,
/// and a field of that struct which was not kept.
pub(super) fn find<'b>(sent: &'b [u8], reencoded: &'b [u8]) -> Option<(&'b [u8], Entry<'b>)> {
    let keys: Vec<_> = match (split_head(sent)?, split_head(reencoded)?.0) {
        ((CborToken::Array(Some(sent)), content), CborToken::Array(Some(kept))) if sent > kept => {
            items(content).collect()
        }
        ((CborToken::Map(Some(sent)), content), CborToken::Map(Some(kept))) if sent > kept => {
            entries(content).map(|(key, _)| key).collect()
        }
        _ => return None,
    };

    let texts = cbor::tokens(reencoded).filter_map(|(_, token)| match token {
        CborToken::Text(text) => Some(text),
        _ => None,
    });
    let mut search = Search { kept: texts.collect(), ignored: None };

    // A type that skips whole elements, such as unknown variants, does so on purpose.
    keys.into_iter().all(|key| search.has_survived(key)).then_some(())?;
    search.ignored
}

struct Search<'b> {
    /// All names and strings of the second encoding.
    kept: BTreeSet<&'b str>,
    ignored: Option<(&'b [u8], Entry<'b>)>,
}

impl<'b> Search<'b> {
    /// Whether each text of the value was kept, outside the fields that its structs ignore.
    fn has_survived(&mut self, value: &'b [u8]) -> bool {
        match split_head(value) {
            Some((CborToken::Text(text), _)) => self.kept.contains(text),
            Some((CborToken::Array(_), list)) => items(list).all(|item| self.has_survived(item)),
            Some((CborToken::Map(_), map)) => {
                let (unknown, known): (Vec<_>, Vec<_>) = entries(map)
                    .partition(|(key, _)| text(key).is_some_and(|name| !self.kept.contains(name)));
                self.ignored = self.ignored.or(unknown.first().map(|entry| (value, *entry)));
                (unknown.is_empty() || !known.is_empty())
                    && known.into_iter().all(|(_, value)| self.has_survived(value))
            }
            _ => true,
        }
    }
}
