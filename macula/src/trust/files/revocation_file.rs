//! Files of revocations: one PEM block (RFC 7468) per entry, each after a line for readers.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use nebula_util::discard::Discard as _;
use nebula_util::utc::Utc;

use super::folder::{check_block_starts, invalid, read_text};
use crate::identity::file::{PrivateFile, create_private_dir};
use crate::trust::TrustError;
use crate::trust::certificates::time::system_time;
use crate::trust::revocation::{EncodedEntry, MAX_ENTRY_BYTES, MAX_REVOCATIONS};

const BEGIN: &str = "-----BEGIN MACULA REVOCATION-----";
const END: &str = "-----END MACULA REVOCATION-----";
/// A file also keeps the entries of CAs that the node does not trust now.
const MAX_ENTRIES: usize = 2 * MAX_REVOCATIONS;
const MAX_FILE_BYTES: usize = MAX_ENTRIES * 2 * MAX_ENTRY_BYTES;

pub(crate) fn encode(entries: &[Bytes]) -> String {
    let mut text = String::new();
    for bytes in entries {
        let Some(entry) = EncodedEntry::decode(bytes) else { continue };
        let issued_until = Utc(system_time(entry.issued_until));
        writeln!(text, "# {}, issued up to {issued_until}\n{BEGIN}", entry.name)
            .discard("writing to a string cannot fail");
        for line in bytes.chunks(48) {
            writeln!(text, "{}", STANDARD.encode(line)).discard("writing to a string cannot fail");
        }
        writeln!(text, "{END}").discard("writing to a string cannot fail");
    }
    text
}

/// Decodes the entries without verifying them.
pub(crate) fn decode(text: &str) -> Result<Vec<Bytes>, &'static str> {
    let mut entries = Vec::new();
    let mut block: Option<String> = None;
    for line in text.split(['\r', '\n']).map(str::trim) {
        match (&mut block, line) {
            (None, BEGIN) => block = Some(String::new()),
            (None, _) if line.is_empty() || line.starts_with('#') => {}
            (None, _) => return Err("expected only comments and `MACULA REVOCATION` blocks"),
            (Some(_), END) if entries.len() == MAX_ENTRIES => return Err("too many revocations"),
            (Some(base64_text), END) => {
                let bytes = STANDARD.decode(base64_text).ok();
                let bytes = bytes.filter(|bytes| EncodedEntry::decode(bytes).is_some());
                entries.push(bytes.ok_or("a revocation is malformed")?.into());
                block = None;
            }
            (Some(base64_text), _) => base64_text.push_str(line),
        }
    }
    block.map_or(Ok(entries), |_| Err("the last revocation is truncated"))
}

/// Reads a file, which may be missing.
pub(crate) fn read(path: &Path) -> Result<Vec<Bytes>, TrustError> {
    let text = read_text(path, MAX_FILE_BYTES)?.unwrap_or_default();
    check_block_starts(path, &text)?;

    let remedy = "replace the file with the output of `nebula revoke --export`";
    decode(&text).map_err(|reason| invalid(path, format!("{reason}; {remedy}")))
}

/// Whether `stored` revokes everything that `entries` revoke.
pub(crate) fn covers(stored: &[Bytes], entries: &[Bytes]) -> bool {
    let stored = latest_times(stored);
    latest_times(entries)
        .iter()
        .all(|(name, time)| stored.get(name).is_some_and(|latest| latest >= time))
}

fn latest_times(entries: &[Bytes]) -> BTreeMap<&str, u64> {
    let mut times = BTreeMap::new();
    for entry in entries.iter().filter_map(|bytes| EncodedEntry::decode(bytes)) {
        let time = times.entry(entry.name).or_default();
        *time = entry.issued_until.max(*time);
    }
    times
}

/// Atomically adds entries to a file. Other entries are kept unless these supersede them, because
/// several nodes may share the file.
pub(crate) fn merge_into(path: &Path, entries: &[Bytes]) -> Result<(), TrustError> {
    let stored = read(path)?;
    let new_times = latest_times(entries);
    let is_superseded = |bytes: &Bytes| {
        EncodedEntry::decode(bytes).is_none_or(|entry| {
            new_times.get(entry.name).is_some_and(|time| *time >= entry.issued_until)
        })
    };
    let retained = stored.iter().filter(|bytes| !is_superseded(bytes));
    let merged = Vec::from_iter(entries.iter().chain(retained).take(MAX_ENTRIES).cloned());
    if merged == stored {
        return Ok(());
    }
    let file = PrivateFile::new(path);
    create_private_dir(file.directory())?;
    Ok(file.replace(encode(&merged).as_bytes())?)
}
