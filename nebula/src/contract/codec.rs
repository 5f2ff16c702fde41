//! The wire encodings, for code that stores or sends values itself.
//!
//! Calls choose an encoding without this module. Use it for values that are encoded once and then
//! sent to many nodes, or written to a file.
//!
//! ```
//! use nebula::codec::{self, Format};
//!
//! # fn main() -> nebula::Result<()> {
//! let bytes = codec::encode(&("ada".to_owned(), 7_u32), Format::Postcard)?;
//! assert_eq!(codec::decode::<(String, u32)>(&bytes, Format::Postcard)?, ("ada".to_owned(), 7));
//! # Ok(())
//! # }
//! ```
//!
//! | format | between programs with | size |
//! |---|---|---|
//! | [`Format::Postcard`] | equal types: compare their [`type_key`] | short, without names |
//! | [`Format::Cbor`] | types that differ as serde allows: new fields with defaults, other order | longer, with the names of fields and variants |
//!
//! # Probing
//!
//! nebula learns the structure of a type by deserializing invented values. Its panic hook silences
//! the panics that they cause, and forwards all others to yours. With `panic = "abort"`, such a
//! panic has these costs, which you avoid by returning an error, as with `#[serde(try_from)]`:
//!
//! - The methods that use the type send field names, and have no JSON schemas.
//! - The probing thread is parked permanently, and keeps its locks. A later `std::panic::set_hook`
//!   or `take_hook` blocks, and while it does, a real panic hangs too.
//!
//! With `NEBULA_PROBING=0`, all calls send field names, which is slower, and have no schemas. The
//! check for lost values still decodes edited copies of a received value.
//!
//! # Supported types
//!
//! Any type that serde supports can be sent, including `untagged`, `tag`, `flatten`,
//! `skip_serializing_if`, `serde_json::Value`, `Box<RawValue>`, maps with any key type, `i128`,
//! nested options and NaN. The exceptions are:
//!
//! | value | result |
//! |---|---|
//! | a value that is nested more than 320 levels deep; each struct, list, `Some` and non-unit variant adds a level | an error before sending; for a reply, after the method has run |
//! | a value below 128 levels that is inside `untagged`, `tag`, `flatten` or a `Value`, or whose types need over 1 MiB of stack | rejected |
//! | a value whose `Serialize` is lossy, such as an IPv6 address with a scope | arrives without the omitted part |
//! | an integer wider than 64 bits or a `RawValue`, inside `untagged`, `tag` or `flatten` | rejected |
//! | NaN or infinity in the reply to a call by name | an error, because JSON cannot represent them |

use bytes::Bytes;
pub use nebula_codec::Format;
use nebula_codec::size_limit::count_discarded;
pub use nebula_codec::wire::Wire;
use nebula_codec::{shape, wire};
#[cfg(feature = "json")]
use nebula_schema as schema;
use nebula_util::panics::catch_panic;

use crate::contract::error::impl_into_error;

/// An encoding or decoding error. `Display` gives the reason.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{reason}")]
pub struct CodecError {
    reason: String,
    needs_names: bool,
    is_too_deep: bool,
}

impl CodecError {
    pub(crate) fn new(reason: String) -> Self {
        Self { reason, needs_names: false, is_too_deep: false }
    }

    /// Whether the value can be encoded with [`Format::Cbor`], though not with
    /// [`Format::Postcard`].
    pub(crate) fn needs_field_names(&self) -> bool {
        self.needs_names
    }

    /// Whether the value is nested so deeply that a normal drop may overflow the stack. Drop it
    /// with `nebula_codec::drop_deep`.
    pub(crate) fn is_too_deep(&self) -> bool {
        self.is_too_deep
    }
}

impl_into_error!(CodecError);

/// Encodes a value. It does not check that the value can be decoded again: [`encode_checked`] does.
///
/// # Errors
///
/// Fails if the value's `Serialize` fails or panics, if the value nests deeper than 320 levels, or
/// if the format cannot represent it.
pub fn encode<T: Wire>(value: &T, format: Format) -> Result<Bytes, CodecError> {
    wire::encode_to_bytes(|out| encode_into(value, format, out))
}

/// Encodes a value and verifies the round trip. Use it for data that you store: compared to
/// [`encode`], it costs an extra decode, and with [`Format::Postcard`] also a second encode.
///
/// ```
/// use nebula::codec::{self, Format};
///
/// #[derive(serde::Deserialize, serde::Serialize)]
/// struct Login {
///     #[serde(skip_serializing)]
///     password: String,
/// }
///
/// let login = Login { password: "secret".into() };
/// assert!(codec::encode(&login, Format::Cbor).is_ok());
/// let error = codec::encode_checked(&login, Format::Cbor).unwrap_err();
/// assert!(error.to_string().contains("`password`"));
/// ```
///
/// # Errors
///
/// As for [`encode`], or if the value's `Deserialize` cannot read what was written.
pub fn encode_checked<T: Wire>(value: &T, format: Format) -> Result<Bytes, CodecError> {
    let bytes = encode(value, format)?;
    check_round_trip(value, &bytes, format)?;
    Ok(bytes)
}

/// Like [`encode`], but appends the value to `out`, without a delimiter. After an error, `out` may
/// end with a part of the value.
///
/// # Errors
///
/// As for [`encode`].
pub(crate) fn encode_into<T: Wire>(
    value: &T,
    format: Format,
    out: &mut Vec<u8>,
) -> Result<(), CodecError> {
    // A `Serialize` impl may call this function, and needs the whole result.
    encode_at_most(value, format, usize::MAX, out).map(drop)
}

/// Like [`encode_into`], but stops appending once the value exceeds `limit` bytes. Returns the number
/// of bytes that are then missing.
pub(crate) fn encode_at_most<T: Wire>(
    value: &T,
    format: Format,
    limit: usize,
    out: &mut Vec<u8>,
) -> Result<usize, CodecError> {
    write_at_most(limit, out, |out| wire::encode(value, format, out))
}

/// Like [`encode_at_most`], for a value that a program with another type may read.
#[cfg(any(feature = "events", feature = "shared-state"))]
pub(crate) fn encode_message<T: Wire>(
    value: &T,
    format: Format,
    limit: usize,
    out: &mut Vec<u8>,
) -> Result<usize, CodecError> {
    write_at_most(limit, out, |out| wire::encode_message(value, format, out))
}

/// Like [`decode`], but rejects a message of which `T` would lose a value.
#[cfg(any(feature = "events", feature = "shared-state"))]
pub(crate) fn decode_message<T: Wire>(bytes: &[u8], format: Format) -> Result<T, String> {
    catch_panic(|| wire::decode_message(bytes, format))
}

fn write_at_most(
    limit: usize,
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>) -> Result<(), wire::Unencodable>,
) -> Result<usize, CodecError> {
    let mut flags = (false, false);
    let (encoded, discarded) = count_discarded(limit.saturating_add(out.len()), || {
        catch_panic(|| {
            write(out).inspect_err(|error| flags = (error.needs_names(), error.is_too_deep()))
        })
    });
    let (needs_names, is_too_deep) = flags;
    encoded.map(|()| discarded).map_err(|reason| CodecError { reason, needs_names, is_too_deep })
}

/// Checks that `bytes`, the encoding of `value`, can be decoded.
pub(crate) fn check_round_trip<T: Wire>(
    value: &T,
    bytes: &[u8],
    format: Format,
) -> Result<(), CodecError> {
    let decode_error = |error| format!("cannot decode the encoded value: {error}");
    if format == Format::Cbor {
        return decode::<T>(bytes, format)
            .map(drop)
            .map_err(|error| CodecError::new(decode_error(error)));
    }
    let by_position = round_trips::<T>(bytes, format);
    if by_position == Ok(true) {
        return Ok(());
    }
    let mut named = Vec::new();
    let by_name = encode_into(value, Format::Cbor, &mut named)
        .and_then(|()| round_trips::<T>(&named, Format::Cbor));
    let (reason, needs_names) = match (by_position, by_name) {
        (Ok(_), Ok(true)) => {
            ("without field names it would decode to a different value".to_owned(), true)
        }
        // The type does not round-trip exactly in either format.
        (Ok(_), _) => return Ok(()),
        (Err(error), Ok(_)) => (decode_error(error), true),
        // Prefer the CBOR error, which names the field.
        (Err(_), Err(error)) => (decode_error(error), false),
    };
    Err(CodecError { reason, needs_names, is_too_deep: false })
}

/// Whether re-encoding the value in `bytes` yields the same bytes, in any order, since the
/// iteration order of a `HashMap` varies.
fn round_trips<T: Wire>(bytes: &[u8], format: Format) -> Result<bool, CodecError> {
    let mut reencoded = Vec::with_capacity(bytes.len());
    encode_into(&decode::<T>(bytes, format)?, format, &mut reencoded)?;
    Ok(reencoded == bytes || byte_histogram(&reencoded) == byte_histogram(bytes))
}

fn byte_histogram(bytes: &[u8]) -> [usize; 256] {
    let mut counts = [0; 256];
    bytes.iter().for_each(|byte| counts[usize::from(*byte)] += 1);
    counts
}

/// Decodes a value, which must consume all of `bytes`. The input may be untrusted: memory use is
/// bounded by the size of the encoding.
///
/// # Errors
///
/// Fails if the bytes are not a value of this type, or if its `Deserialize` fails or panics.
pub fn decode<T: Wire>(bytes: &[u8], format: Format) -> Result<T, CodecError> {
    catch_panic(|| wire::decode(bytes, format)).map_err(CodecError::new)
}

/// A hash of the names, order and kinds of all fields and variants inside `T`. Two programs with
/// equal keys can exchange values in [`Format::Postcard`]. `None` if `T` must be encoded with field
/// names.
///
/// Computing it takes up to a few milliseconds, so do it once for each type.
pub fn type_key<T: Wire>() -> Option<u64> {
    shape::shape_of::<T>().ok()
}

/// The JSON schema (draft 2020-12) of `T`, with its structs and enums in `$defs`. Needs the feature
/// `json`.
///
/// The schema is inferred by serializing and deserializing samples, which takes up to a few
/// milliseconds. A part that cannot be inferred accepts more values than the type does, and has a
/// `description` that begins with `Not described`. It does not use `schemars`. See
/// [Schemas](crate::guide::schemas).
///
/// A wrong `format` breaks clients, so a string gets one only if its type reads and writes exactly
/// that format. `url::Url` and chrono's `NaiveDateTime` and `NaiveTime` therefore have none.
///
/// ```
/// #[derive(serde::Deserialize, serde::Serialize)]
/// struct User {
///     name: String,
///     age: Option<u8>,
/// }
///
/// let schema = nebula::codec::json_schema::<User>();
/// assert_eq!(schema["$ref"], "#/$defs/User");
/// assert_eq!(schema["$defs"]["User"]["required"], serde_json::json!(["name"]));
/// ```
///
/// # Attributes
///
/// - `alias` is listed in a field's `x-aliases`. In an enum, it counts as a variant.
/// - `skip_deserializing` on a field, or `tag` on a struct, gives a `readOnly` field.
/// - `other` admits any string, with the known variants as `examples`.
/// - `flatten` of an enum with `tag` or `untagged` gives one object per variant.
/// - `try_from`, `deserialize_with` and `NonZero` give the type that is deserialized, with
///   `examples` if some samples are rejected. A service may still reject a value, with status 400.
///
/// # Names
///
/// `Page<Order>` is named `PageOrder`, and a second type called `Order` becomes `Order2`.
///
/// Inside `flatten`, `tag` and `untagged`, serde does not expose the name of a plain enum, so the
/// enum is named after its field, as in `OrderPayment`.
///
/// # Gaps
///
/// | cause | what is not described |
/// |---|---|
/// | a string or an integer has its own validation, such as a phone number or a `serde_repr` enum | which values it accepts; `examples` has some |
/// | a field has `skip_deserializing` | its type |
/// | a required field rejects all sample values, such as a string with a checksum | which of the following fields are required |
/// | a type deserializes a `serde_json::Value` and validates it itself | that type |
/// | a type serializes differently than it deserializes, through `serialize_with`, `skip_serializing_if` without `default`, `rename(serialize = ..)` or `into` | the part that differs, in results, errors and events |
/// | `flatten` of an `Option` of an enum with `tag` | the enum |
/// | a map with numeric keys inside `flatten`, `tag` or `untagged` | that serde can write such a map, but reads only an empty one |
/// | `flatten` of an enum that has neither `tag` nor `untagged` | the enum, and the flattened fields after it |
/// | `other` in an enum with `tag`, or in an enum inside `flatten`, `tag` or `untagged` | the variants |
/// | an `untagged` enum has a tuple or array variant alongside another tuple, array, list or struct | the items of the tuples |
/// | a type is huge, such as deeper than 48 levels | its deeply nested parts, or the whole type |
///
/// Probing sees only what the samples reveal. In these cases, the schema is silently incomplete or
/// wrong, unless a service takes it from a derived `JsonSchema`:
///
/// - A variant with `skip_deserializing` is missing. The output schemas of MCP tools admit it,
///   except in an `untagged` enum.
/// - An optional field with `skip_serializing_if` is missing if its struct contains `flatten`, is
///   itself flattened, or is one of several structs in an `untagged` enum. If the struct also has a
///   flattened map, the schema treats the field as an entry of that map.
/// - Inside `flatten`, `tag` and `untagged`, two types with the same name, such as `Tree<A>` and
///   `Tree<B>`, may be mistaken for one type if they are recursive or if one contains the other.
///   Outside `untagged`, structs are distinguished by the types of their direct fields.
///
/// With or without the derive, a form that no sample reveals goes unnoticed, such as a chrono date
/// after the year 9999, or a date type that also accepts `"never"`.
#[cfg(feature = "json")]
pub fn json_schema<T: Wire>() -> serde_json::Value {
    schema::standalone_schema::<T>(None)
}

/// Declares the JSON schema of a type whose schema cannot be inferred. Call it in the type's
/// `deserialize`, around the code that reads the value. Returns the result of `read`.
///
/// `schema` is a JSON object without `$ref`. Its optional `title` is the name of the type. Include
/// `examples` that the type accepts: without a value, nebula cannot infer which sibling fields are
/// required.
///
/// ```
/// use serde::{Deserialize, Deserializer, de::Error};
///
/// struct Sku(String);
///
/// impl<'de> Deserialize<'de> for Sku {
///     fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
///         let schema = r#"{"type": "string", "pattern": "^SKU-", "examples": ["SKU-7"]}"#;
///         nebula::codec::with_schema(schema, || match String::deserialize(from)? {
///             text if text.starts_with("SKU-") => Ok(Self(text)),
///             _ => Err(D::Error::custom("a SKU must start with `SKU-`")),
///         })
///     }
/// }
/// ```
///
/// # Errors
///
/// Returns the errors of `read`. During schema inference, it may return an error without calling
/// `read`.
pub fn with_schema<T, E: serde::de::Error>(
    schema: &'static str,
    read: impl FnOnce() -> Result<T, E>,
) -> Result<T, E> {
    #[cfg(feature = "json")]
    return schema::read_stated(schema, read);
    #[cfg(not(feature = "json"))]
    {
        let _ = schema;
        read()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use serde::{Deserialize, Serialize};

    use super::*;

    #[test]
    fn codec_reads_in_both_formats_what_it_wrote() {
        let value = vec![(1_u8, Some("a".to_owned())), (2, None)];
        for format in [Format::Postcard, Format::Cbor] {
            let bytes = encode(&value, format).unwrap();
            assert_eq!(decode::<Vec<(u8, Option<String>)>>(&bytes, format).unwrap(), value);
            assert!(decode::<String>(&bytes, format).is_err());
        }
        assert_eq!(type_key::<(u8, String)>(), type_key::<(u8, Box<str>)>());
        assert_ne!(type_key::<(u8, String)>(), type_key::<(u16, String)>());
    }

    #[test]
    fn codec_rejects_a_value_that_nests_too_deep() {
        #[derive(Deserialize, Serialize)]
        struct Deep(Option<Box<Deep>>);
        let value = (0..100_000).fold(Deep(None), |inner, _| Deep(Some(Box::new(inner))));
        let error = encode(&value, Format::Postcard).unwrap_err();
        assert!(error.is_too_deep() && !error.needs_field_names(), "{error}");
        nebula_codec::drop_deep(Box::new(value));
    }

    #[test]
    fn encode_checked_asks_for_names_when_a_value_cannot_be_read_without_them() {
        #[derive(Deserialize, Serialize)]
        #[serde(untagged)]
        enum Id {
            Number(u32),
        }
        #[derive(Deserialize, Serialize)]
        #[expect(dead_code, reason = "the second field is only read by serde")]
        struct Shorter(u8, #[serde(default, skip_serializing)] u8);
        #[derive(Deserialize, Serialize)]
        enum Shifted {
            #[serde(skip)]
            _Local,
            First,
            Second,
        }
        fn assert_needs_names<T: Wire>(value: T) {
            let error = encode_checked(&value, Format::Postcard).unwrap_err();
            assert!(error.needs_field_names(), "{error}");
            decode::<T>(&encode_checked(&value, Format::Cbor).unwrap(), Format::Cbor).unwrap();
        }
        assert_needs_names(vec![Id::Number(1)]);
        assert_needs_names(serde_json::json!({ "a": [1] }));
        assert_needs_names(Shorter(1, 2));
        assert_needs_names(Shifted::First);
        assert_needs_names(Shifted::Second);
    }

    #[test]
    fn encode_checked_names_the_field_when_a_value_cannot_be_read_in_any_format() {
        #[derive(Deserialize, Serialize)]
        struct Card {
            number: u64,
            #[serde(skip_serializing)]
            _check: u16,
        }
        for format in [Format::Postcard, Format::Cbor] {
            let card = Some(Card { number: 1, _check: 2 });
            encode(&card, format).unwrap();
            encode_into(&card, format, &mut Vec::new()).unwrap();
            let error = encode_checked(&card, format).unwrap_err();
            assert!(
                error.to_string().contains("`_check`") && !error.needs_field_names(),
                "{error}"
            );
        }
    }

    #[test]
    fn encode_checked_accepts_a_value_that_round_trips_in_another_order_or_form() {
        #[derive(Deserialize, Serialize)]
        #[serde(from = "String")]
        struct Lower(String);
        impl From<String> for Lower {
            fn from(text: String) -> Self {
                Self(text.to_lowercase())
            }
        }
        let map: HashMap<_, _> = (0..500_u32).map(|key| (key, key.to_string())).collect();
        for format in [Format::Postcard, Format::Cbor] {
            encode_checked(&map, format).unwrap();
            encode_checked(&Lower("Ada".into()), format).unwrap();
        }
    }
}
