//! Determines the shape of a type without a derive macro.
//!
//! The type is decoded from the samples of a `TypeProbe` until no new types are found. Each
//! resulting value is round-tripped, because attributes such as `#[serde(skip)]` on a variant can
//! make serialization and deserialization asymmetric.
//!
//! The hash covers the names, the order and the kinds of all fields and variants, recursively. It
//! does not cover the names of types.

mod short_tuples;
mod unread_fields;

use std::any::type_name;
use std::collections::BTreeSet;

use nebula_util::probing;

use crate::Format;
use crate::read::probe::{FirstSample, TypeProbe};
use crate::read::{ValueReader, read_next, take};
use crate::shape::short_tuples::ShortTuples;
use crate::shape::unread_fields::UnknownFields;
use crate::wire::{Wire, encode};
use crate::write::{WriteError, write};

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
        let check_sample: &mut SampleCheckFn<'_> = &mut |reader| {
            let value = read_next::<T>(reader).ok()?;
            let mut named = Vec::new();
            if write(&value, Format::Cbor, &mut named).is_ok() {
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
        is_symmetric.then_some(hash).ok_or(asymmetric(name))
    };
    probing::isolate(name, probe)
        .unwrap_or_else(|| Err(ShapeError::Unknown(format!("{name} panics on a sample"))))
}

/// Returns CBOR-encoded values of `T`, covering as many of its forms as can be found.
pub fn samples_of<T: Wire>() -> Vec<Vec<u8>> {
    find_samples::<T>(FirstSample::Zero).0
}

/// The names of the fields or variants of each struct or enum in a type, including aliases.
pub type Names = BTreeSet<&'static [&'static str]>;

/// Like [`samples_of`], with values that are not zero or empty, so that `skip_serializing_if` rarely
/// omits them. If they cover the whole type, also returns its names.
pub fn filled_samples_of<T: Wire>() -> (Vec<Vec<u8>>, Option<Names>) {
    let (samples, probe) = find_samples::<T>(FirstSample::Nonzero);
    (samples, probe.map(|probe| probe.names().collect()))
}

fn find_samples<T: Wire>(first_sample: FirstSample) -> (Vec<Vec<u8>>, Option<Box<TypeProbe>>) {
    let probe = move || {
        let mut samples = Vec::new();
        // Even if the shape cannot be determined, some samples have been found.
        let shape = find_shape(type_name::<T>(), first_sample, &mut |reader| {
            let mut sample = Vec::new();
            if encode(&read_next::<T>(reader).ok()?, Format::Cbor, &mut sample).is_ok() {
                samples.push(sample);
            }
            Some(RoundTripResult::Same)
        });
        (samples, shape.ok().map(|(_, probe)| probe))
    };
    probing::isolate(type_name::<T>(), probe).unwrap_or_default()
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
