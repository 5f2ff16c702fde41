//! Compatibility with releases in which a method has fewer arguments.
//!
//! If the last arguments of a method are `Option`s, the method can be called with the key of its
//! full signature, and with the keys of the shorter signatures. The arguments that a shorter
//! signature lacks are `None`.

#![deny(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::unwrap_used
)]

use bytes::Bytes;

use super::args::{NULL, split_args, too_many_args};
use super::codec::CallCodec;
use super::info::MethodInfo;
use super::values::cbor::{self, put_head, put_text};
use super::values::read::take_map_head;
use super::wire::Malformed;

/// `None`, encoded by position.
const NONE: u8 = 0;

/// Adds the missing arguments to those of a call with this key.
///
/// # Errors
///
/// The arguments do not match the key.
pub(crate) fn complete_args(
    method: &MethodInfo,
    key: [u8; 8],
    codec: CallCodec,
    body: Bytes,
) -> Result<Bytes, Malformed> {
    let Some(shorter) = method.shorter_keys().position(|shorter| shorter == key) else {
        return Ok(body);
    };
    let missing = shorter + 1;
    match codec {
        CallCodec::Postcard => Ok([&body[..], &vec![NONE; missing]].concat().into()),
        CallCodec::Cbor => {
            let (common, own) =
                (method.arguments().len().saturating_sub(missing), method.arguments());
            let (given, entries) = take_map_head(&body)?;
            if given > common {
                let own = own.get(..common).unwrap_or_default();
                return Err(too_many_args(own, &split_args(&body)?.0));
            }
            let mut out = Vec::with_capacity(body.len() + 32 * missing);
            put_head(cbor::MAP, (given + missing) as u64, &mut out);
            out.extend_from_slice(entries);
            for name in own.iter().skip(common) {
                put_text(name, &mut out);
                out.extend_from_slice(NULL);
            }
            Ok(out.into())
        }
        #[cfg(feature = "json")]
        CallCodec::Json | CallCodec::PublicJson => Ok(body),
    }
}

/// Removes the last arguments, which are encoded with names, for a node that does not know them.
/// Returns `None` if one of them has a value.
pub(crate) fn leave_out(missing: usize, args: &Bytes) -> Option<Bytes> {
    let (given, mut entries) = take_map_head(args).ok()?;
    let (names, values) = split_args(args).ok()?;
    let kept = given.checked_sub(missing)?;
    for (name, value) in names.iter().zip(values).skip(kept).rev() {
        let mut entry = Vec::new();
        put_text(name, &mut entry);
        entry.extend_from_slice(NULL);
        entries = (value == NULL).then(|| entries.strip_suffix(&entry[..]))??;
    }
    let mut out = Vec::with_capacity(args.len());
    put_head(cbor::MAP, kept as u64, &mut out);
    out.extend_from_slice(entries);
    Some(out.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::args::Args;
    use crate::service::values::Format;
    use crate::util::fnv::signature_key;

    type OwnArgs = (u64, Option<String>, Option<u8>);

    const METHOD: MethodInfo =
        MethodInfo::new("Users", "find", "(u64,Option<String>,Option<u8>)->u8")
            .called_with(&["id", "filter", "limit"])
            .shorter(&["(u64,Option<String>)->u8", "(u64)->u8"]);

    fn read<A: Args>(
        key: &str,
        codec: CallCodec,
        args: A,
        names: &[&str],
    ) -> Result<OwnArgs, String> {
        let mut out = Vec::new();
        args.encode(codec.format(), names, &mut out).unwrap();
        let body = complete_args(&METHOD, signature_key(key, 1), codec, out.into());
        let args = body.and_then(|body| Args::decode(&body, codec.format(), METHOD.arguments()));
        args.map_err(|error| error.to_string())
    }

    #[test]
    fn trailing_arguments_are_none_when_the_caller_has_a_shorter_signature() {
        for codec in [CallCodec::Postcard, CallCodec::Cbor] {
            assert_eq!(read("(u64)->u8", codec, (7_u64,), &["id"]), Ok((7, None, None)));
            assert_eq!(read("(u64)->u8", codec, (7_u64,), &["number"]), Ok((7, None, None)));
            let two = (7_u64, Some("a".to_owned()));
            let read = read("(u64,Option<String>)->u8", codec, two, &["id", "filter"]);
            assert_eq!(read, Ok((7, Some("a".to_owned()), None)));
        }
    }

    #[test]
    fn unknown_argument_is_refused_with_its_shortened_name_in_the_error() {
        let order = "\u{7}".repeat(1000);
        let args = (7_u64, Some("up".to_owned()));
        let refused = read("(u64)->u8", CallCodec::Cbor, args, &["id", &order]).unwrap_err();
        assert!(refused.contains("does not know the argument `\\u{7}"), "{refused}");
        assert!(refused.len() < 500, "{}", refused.len());
    }

    #[test]
    fn trailing_arguments_are_left_out_only_when_they_are_none() {
        let written = |args: OwnArgs| {
            let mut out = Vec::new();
            args.encode(Format::Cbor, METHOD.arguments(), &mut out).unwrap();
            Bytes::from(out)
        };
        let shorter = |missing, args| {
            let args = leave_out(missing, &written(args))?;
            Some(<(u64,)>::decode(&args, Format::Cbor, &["id"]).map_err(|error| error.to_string()))
        };
        assert_eq!(shorter(2, (7, None, None)), Some(Ok((7,))));
        assert_eq!(shorter(2, (7, Some(String::new()), None)), None);
        assert_eq!(shorter(2, (7, None, Some(0))), None);
        assert_eq!(shorter(1, (7, None, Some(0))), None);
        let one = shorter(1, (7, Some("x".to_owned()), None)).unwrap().unwrap_err();
        assert!(one.contains("does not know the argument `filter`"), "{one}");
        assert_eq!(leave_out(4, &written((7, None, None))), None);
    }
}
