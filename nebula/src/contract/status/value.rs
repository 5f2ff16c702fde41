//! The type [`Status`], the built-in statuses, and the [`Reference`] that correlates a withheld
//! error with its log entry.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use nebula_util::text::Safe;
use serde::de::{Deserialize, Deserializer, Error};
use serde::ser::{Serialize, Serializer};

/// The maximum length of a code, in bytes.
pub(super) const MAX_CODE_BYTES: usize = 64;
/// The key in the data that marks the message as internal.
const MESSAGE_VISIBILITY_KEY: &str = "nebula.sentence";
const INTERNAL_MESSAGE_MARKER: &str = "internal";
/// The code of a withheld status.
pub(super) const INTERNAL_ERROR_CODE: &str = "internal_error";

/// The outcome of a request: a machine-readable code, an HTTP status code, a human-readable
/// message, and data.
///
/// `Display` is one line with the code, the HTTP status code and the message: `not_found (404):
/// There is no user 7`. Control and other hidden characters are escaped. A withheld status adds its
/// reference: `internal_error (500): Internal error, reference 00c0ffee...`. `{:#}` adds a line for
/// each entry of the data.
///
/// A status is public or internal. An internal one is for logs and for the services of the cluster;
/// [`IntoStatus::public`](super::IntoStatus::public) returns its public part. A `Status` is one
/// pointer wide.
///
/// ```
/// use nebula::Status;
///
/// let status = Status::not_found("There is no user 7").with("user", 7);
/// assert_eq!((status.code(), status.http()), ("not_found", 404));
/// assert_eq!(status.to_string(), "not_found (404): There is no user 7");
/// ```
///
/// Each built-in status has a function with the name of its code, such as
/// [`not_found`](Self::not_found). An [`internal_error`](Self::internal_error) is not public.
///
/// # Serialization
///
/// In JSON, empty parts are left out:
/// `{"code":"not_found","http":404,"message":"Not found","data":{"user":"7"}}`. An internal status
/// is serialized with its details, so call `public()` first if it leaves the cluster.
/// [`to_bytes`](Self::to_bytes) is a compact, size-limited encoding.
#[derive(Clone, Eq, PartialEq)]
pub struct Status(pub(super) Box<StatusFields>);

/// The fields of a status. The code and the HTTP status code are always valid.
// The order of the fields is that of the binary encoding.
#[derive(Clone, Eq, PartialEq, serde::Serialize)]
pub(super) struct StatusFields {
    pub(super) code: Cow<'static, str>,
    pub(super) http: u16,
    pub(super) message: Cow<'static, str>,
    pub(super) data: BTreeMap<String, String>,
    pub(super) reference: Option<Reference>,
    pub(super) internal: bool,
}

impl Status {
    /// A public status with any code. The common ones have constructors of their own.
    ///
    /// A code has up to 64 letters `a` to `z`, digits, `_`, `-` and `.`. Other characters are
    /// converted (`Not found` becomes `not_found`), a longer code is truncated, and an empty one
    /// becomes `unknown`. An HTTP status code outside 100..=599 becomes 500. An empty message
    /// becomes the default message of the code, or the code itself.
    pub fn new(
        code: impl Into<Cow<'static, str>>,
        http: u16,
        message: impl Into<Cow<'static, str>>,
    ) -> Self {
        let code = normalize_code(code.into());
        let mut message = message.into();
        if message.is_empty() {
            message = default_message(&code).map_or_else(|| code.clone(), Cow::Borrowed);
        }
        let http = if is_valid_http_status(http) { http } else { 500 };
        let data = BTreeMap::new();
        Self(Box::new(StatusFields { code, http, message, data, reference: None, internal: false }))
    }

    /// The status that replaces an internal one for clients outside the cluster. It contains only
    /// the reference.
    pub fn withheld(reference: Reference) -> Self {
        let mut status = Self::new(INTERNAL_ERROR_CODE, 500, "");
        status.0.reference = Some(reference);
        status
    }

    /// Adds an entry to the data. A second value for a key replaces the first. Values are stored as
    /// strings.
    #[must_use = "this returns the modified status"]
    pub fn with(mut self, key: impl Into<String>, value: impl fmt::Display) -> Self {
        self.0.data.insert(key.into(), value.to_string());
        self
    }

    /// Marks the status as internal: it is not shown outside the cluster.
    #[must_use = "this returns the modified status"]
    pub fn internal(mut self) -> Self {
        self.0.internal = true;
        self
    }

    /// Sets a message that is not shown outside the cluster, even if the rest of the status is
    /// public. The flag is stored as a data entry, so that it is sent with the status.
    pub(crate) fn with_internal_message(mut self, message: impl fmt::Display) -> Self {
        self.0.message = message.to_string().into();
        self.with(MESSAGE_VISIBILITY_KEY, INTERNAL_MESSAGE_MARKER)
    }

    /// If the message is marked as internal, replaces it with the code's default message.
    pub(super) fn with_public_message(mut self) -> Self {
        if self.get(MESSAGE_VISIBILITY_KEY) == Some(INTERNAL_MESSAGE_MARKER) {
            self.0.data.remove(MESSAGE_VISIBILITY_KEY);
            let default = default_message(&self.0.code);
            self.0.message = default.map_or_else(|| self.0.code.clone(), Cow::Borrowed);
        }
        self
    }

    /// The machine-readable code, such as `not_found`.
    pub fn code(&self) -> &str {
        &self.0.code
    }

    /// The HTTP status code, in 100..=599.
    pub fn http(&self) -> u16 {
        self.0.http
    }

    /// The human-readable message. It may come from another node and, unlike in `Display`, is not
    /// escaped.
    pub fn message(&self) -> &str {
        &self.0.message
    }

    /// The data, sorted by key.
    pub fn data(&self) -> impl ExactSizeIterator<Item = (&str, &str)> {
        self.0.data.iter().map(|(key, value)| (&**key, &**value))
    }

    /// The value of this key in the data.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.0.data.get(key).map(String::as_str)
    }

    /// The reference under which the details are logged on the node that withheld them. `None` if
    /// nothing was withheld.
    pub fn reference(&self) -> Option<Reference> {
        self.0.reference
    }

    /// Whether the status may be shown outside the cluster: it is not marked as internal, and if it
    /// is an `internal_error`, its details are already withheld.
    pub fn is_public(&self) -> bool {
        !self.0.internal && (self.0.code != INTERNAL_ERROR_CODE || self.0.reference.is_some())
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let StatusFields { code, http, message, data, reference, .. } = &*self.0;
        write!(f, "{code} ({http}): {}", Safe(message))?;
        if let Some(reference) = reference {
            write!(f, ", reference {reference}")?;
        }
        if f.alternate() {
            for (key, value) in data {
                write!(f, "\n  {}: {}", Safe(key), Safe(value))?;
            }
        }
        Ok(())
    }
}

impl fmt::Debug for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let StatusFields { code, http, message, data, reference, internal } = &*self.0;
        f.debug_struct("Status")
            .field("code", code)
            .field("http", http)
            .field("message", message)
            .field("data", data)
            .field("reference", reference)
            .field("internal", internal)
            .finish()
    }
}

impl std::error::Error for Status {}

/// Whether the text is a valid code.
pub(super) fn is_valid_code(text: &str) -> bool {
    (1..=MAX_CODE_BYTES).contains(&text.len()) && text.chars().all(is_code_char)
}

/// Whether the number is a valid HTTP status code.
pub(super) fn is_valid_http_status(number: u16) -> bool {
    (100..=599).contains(&number)
}

fn is_code_char(c: char) -> bool {
    matches!(c, 'a'..='z' | '0'..='9' | '_' | '-' | '.')
}

fn normalize_code(text: Cow<'static, str>) -> Cow<'static, str> {
    if is_valid_code(&text) {
        return text;
    }
    let letters = text.chars().map(|c| c.to_ascii_lowercase()).take(MAX_CODE_BYTES);
    let code: String = letters.map(|c| if is_code_char(c) { c } else { '_' }).collect();
    if code.is_empty() { "unknown".into() } else { code.into() }
}

/// A row of the table: code, HTTP status code, default message.
pub(super) type BuiltinStatus = (&'static str, u16, &'static str);

/// Constructors of `plain` statuses take a message, constructors of `named` statuses take a name to
/// insert into the message, and constructors of `fixed` statuses take no argument.
macro_rules! table {
    (
        fixed { $($fixed:ident $fixed_http:literal $fixed_text:literal,)* }
        plain { $($plain:ident $plain_http:literal $plain_text:literal,)* }
        named { $($named:ident $named_http:literal $named_text:literal $key:literal $form:literal,)* }
    ) => {
        pub(super) const BUILTIN_STATUSES: &[BuiltinStatus] = &[
            $((stringify!($fixed), $fixed_http, $fixed_text),)*
            $((stringify!($plain), $plain_http, $plain_text),)*
            $((stringify!($named), $named_http, $named_text),)*
        ];

        /// The built-in statuses.
        impl Status {
            $(
                #[doc = concat!(
                    "The built-in `", stringify!($fixed), "`, ", $fixed_http, ": *", $fixed_text,
                    "*."
                )]
                pub fn $fixed() -> Self {
                    Self::new(stringify!($fixed), $fixed_http, $fixed_text)
                }
            )*
            $(
                #[doc = concat!(
                    "The built-in `", stringify!($plain), "`, ", $plain_http, ", with a custom \
                     message, or *", $plain_text, "* if the message is empty."
                )]
                pub fn $plain(message: impl Into<Cow<'static, str>>) -> Self {
                    Self::new(stringify!($plain), $plain_http, message)
                }
            )*
            $(
                #[doc = concat!(
                    "The built-in `", stringify!($named), "`, ", $named_http, ". `name` appears \
                     in the message (*", $form, "*) and under `", $key, "` in the data."
                )]
                pub fn $named(name: impl fmt::Display) -> Self {
                    Self::new(stringify!($named), $named_http, format!($form, name))
                        .with($key, name)
                }
            )*
        }
    };
}

table! {
    fixed {
        ok 200 "Success",
        created 201 "Created",
        deleted 200 "Deleted",
    }
    plain {
        bad_request 400 "Bad request",
        unauthorized 401 "Unauthorized",
        forbidden 403 "Forbidden",
        not_found 404 "Not found",
        timeout 408 "Timeout",
        conflict 409 "Conflict",
        too_large 413 "Too large",
        too_many_requests 429 "Too many requests",
        cancelled 499 "Cancelled",
        internal_error 500 "Internal error",
        not_implemented 501 "Not implemented",
        service_not_available 503 "Service not available",
    }
    named {
        field_invalid 400 "A field is invalid" "field" "Field `{}` is invalid",
        field_missing 400 "A field is missing" "field" "Field `{}` is missing",
        field_unknown 400 "A field is unknown" "field" "Field `{}` is unknown",
        parameter_invalid 400 "A parameter is invalid" "parameter" "Parameter `{}` is invalid",
        parameter_missing 400 "A parameter is missing" "parameter" "Parameter `{}` is missing",
        resource_invalid 400 "The resource is invalid" "resource" "Resource `{}` is invalid",
        method_not_allowed 405 "Method not allowed" "method" "Method `{}` is not allowed",
        service_not_found 409 "Service not found" "service" "Service `{}` is not found",
    }
}

/// The default message of a code.
pub(super) fn default_message(code: &str) -> Option<&'static str> {
    BUILTIN_STATUSES.iter().find(|(known, _, _)| *known == code).map(|(_, _, text)| *text)
}

/// Correlation id of a failure whose details are withheld. It has 128 bits, and is unique as long
/// as the bits are random.
///
/// `Display` is 32 hexadecimal digits. Serde uses the same text in human-readable formats, and 16
/// bytes in others.
#[derive(Clone, Copy, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Reference(u128);

impl Reference {
    /// Creates a reference from these bits, which must be random or otherwise unique.
    pub const fn from_bits(bits: u128) -> Self {
        Self(bits)
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for Reference {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.collect_str(self)
        } else {
            self.0.to_be_bytes().serialize(serializer)
        }
    }
}

/// Reads the 32 hexadecimal digits of `Display`, or 16 bytes in formats that are not
/// human-readable.
///
/// # Errors
///
/// Returns an error for any other text.
impl<'de> Deserialize<'de> for Reference {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !deserializer.is_human_readable() {
            return <[u8; 16]>::deserialize(deserializer)
                .map(|bytes| Self(u128::from_be_bytes(bytes)));
        }
        let text = String::deserialize(deserializer)?;
        let is_valid_hex = text.len() == 32 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
        let bits = is_valid_hex.then(|| u128::from_str_radix(&text, 16).ok()).flatten();
        bits.map(Self).ok_or_else(|| D::Error::custom("a reference must be 32 hexadecimal digits"))
    }
}
