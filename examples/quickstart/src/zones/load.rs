//! Loads a table from disk.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use super::row::excerpt;
use super::{LoadError, ParseError, Table};

/// The maximum size of a data file in bytes. The IANA file is under 20 000 bytes.
pub const MAX_BYTES: u64 = 4 << 20;

impl Table {
    /// Loads the table in the file at `path`. Blocks on disk I/O.
    ///
    /// # Errors
    /// The file cannot be read, is longer than [`MAX_BYTES`], or a line is malformed; text that is
    /// not UTF-8 counts as malformed at the line of its first bad byte.
    pub fn load(path: impl AsRef<Path>) -> Result<Self, LoadError> {
        let path = path.as_ref();
        Ok(Self::parse(&text(path)?, &path.display().to_string())?)
    }
}

/// Reads the text of the file at `path`, only once, so that pipes work as well. Blocks on disk I/O.
///
/// # Errors
/// Like [`Table::load`], but rows are not parsed.
pub fn text(path: &Path) -> Result<String, LoadError> {
    String::from_utf8(read(path)?).map_err(|error| {
        let valid = error.utf8_error().valid_up_to();
        invalid_utf8_error(path.display().to_string(), error.as_bytes(), valid).into()
    })
}

fn read(path: &Path) -> Result<Vec<u8>, LoadError> {
    let failed = |error| LoadError::Read { path: path.to_owned(), error };
    let mut bytes = Vec::new();
    // Read one byte past the limit to detect oversized files, including endless devices.
    File::open(path)
        .and_then(|file| file.take(MAX_BYTES + 1).read_to_end(&mut bytes))
        .map_err(failed)?;
    if bytes.len() as u64 > MAX_BYTES {
        return Err(LoadError::TooLong { path: path.to_owned(), limit: MAX_BYTES });
    }
    Ok(bytes)
}

fn invalid_utf8_error(file: String, bytes: &[u8], valid: usize) -> ParseError {
    let (good, bad) = bytes.split_at(valid);
    let line_start = good.iter().rposition(|&b| b == b'\n').map_or(0, |at| at + 1);
    ParseError {
        file,
        line: 1 + good.iter().filter(|&&b| b == b'\n').count(),
        column: 1 + good[line_start..].iter().filter(|&&b| b == b'\t').count(),
        expected: "UTF-8 text",
        found: excerpt(&format!("byte {:#04x}", bad.first().copied().unwrap_or_default())),
    }
}
