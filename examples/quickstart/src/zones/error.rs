//! Errors from loading and correcting a table.

use std::io;
use std::path::PathBuf;

/// A line of the table does not have the format of `zone1970.tab`. Nothing was loaded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file} line {line}: expected {expected} in column {column}, found {found}")]
pub struct ParseError {
    /// The file name as given by the caller, or `table` if the text is not from a file.
    pub file: String,
    /// The line of the error, from 1. For a table without rows: the line after the last one.
    pub line: usize,
    /// The tab-separated column of the error, from 1.
    pub column: usize,
    /// The expected text.
    pub expected: &'static str,
    /// The text that was found, shortened and with control characters escaped.
    pub found: String,
}

/// A data file could not be loaded. Data that was loaded before is unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LoadError {
    /// The file could not be read.
    #[error("cannot read {}: {error}", path.display())]
    Read {
        /// The path as given by the caller.
        path: PathBuf,
        /// The OS error.
        #[source]
        error: io::Error,
    },
    /// The file exceeds the size limit.
    #[error("cannot load {}: the file exceeds the limit of {limit} bytes", path.display())]
    TooLong {
        /// The path as given by the caller.
        path: PathBuf,
        /// The limit in bytes.
        limit: u64,
    },
    /// A line is malformed.
    #[error(transparent)]
    Parse(#[from] ParseError),
}

/// A correction was rejected. The table is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CorrectionError {
    /// No zone has this name.
    #[error("unknown time zone `{0}`")]
    UnknownZone(String),
    /// The comment is empty, too long, or holds a control character.
    #[error("a comment must be 1 to {limit} characters long, without tabs or line breaks")]
    BadComment {
        /// The limit in characters.
        limit: usize,
    },
}
