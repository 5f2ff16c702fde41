//! Encoding of the write-ahead log, and recovery from its bytes.
//!
//! The file has the magic bytes `nebvote1`, then records. A record has a [`RECORD_MARKER`], the
//! payload length (`u32`, little endian), the first 12 bytes of the payload's BLAKE3 hash, and the
//! payload: a postcard-encoded list of [`Change`]s.
//!
//! In format 2, the first record is a header. Its payload is [`HEADER_TAG`] and the *synced
//! length* (`u64`, little endian): the number of bytes that were durable when the header was
//! written. The header also decodes as an empty list of changes.
//!
//! Damage below the synced length is always corruption. Beyond it, and in format 1, recovery drops
//! an invalid tail only if a torn write can explain it.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::io;

use super::{Change, JournalContent};

/// The magic bytes at the start of the file.
pub(super) const MAGIC: &[u8] = b"nebvote1";
/// Marks the start of each record. These bytes are invalid UTF-8, so no string contains them.
const RECORD_MARKER: &[u8] = &[0xf5, 0x8e, 0xc1, 0xfa];
const HASH_BYTES: usize = 12;
/// The size of a record without its payload.
const RECORD_OVERHEAD_BYTES: usize = RECORD_MARKER.len() + size_of::<u32>() + HASH_BYTES;
/// Starts the header's payload. The first byte encodes an empty list.
const HEADER_TAG: &[u8] = b"\0synced";
/// The size of the magic bytes and the header.
pub(super) const HEADER_BYTES: usize =
    MAGIC.len() + RECORD_OVERHEAD_BYTES + HEADER_TAG.len() + size_of::<u64>();
/// The smallest unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;
// The header is overwritten in place, which must not tear.
const _: () = assert!(HEADER_BYTES <= SECTOR_BYTES);

/// Why a file may lack acknowledged writes.
#[derive(Debug, Eq, PartialEq, thiserror::Error)]
pub(crate) enum Corruption {
    #[error("the file is corrupt, or has an unknown format")]
    Magic,
    #[error("the file is corrupt at byte {0}")]
    Record(usize),
    #[error("the file is truncated after {0} bytes")]
    Truncated(usize),
}

/// Encodes the start of a file whose first `synced` bytes are durable.
pub(super) fn encode_header(synced: usize) -> io::Result<Vec<u8>> {
    let payload = [HEADER_TAG, &(synced as u64).to_le_bytes()].concat();
    Ok([MAGIC, &frame(&payload)?].concat())
}

pub(super) fn encode_record(changes: &[Change]) -> io::Result<Vec<u8>> {
    frame(&postcard::to_vec(changes).map_err(io::Error::other)?)
}

/// Encodes a compacted file: the header, and all of `content` in one record.
pub(super) fn encode_file(content: &JournalContent) -> io::Result<Vec<u8>> {
    let JournalContent { entries, values } = content.clone();
    let values = values.into_iter().map(|(name, value)| Change::Value(name, value));
    let entries = entries.into_iter().map(|(index, entry)| Change::Entry(index, entry));
    let record = encode_record(&values.chain(entries).collect::<Vec<_>>())?;
    Ok([encode_header(HEADER_BYTES + record.len())?, record].concat())
}

fn frame(payload: &[u8]) -> io::Result<Vec<u8>> {
    let length = u32::try_from(payload.len()).map_err(io::Error::other)?;
    Ok([RECORD_MARKER, &length.to_le_bytes(), &checksum(payload), payload].concat())
}

fn checksum(payload: &[u8]) -> [u8; HASH_BYTES] {
    let mut checksum = [0; HASH_BYTES];
    blake3::Hasher::new().update(payload).finalize_xof().fill(&mut checksum);
    checksum
}

/// Replays a file of either format, without its torn tail.
pub(super) fn recover(file: &[u8]) -> Result<JournalContent, Corruption> {
    let Some(records) = file.strip_prefix(MAGIC) else {
        let is_prefix = MAGIC.starts_with(file);
        return Err(if is_prefix { Corruption::Truncated(file.len()) } else { Corruption::Magic });
    };

    // The first record is never torn: it is a header, or may be the whole compacted state.
    let Some((first, _)) = split_record(records) else {
        return Err(Corruption::Record(MAGIC.len()));
    };
    let synced = first.strip_prefix(HEADER_TAG).and_then(|synced| synced.try_into().ok());
    let synced = synced.map_or(0, u64::from_le_bytes);
    if (file.len() as u64) < synced {
        return Err(Corruption::Truncated(file.len()));
    }

    let mut content = JournalContent::default();
    let mut tail = records;
    while let Some((payload, rest)) = split_record(tail) {
        let changes: Vec<Change> = postcard::from_bytes(payload)
            .map_err(|_| Corruption::Record(file.len() - tail.len()))?;
        changes.into_iter().for_each(|change| content.apply(change));
        tail = rest;
    }

    let end = file.len() - tail.len();
    if (end as u64) < synced || has_record(tail) || is_damaged_record(tail, end) {
        return Err(Corruption::Record(end));
    }
    Ok(content)
}

/// Returns the payload of the first record and the remaining bytes, if that record is valid.
pub(super) fn split_record(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.strip_prefix(RECORD_MARKER)?.split_first_chunk()?;
    let (hash, rest) = rest.split_first_chunk()?;
    let (payload, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    (checksum(payload) == *hash).then_some((payload, rest))
}

/// Whether a valid record starts anywhere in `tail`. Only the last write can be torn.
fn has_record(tail: &[u8]) -> bool {
    (0..tail.len()).any(|offset| tail.get(offset..).and_then(split_record).is_some())
}

/// Whether `tail`, at `offset` in the file, is a record that was written completely and damaged
/// later. A torn write is too short, or has a sector of zeros that never reached the disk.
fn is_damaged_record(tail: &[u8], offset: usize) -> bool {
    let Some((record_header, payload)) = tail.split_at_checked(RECORD_OVERHEAD_BYTES) else {
        return false;
    };
    let length = u32::try_from(payload.len()).unwrap_or(u32::MAX);
    let is_complete = record_header.starts_with(&[RECORD_MARKER, &length.to_le_bytes()].concat())
        || record_header.ends_with(&checksum(payload));
    let (first, rest) = tail.split_at(tail.len().min(SECTOR_BYTES - offset % SECTOR_BYTES));
    let mut sectors = std::iter::once(first).chain(rest.chunks(SECTOR_BYTES));
    is_complete && !sectors.any(|sector| sector.iter().all(|byte| *byte == 0))
}
