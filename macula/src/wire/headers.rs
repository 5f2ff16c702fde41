//! Request and reply headers.
//!
//! Protocol: a *header block* is the text of the headers, which may follow a [field section](fields).
//! That section is announced by a zero byte and its length (`u16`).
//!
//! The text is a sequence of entries sorted by key. An entry consists of the key length (one byte,
//! never zero), the value length (two bytes, low seven bits first), the key and the value. Every
//! length byte is below 128, so the whole text is valid UTF-8.

pub(crate) mod fields;

use std::cell::RefCell;
use std::fmt;
use std::sync::Arc;

/// Maximum number of headers per message.
pub const MAX_HEADERS: usize = 32;
/// Maximum length of a header key in bytes. Keys must not be empty.
const MAX_HEADER_KEY_BYTES: usize = 64;
/// Maximum length of a header value in bytes. Values may be empty.
pub const MAX_HEADER_VALUE_BYTES: usize = 8 << 10;
/// Maximum total size of a message's headers in bytes. Each header counts as its key and value plus
/// three bytes.
pub const MAX_HEADERS_BYTES: usize = 16 << 10;

/// Maximum length of an optional header's value, so that it leaves space for the necessary ones.
const MAX_OPTIONAL_VALUE_BYTES: usize = 1 << 10;
/// The size of an entry's length fields.
const LENGTH_FIELDS_BYTES: usize = 3;
/// The size of the zero byte and the length that announce a field section.
const SECTION_PREFIX_BYTES: usize = 3;

/// String key-value metadata sent with a call, such as `traceparent`. Limited to [`MAX_HEADERS`]
/// entries and [`MAX_HEADERS_BYTES`] in total.
///
/// Keys are lower-case RFC 9110 tokens of at most 64 bytes. Values are
/// arbitrary strings of at most [`MAX_HEADER_VALUE_BYTES`] bytes. Keys are unique and sorted.
/// Cloning is cheap, and empty headers do not allocate.
///
/// The protocol's own control data travels in typed fields next to the headers. Fields do not
/// count against these limits, and only the methods that name them see them.
// Most calls have no headers but carry this field, so it is kept pointer-sized.
#[derive(Clone, Default, Eq, PartialEq)]
pub struct Headers(Option<Arc<Sections>>);

/// The encoded headers and fields. At least one of the two is not empty.
#[derive(Clone, Default, Eq, PartialEq)]
struct Sections {
    text: Box<str>,
    fields: Vec<u8>,
}

impl Headers {
    /// Creates empty headers.
    pub const fn new() -> Self {
        Self(None)
    }

    /// Returns `true` if there are no headers.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.text().is_empty()
    }

    /// Returns `true` if there are neither headers nor fields.
    #[inline]
    pub fn is_blank(&self) -> bool {
        self.0.is_none()
    }

    /// The number of headers.
    pub fn len(&self) -> usize {
        self.iter().count()
    }

    /// Returns the value of `key`. The lookup is case-sensitive, so `key` must be lower-case.
    #[inline]
    pub fn get(&self, key: &str) -> Option<&str> {
        if self.is_blank() { None } else { self.find(key) }
    }

    fn find(&self, key: &str) -> Option<&str> {
        self.iter().find(|(existing_key, _)| *existing_key == key).map(|(_, value)| value)
    }

    /// Iterates over the keys and values, sorted by key.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        HeaderBlockIter(self.text())
    }

    /// Inserts a header, replacing any previous value.
    ///
    /// # Errors
    /// Fails if the key is not a lower-case token or a limit is exceeded. The headers are left
    /// unchanged.
    pub fn insert(&mut self, key: &str, value: &str) -> Result<(), HeaderError> {
        check(key, value)?;
        let size = |key: &str, value: &str| LENGTH_FIELDS_BYTES + key.len() + value.len();
        let mut count = 1;
        let mut bytes = size(key, value);
        for (key, value) in self.without(key) {
            count += 1;
            bytes += size(key, value);
        }
        if count > MAX_HEADERS {
            return Err(HeaderError::TooMany);
        }
        if bytes > MAX_HEADERS_BYTES {
            return Err(HeaderError::TooLarge { bytes });
        }
        let mut block = String::with_capacity(bytes);
        let mut new = Some((key, value));
        for (existing_key, old) in self.without(key) {
            if let Some((key, value)) = new.take_if(|(key, _)| *key < existing_key) {
                put(&mut block, key, value);
            }
            put(&mut block, existing_key, old);
        }
        if let Some((key, value)) = new {
            put(&mut block, key, value);
        }
        *self = Self::from_sections(block.into(), self.field_section());
        Ok(())
    }

    /// Inserts a non-essential header, such as trace context. Returns `false` and changes nothing
    /// if the header is invalid, does not fit, or has a value of over 1 KiB.
    pub fn insert_optional(&mut self, key: &str, value: &str) -> bool {
        value.len() <= MAX_OPTIONAL_VALUE_BYTES && self.insert(key, value).is_ok()
    }

    /// Removes a header, and returns whether it was present.
    pub fn remove(&mut self, key: &str) -> bool {
        if self.get(key).is_none() {
            return false;
        }
        let mut block = String::with_capacity(self.text().len());
        self.without(key).for_each(|(key, value)| put(&mut block, key, value));
        *self = Self::from_sections(block.into(), self.field_section());
        true
    }

    fn without(&self, key: &str) -> impl Iterator<Item = (&str, &str)> {
        self.iter().filter(move |(existing_key, _)| *existing_key != key)
    }

    fn from_sections(text: Box<str>, fields: &[u8]) -> Self {
        let is_blank = text.is_empty() && fields.is_empty();
        Self((!is_blank).then(|| Arc::new(Sections { text, fields: fields.into() })))
    }

    /// The encoded headers, at most [`MAX_HEADERS_BYTES`].
    #[inline]
    fn text(&self) -> &str {
        self.0.as_ref().map_or("", |sections| &sections.text)
    }

    fn field_section(&self) -> &[u8] {
        self.0.as_ref().map_or(&[], |sections| &sections.fields)
    }

    /// The length of the block in bytes.
    #[inline]
    pub(crate) fn block_len(&self) -> usize {
        let Some(Sections { text, fields }) = self.0.as_deref() else { return 0 };
        text.len() + fields.len() + if fields.is_empty() { 0 } else { SECTION_PREFIX_BYTES }
    }

    pub(crate) fn put_block(&self, out: &mut Vec<u8>) {
        let fields = self.field_section();
        if !fields.is_empty() {
            out.push(0);
            out.extend_from_slice(&(fields.len() as u16).to_le_bytes());
            out.extend_from_slice(fields);
        }
        out.extend_from_slice(self.text().as_bytes());
    }

    #[cfg(any(test, feature = "fleets", feature = "fuzzing"))]
    pub(crate) fn to_block(&self) -> Vec<u8> {
        let mut block = Vec::with_capacity(self.block_len());
        self.put_block(&mut block);
        block
    }

    /// Parses a non-empty block. Returns `None` if it is malformed or exceeds a limit.
    pub(crate) fn read(block: &[u8]) -> Option<Self> {
        let (fields, text) = match *block {
            [] => return None,
            [0, length, 0, ref section @ ..] if section.len() == length.into() => {
                return Self::read_fields(section);
            }
            [0, low, high, ref rest @ ..] => {
                let length = u16::from_le_bytes([low, high]).into();
                rest.split_at_checked(length).filter(|(section, _)| fields::is_valid(section))?
            }
            _ => (&[][..], block),
        };
        if text.len() > MAX_HEADERS_BYTES {
            return None;
        }

        let text = std::str::from_utf8(text).ok()?;
        let mut entries = HeaderBlockIter(text);
        let mut last = "";
        for (index, (key, value)) in entries.by_ref().enumerate() {
            // Strict order rules out duplicates. Keys are never empty, so the first one passes too.
            if index == MAX_HEADERS || check(key, value).is_err() || key <= last {
                return None;
            }
            last = key;
        }
        entries.0.is_empty().then(|| Self::from_sections(text.into(), fields))
    }

    /// Parses a short block without text. The casts of a burst have the same, and share one copy.
    fn read_fields(section: &[u8]) -> Option<Self> {
        thread_local!(static LAST: RefCell<Headers> = const { RefCell::new(Headers::new()) });
        LAST.with_borrow_mut(|last| {
            if last.is_blank() || last.field_section() != section {
                *last =
                    fields::is_valid(section).then(|| Self::from_sections("".into(), section))?;
            }
            Some(last.clone())
        })
    }
}

impl fmt::Debug for Headers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

/// Why a header was rejected. The headers are left unchanged.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum HeaderError {
    /// The key is empty, too long, or not a token in lower case.
    #[error(
        "header key must be 1 to {MAX_HEADER_KEY_BYTES} bytes of `a`-`z`, `0`-`9` and \
         `!#$%&'*+-.^_`|~`"
    )]
    Key,
    /// The value is too long.
    #[error(
        "header value is {bytes} bytes, exceeding the limit of \
         {MAX_HEADER_VALUE_BYTES}; shorten it"
    )]
    Value {
        /// The value's length in bytes.
        bytes: usize,
    },
    /// The maximum number of headers is reached.
    #[error("too many headers: the limit is {MAX_HEADERS} per message; remove one first")]
    TooMany,
    /// The total size limit would be exceeded.
    #[error(
        "headers would total {bytes} bytes, exceeding the limit of \
         {MAX_HEADERS_BYTES}; shorten them"
    )]
    TooLarge {
        /// The resulting total size in bytes.
        bytes: usize,
    },
}

/// An iterator over the entries of a block.
struct HeaderBlockIter<'a>(&'a str);

impl<'a> Iterator for HeaderBlockIter<'a> {
    type Item = (&'a str, &'a str);

    fn next(&mut self) -> Option<Self::Item> {
        let [key_len, low, high] = *self.0.as_bytes().first_chunk::<LENGTH_FIELDS_BYTES>()?;
        let key_end = LENGTH_FIELDS_BYTES + usize::from(key_len);
        let end = key_end + usize::from(low) + (usize::from(high) << 7);
        let entry = self.0.get(LENGTH_FIELDS_BYTES..key_end).zip(self.0.get(key_end..end))?;
        self.0 = self.0.get(end..)?;
        Some(entry)
    }
}

fn put(block: &mut String, key: &str, value: &str) {
    let low_seven_bits = |length: usize| char::from((length & 0x7f) as u8);
    block.push(low_seven_bits(key.len()));
    block.push(low_seven_bits(value.len()));
    block.push(low_seven_bits(value.len() >> 7));
    block.push_str(key);
    block.push_str(value);
}

fn check(key: &str, value: &str) -> Result<(), HeaderError> {
    let is_token_byte = |byte: u8| match byte {
        b'a'..=b'z' | b'0'..=b'9' => true,
        _ => b"!#$%&'*+-.^_`|~".contains(&byte),
    };
    if !(1..=MAX_HEADER_KEY_BYTES).contains(&key.len()) || !key.bytes().all(is_token_byte) {
        return Err(HeaderError::Key);
    }
    match value.len() {
        bytes if bytes > MAX_HEADER_VALUE_BYTES => Err(HeaderError::Value { bytes }),
        _ => Ok(()),
    }
}

#[cfg(test)]
pub(crate) mod tests;
