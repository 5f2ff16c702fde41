//! Encodes and decodes the arguments of a method.
//!
//! Another release may declare the same method with fewer arguments. If the trailing arguments of a
//! method are `Option`s, the method can be called with the signature key of the full signature or
//! of any shorter one. The arguments that a shorter signature lacks are `None`.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use bytes::Bytes;
use nebula_codec::Format;
use nebula_codec::cbor::{self, put_head, put_text};
use nebula_codec::read::{self, ReadError, take_map_head};
#[cfg(feature = "testing")]
use nebula_codec::shape::samples_of;
use nebula_codec::shape::{ShapeError, shape_of};
use nebula_codec::wire::{
    Malformed, Unencodable, Wire, decode_message, encode_message, expect_end, take,
};
#[cfg(feature = "json")]
use nebula_schema::{ReadFn, read_value};
use nebula_util::fnv::{FNV_OFFSET, fnv1a};
use nebula_util::text::Safe;
use serde::de::IgnoredAny;

#[cfg(feature = "json")]
use super::json::named_args::JsonArgs;
use crate::contract::info::MethodInfo;
#[cfg(feature = "testing")]
use crate::contract::payload::sampled::SampledType;

/// The arguments of a method: a tuple of up to eight [`Wire`] values.
///
/// In the named encoding, the arguments are a map, so they can be reordered.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not the arguments of a method",
    note = "the arguments are a tuple of owned values, such as `({Self},)` for one argument"
)]
pub trait Args: Sized + Send + 'static {
    /// Appends the arguments to `out`. `names` are the argument names of the method.
    fn encode(&self, format: Format, names: &[&str], out: &mut Vec<u8>) -> Result<(), Unencodable>;
    /// Decodes the arguments, which must consume all of `bytes`.
    fn decode(bytes: &[u8], format: Format, names: &[&str]) -> Result<Self, Malformed>;
    /// Returns a combined hash of the argument shapes, or the reason why it cannot be computed.
    fn shape() -> Result<u64, ShapeError>;
    /// Returns the samples that can be generated for each argument, in the named encoding.
    #[cfg(feature = "testing")]
    fn samples() -> Vec<Vec<Vec<u8>>>;
    /// Returns the type of each argument.
    #[cfg(feature = "testing")]
    fn sampled_types() -> Vec<SampledType>;
    /// Decodes the arguments from a JSON array or object, which must consume all of `bytes`. The
    /// error describes the problem.
    #[cfg(feature = "json")]
    fn decode_json(bytes: &[u8], names: &[&str]) -> Result<Self, String>;
    /// Returns the functions used to infer the schemas of the arguments.
    #[cfg(feature = "json")]
    fn schema_types() -> &'static [ReadFn];
}

macro_rules! args {
    ($count:literal $($name:ident)*) => {
        impl<$($name: Wire),*> Args for ($($name,)*) {
            #[allow(non_snake_case)]
            fn encode(
                &self,
                format: Format,
                names: &[&str],
                out: &mut Vec<u8>,
            ) -> Result<(), Unencodable> {
                let before = out.len();
                begin_args(format, $count, out);
                let mut names = names.iter();
                let ($($name,)*) = self;
                $(
                    if format == Format::Cbor {
                        put_text(names.next().copied().unwrap_or_default(), out);
                    }
                    if let Err(error) = encode_message($name, format, out) {
                        out.truncate(before);
                        return Err(error);
                    }
                )*
                let _unused_without_arguments = (&mut names, before);
                Ok(())
            }

            #[allow(non_snake_case)]
            fn decode(bytes: &[u8], format: Format, names: &[&str]) -> Result<Self, Malformed> {
                let decoder = &mut ArgDecoder::new(bytes, format, $count, names)?;
                $(let $name = decoder.next::<$name>()?;)*
                expect_end(decoder.rest)?;
                Ok(($($name,)*))
            }

            fn shape() -> Result<u64, ShapeError> {
                let shapes: &[fn() -> Result<u64, ShapeError>] = &[$(shape_of::<$name>),*];
                shapes.iter().try_fold(FNV_OFFSET, |hash, shape| Ok(fnv1a(hash, &shape()?.to_le_bytes())))
            }

            #[cfg(feature = "testing")]
            fn samples() -> Vec<Vec<Vec<u8>>> {
                vec![$(samples_of::<$name>()),*]
            }

            #[cfg(feature = "testing")]
            fn sampled_types() -> Vec<SampledType> {
                vec![$(SampledType::new::<$name>()),*]
            }

            #[cfg(feature = "json")]
            fn decode_json(bytes: &[u8], names: &[&str]) -> Result<Self, String> {
                let _decoder = &mut JsonArgs::new(bytes, $count, names)?;
                Ok(($(_decoder.next::<$name>()?,)*))
            }

            #[cfg(feature = "json")]
            fn schema_types() -> &'static [ReadFn] {
                &[$(read_value::<$name>),*]
            }
        }
    };
}

args!(0);
args!(1 A);
args!(2 A B);
args!(3 A B C);
args!(4 A B C D);
args!(5 A B C D E);
args!(6 A B C D E F);
args!(7 A B C D E F G);
args!(8 A B C D E F G H);

/// The maximum number of arguments of a method.
const MAX_ARGS: usize = 8;

#[inline]
fn begin_args(format: Format, arguments: usize, out: &mut Vec<u8>) {
    if format == Format::Cbor {
        put_head(cbor::MAP, arguments as u64, out);
    }
}

/// Decodes arguments sequentially.
struct ArgDecoder<'b> {
    format: Format,
    /// The bytes of each argument in declaration order, for the named encoding.
    named: Option<std::vec::IntoIter<&'b [u8]>>,
    /// The remaining bytes, for the positional encoding.
    rest: &'b [u8],
}

impl<'b> ArgDecoder<'b> {
    #[inline]
    fn new(
        bytes: &'b [u8],
        format: Format,
        expected: usize,
        names: &[&str],
    ) -> Result<Self, Malformed> {
        match format {
            Format::Postcard => Ok(Self { format, named: None, rest: bytes }),
            Format::Cbor => {
                let named = Some(named_args(bytes, expected, names)?.into_iter());
                Ok(Self { format, named, rest: &[] })
            }
        }
    }

    #[inline]
    fn next<T: Wire>(&mut self) -> Result<T, Malformed> {
        let Some(named) = &mut self.named else {
            let (value, rest) = take(self.rest, self.format)?;
            self.rest = rest;
            return Ok(value);
        };
        decode_message(named.next().unwrap_or_default(), self.format)
    }
}

/// Returns the bytes of each argument in declaration order. The method has `expected` arguments
/// with these names.
fn named_args<'b>(
    bytes: &'b [u8],
    expected: usize,
    names: &[&str],
) -> Result<Vec<&'b [u8]>, Malformed> {
    let (given_names, values) = split_args(bytes)?;
    if given_names.len() > expected {
        return Err(too_many_args(names, &given_names));
    }
    if given_names.len() < expected {
        return Err(Malformed::of(wrong_count(expected, given_names.len())));
    }
    let order = match_names(names, &given_names).ok_or_else(|| {
        let expected = names.join("`, `");
        let given = given_names.join("`, `");
        ReadError::new(format!("expected arguments `{expected}`, got `{given}`"))
    })?;
    Ok(order.into_iter().filter_map(|at| values.get(at).copied()).collect())
}

/// Returns the error of a call with more arguments than the method has.
#[cold]
fn too_many_args(declared: &[&str], given: &[String]) -> Malformed {
    let unknown = given.iter().find(|name| !declared.contains(&name.as_str()));
    match unknown.map(|name| &name[..name.floor_char_boundary(MAX_NAME_BYTES)]) {
        Some(name) => Malformed::of(format!("unknown argument `{}`", Safe(name))),
        None => Malformed::of(wrong_count(declared.len(), given.len())),
    }
}

/// The maximum length, in bytes, of an unknown name in an error.
const MAX_NAME_BYTES: usize = 64;

/// Splits arguments in the named encoding into their names and their bytes.
pub(crate) fn split_args(bytes: &[u8]) -> Result<(Vec<String>, Vec<&[u8]>), Malformed> {
    let (given, mut rest) = read::take_map_head(bytes)?;
    if given > MAX_ARGS {
        return Err(Malformed::of(format!("expected at most {MAX_ARGS} arguments, got {given}")));
    }
    let mut names = Vec::new();
    let mut values = Vec::new();
    for remaining in (0..given).rev() {
        let (name, value) = read::take::<String>(rest, Format::Cbor)?;
        // The last value ends with the input, which decoding it will check.
        let (IgnoredAny, after) =
            if remaining == 0 { (IgnoredAny, &[][..]) } else { read::take(value, Format::Cbor)? };
        names.push(name);
        values.push(value.strip_suffix(after).unwrap_or_default());
        rest = after;
    }
    expect_end(rest)?;
    Ok((names, values))
}

pub(crate) fn wrong_count(expected: usize, given: usize) -> String {
    let arguments = if expected == 1 { "argument" } else { "arguments" };
    format!("expected {expected} {arguments}, got {given}")
}

/// Maps each of the method's parameters to an index into `given`, matching by name and falling back
/// to position. Returns `None` if the assignment is ambiguous.
fn match_names(declared: &[&str], given: &[String]) -> Option<Vec<usize>> {
    let by_name = |name: &str| given.iter().position(|other| !name.is_empty() && other == name);
    let is_declared = |name: &String| !name.is_empty() && declared.contains(&name.as_str());
    let index_of = |at: usize| match declared.get(at).and_then(|name| by_name(name)) {
        Some(named) => Some(named),
        // The caller uses a different name for this argument.
        None => given.get(at).is_some_and(|name| !is_declared(name)).then_some(at),
    };
    (0..given.len()).map(index_of).collect()
}

/// Combines per-argument samples into samples of the whole argument list. The count is that of the
/// longest sample list, or zero if any list is empty.
#[cfg(feature = "testing")]
pub(crate) fn join_samples(arguments: &[Vec<Vec<u8>>], names: &[&str]) -> Vec<Vec<u8>> {
    let count = arguments.iter().map(Vec::len).max().unwrap_or(1);
    let join = |sample_index: usize| {
        let mut out = Vec::new();
        begin_args(Format::Cbor, arguments.len(), &mut out);
        for (at, samples) in arguments.iter().enumerate() {
            put_text(names.get(at).copied().unwrap_or_default(), &mut out);
            out.extend(samples.get(sample_index.checked_rem(samples.len())?)?);
        }
        Some(out)
    };
    (0..count).filter_map(join).collect()
}

/// Adapts arguments in the named encoding from a signature with more or fewer trailing `Option`s. Any
/// other mismatch is left for the decoder to report.
pub(crate) fn fit_args(method: &MethodInfo, body: Bytes) -> Bytes {
    let declared = method.arguments();
    let fitted = || {
        let (given, entries) = take_map_head(&body).ok()?;
        let mut out = Vec::new();
        match declared.get(given..) {
            Some([]) => return None,
            Some(missing) => {
                (missing.len() <= method.shorter_keys().count()).then_some(())?;
                put_head(cbor::MAP, declared.len() as u64, &mut out);
                out.extend_from_slice(entries);
                missing.iter().for_each(|name| put_none(name, &mut out));
            }
            None => {
                // If the method has such an argument, it has lost an earlier one.
                let (names, _) = split_args(&body).ok()?;
                let surplus = names.get(declared.len()..)?;
                surplus.iter().all(|name| !declared.contains(&name.as_str())).then_some(())?;

                let mut nones = Vec::new();
                surplus.iter().for_each(|name| put_none(name, &mut nones));
                put_head(cbor::MAP, declared.len() as u64, &mut out);
                out.extend_from_slice(entries.strip_suffix(&nones[..])?);
            }
        }
        Some(out)
    };
    fitted().map_or(body, Bytes::from)
}

fn put_none(name: &str, out: &mut Vec<u8>) {
    put_text(name, out);
    out.push(cbor::NULL);
}

#[cfg(test)]
mod tests;
