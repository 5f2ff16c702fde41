//! Determines the shape of a type without a derive macro.
//!
//! The type is decoded from the samples of a `TypeProbe` until no new types are found. Each
//! resulting value is round-tripped, because attributes such as `#[serde(skip)]` on a variant can
//! make serialization and deserialization asymmetric.
//!
//! The hash covers the names, the order and the kinds of all fields and variants, recursively. It
//! covers the names of types only in a tuple whose fields could be mistaken for each other.

mod short_tuples;
mod unread_fields;

use std::any::type_name;
use std::collections::BTreeSet;

use nebula_util::fnv::fnv1a;
use nebula_util::probing;

use crate::cbor::CborToken;
use crate::read::probe::{FirstSample, TypeProbe};
use crate::read::{ValueReader, read_next, take};
use crate::shape::short_tuples::ShortTuples;
use crate::shape::unread_fields::UnknownFields;
use crate::wire::{Wire, encode, encode_message};
use crate::write::{WriteError, write, write_tuple_annotations};
use crate::{Format, annotations};

const MAX_PASSES: usize = 1_000;
/// The number of random values to round-trip once the shape is known. Needed because a tuple can
/// silently skip fields when serialized.
const RANDOM_ROUND_TRIPS: usize = 64;

/// The reason why a type has no shape.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum ShapeError {
    /// The shape cannot be determined.
    #[error("{0}")]
    Unknown(String),
    /// A value does not round-trip in the positional format.
    #[error("{0}")]
    Asymmetric(String),
}

/// Returns a hash of the shape of `T`.
pub fn shape_of<T: Wire>() -> Result<u64, ShapeError> {
    let name = type_name::<T>();
    let probe = move || {
        let mut unknown = UnknownFields::default();
        let mut tuples = ShortTuples::default();
        let mut tuple_types = Vec::new();
        let check_sample: &mut SampleCheckFn<'_> = &mut |reader| {
            let value = read_next::<T>(reader).ok()?;
            let mut named = Vec::new();
            if write_tuple_annotations(&value, &mut named).is_ok() {
                add_tuple_types(&named, &mut tuple_types);
                unknown.add(&named, |sample| drop(take::<T>(sample, Format::Cbor)));
                let check =
                    |sample: &[u8]| Some(round_trip(&take::<T>(sample, Format::Cbor).ok()?.0));
                if any_changes(&tuples.shorten(&named), check) {
                    return Some(RoundTripResult::Changed);
                }
            }
            Some(round_trip(&value))
        };
        let (hash, probe) = find_shape(name, FirstSample::Zero, check_sample)?;
        let is_symmetric =
            random_values_round_trip(probe, check_sample) && !unknown.has_unread_field();
        is_symmetric.then_some(fnv1a(hash, &tuple_types)).ok_or(asymmetric(name))
    };
    probing::isolate(name, probe)
        .unwrap_or_else(|| Err(ShapeError::Unknown(format!("{name} panics on a sample"))))
}

fn add_tuple_types(sample: &[u8], types: &mut Vec<u8>) {
    for (token, tuple) in annotations::annotated(sample) {
        if matches!(token, CborToken::Array(_)) {
            types.extend(annotations::of(tuple));
        }
    }
}

/// Returns messages of `T` in CBOR, covering as many of its forms as can be found. Each field that
/// `skip_serializing_if` can omit is likely to be omitted in one of them.
pub fn samples_of<T: Wire>() -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    // A renamed field shows only if its value is not its default.
    for first_sample in [FirstSample::Zero, FirstSample::Nonzero] {
        all.extend(find_samples::<T>(first_sample, encode_message).0);
    }
    all
}

/// The names of the fields or variants of each struct or enum in a type, including aliases.
pub type Names = BTreeSet<&'static [&'static str]>;

/// Like [`samples_of`], with values that are not zero or empty, so that `skip_serializing_if` rarely
/// omits them. If they cover the whole type, also returns its names.
pub fn filled_samples_of<T: Wire>() -> (Vec<Vec<u8>>, Option<Names>) {
    let (samples, probe) = find_samples::<T>(FirstSample::Nonzero, encode);
    (samples, probe.map(|probe| probe.names().collect()))
}

type EncodeFn<T> = fn(&T, Format, &mut Vec<u8>) -> Result<(), crate::wire::Unencodable>;

fn find_samples<T: Wire>(
    first_sample: FirstSample,
    encode: EncodeFn<T>,
) -> (Vec<Vec<u8>>, Option<Box<TypeProbe>>) {
    let probe = move || {
        collect_samples(type_name::<T>(), first_sample, &|reader| {
            let mut sample = Vec::new();
            let is_encoded =
                encode(&read_next::<T>(reader).ok()?, Format::Cbor, &mut sample).is_ok();
            Some(is_encoded.then_some(sample))
        })
    };
    probing::isolate(type_name::<T>(), probe).unwrap_or_default()
}

/// Decodes a value and encodes it. The outer `None` means that the type rejects the samples.
type SampleFn<'f> = dyn Fn(&mut ValueReader<'static>) -> Option<Option<Vec<u8>>> + 'f;

fn collect_samples(
    name: &'static str,
    first_sample: FirstSample,
    sample: &SampleFn<'_>,
) -> (Vec<Vec<u8>>, Option<Box<TypeProbe>>) {
    // Even if the shape cannot be determined, some samples have been found.
    let mut samples = Vec::new();
    let shape = find_shape(name, first_sample, &mut |reader| {
        samples.extend(sample(reader)?);
        Some(RoundTripResult::Same)
    });
    let Ok((_, mut probe)) = shape else { return (samples, None) };

    // So far, no option or list is empty, so a type has had little to omit.
    let mut omitted = BTreeSet::new();
    let mut add_if_it_omits = |reader: &mut ValueReader<'static>| {
        let sample = sample(reader)??;
        let known = omitted.len();
        omitted.extend(annotations::all_omitted(&sample));
        samples.extend((omitted.len() > known).then_some(sample));
        Some(RoundTripResult::Same)
    };
    probe.randomize();
    let passes = if first_sample == FirstSample::Zero { RANDOM_ROUND_TRIPS } else { 0 };
    let probe =
        (0..passes).try_fold(probe, |probe, _| Some(run_pass(probe, &mut add_if_it_omits)?.0));
    (samples, probe)
}

/// The result of round-tripping a value in the positional format.
#[derive(Clone, Copy, Eq, PartialEq)]
enum RoundTripResult {
    Same,
    Changed,
    /// The value omits data when serialized, so it needs the self-describing format.
    NeedsNames,
}

fn round_trip<T: Wire>(value: &T) -> RoundTripResult {
    let mut first = Vec::new();
    let mut second = Vec::new();
    match write(value, Format::Postcard, &mut first) {
        Ok(()) => {}
        Err(WriteError::NeedsNames(_)) => return RoundTripResult::NeedsNames,
        // serde's words for `skip_serializing`. The writer may give that variant's index to another.
        Err(WriteError::Custom(reason)) if reason.ends_with("cannot be serialized") => {
            return RoundTripResult::Changed;
        }
        // The value cannot be encoded at all, so it is never sent.
        Err(_) => return RoundTripResult::Same,
    }
    let decoded = take::<T>(&first, Format::Postcard).ok().filter(|(_, rest)| rest.is_empty());
    let reencoded = decoded.map(|(decoded, _)| write(&decoded, Format::Postcard, &mut second));
    match reencoded {
        Some(Ok(())) if first == second => RoundTripResult::Same,
        _ => RoundTripResult::Changed,
    }
}

/// Whether the round trip changes any of the samples that the type accepts.
fn any_changes(samples: &[Vec<u8>], check: fn(&[u8]) -> Option<RoundTripResult>) -> bool {
    samples
        .iter()
        .any(|sample| probing::catch(|| check(sample)).flatten() == Some(RoundTripResult::Changed))
}

/// Decodes a value and checks it. Returns `None` if the type rejects the samples.
type SampleCheckFn<'f> = dyn FnMut(&mut ValueReader<'static>) -> Option<RoundTripResult> + 'f;

/// Decodes one value from the samples of the probe, and returns the probe.
fn run_pass(
    mut probe: Box<TypeProbe>,
    check_sample: &mut SampleCheckFn<'_>,
) -> Option<(Box<TypeProbe>, Option<RoundTripResult>)> {
    probe.begin_pass();
    let mut reader = ValueReader::probing(probe);
    // A sample may make application code panic.
    let result = probing::catch(|| check_sample(&mut reader)).flatten();
    Some((reader.into_probe()?, result))
}

/// Determines the shape of the type with this name. Returns its hash, and the probe that has
/// recorded it. The function is not generic, so it is compiled only once.
fn find_shape(
    name: &'static str,
    first_sample: FirstSample,
    check_sample: &mut SampleCheckFn<'_>,
) -> Result<(u64, Box<TypeProbe>), ShapeError> {
    let mut needs_names = false;
    let mut probe = Box::new(TypeProbe::new(name, first_sample));
    for _ in 0..MAX_PASSES {
        let Some((returned, result)) = run_pass(probe, check_sample) else { break };
        probe = returned;
        needs_names |= result == Some(RoundTripResult::NeedsNames);
        if result == Some(RoundTripResult::Changed) {
            return Err(asymmetric(name));
        }
        if let Some(found) = probe.end_pass(result.is_some()) {
            let hash = found.map_err(ShapeError::Unknown)?;
            if needs_names {
                return Err(ShapeError::Unknown(format!(
                    "{name} omits default values when serialized"
                )));
            }
            return Ok((hash, probe));
        }
    }
    Err(ShapeError::Unknown(format!("{name} has too many variants")))
}

/// Whether random values of the type also round-trip.
fn random_values_round_trip(
    mut probe: Box<TypeProbe>,
    check_sample: &mut SampleCheckFn<'_>,
) -> bool {
    probe.randomize();
    for _ in 0..RANDOM_ROUND_TRIPS {
        let Some((returned, result)) = run_pass(probe, check_sample) else { break };
        probe = returned;
        if result == Some(RoundTripResult::Changed) {
            return false;
        }
    }
    true
}

fn asymmetric(name: &str) -> ShapeError {
    ShapeError::Asymmetric(format!("{name} serializes differently than it deserializes"))
}
