//! Checks the types of `generate.py`. `.ci/serde` builds and runs it.
//!
//! Random values are sent between equal builds, in each format that nodes would use. They must
//! arrive as they do through `serde_json`, and no field may be reported as dropped.

use std::any::type_name;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt::Debug;
use std::hash::{BuildHasher, DefaultHasher, Hash, Hasher as _};
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};

use nebula_codec::Format;
use nebula_codec::shape::shape_of;
use nebula_codec::wire::{Wire, decode_message, encode_message};

const VALUES_PER_TYPE: u64 = 64;

#[derive(Debug, Default)]
pub struct Totals {
    types: u32,
    positional_types: u32,
    failed_types: u32,
    delivered_values: u32,
    /// Values that `serde_json` rejects too, such as a skipped variant.
    rejected_values: u32,
}

impl Totals {
    pub fn check<T: Wire + Random + Debug + PartialEq>(&mut self) {
        self.check_erased(type_name::<T>(), shape_of::<T>().is_ok(), send::<T>);
    }

    /// Not generic, because compiling takes nearly all of the test's time.
    fn check_erased(&mut self, name: &str, is_positional: bool, send: Send) {
        self.types += 1;
        self.positional_types += u32::from(is_positional);
        for format in is_positional.then_some(Format::Postcard).into_iter().chain([Format::Cbor]) {
            for seed in 0..VALUES_PER_TYPE {
                match send(&mut Rng(seed), format) {
                    Ok(true) => self.delivered_values += 1,
                    Ok(false) => self.rejected_values += 1,
                    Err(reason) => {
                        eprintln!("{name} in {format:?}: {reason}");
                        self.failed_types += 1;
                        return;
                    }
                }
            }
        }
    }

    pub fn finish(self) -> ExitCode {
        println!("{self:?}");
        assert!(self.delivered_values > self.rejected_values, "most values must be valid");
        ExitCode::from(u8::from(self.failed_types > 0))
    }
}

/// Sends a random value, and returns whether it was delivered.
type Send = fn(&mut Rng, Format) -> Result<bool, String>;

fn send<T: Wire + Random + Debug + PartialEq>(
    rng: &mut Rng,
    format: Format,
) -> Result<bool, String> {
    let sent = T::random(&mut rng.clone());
    let mut bytes = Vec::new();
    let mut arrived = None;
    match encode_message(&sent, format, &mut bytes) {
        Err(error) if error.needs_names() => return send::<T>(rng, Format::Cbor),
        Err(_) => {}
        Ok(()) => arrived = decode_message::<T>(&bytes, format).ok(),
    }
    let expected = serde_json::to_vec(&sent).and_then(|json| serde_json::from_slice(&json)).ok();
    if arrived != expected {
        return Err(format!("\n  sent {sent:?}\n  arrived {arrived:?}\n  expected {expected:?}"));
    }
    Ok(arrived.is_some())
}

#[derive(Clone)]
pub struct Rng(pub u64);

impl Rng {
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0 = SeededState(self.0).hash_one(());
        self.0 % bound
    }
}

/// Like `RandomState`, it gives each collection another order, but the same one in each run.
pub struct SeededState(u64);

impl Default for SeededState {
    fn default() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

impl BuildHasher for SeededState {
    type Hasher = DefaultHasher;

    fn build_hasher(&self) -> DefaultHasher {
        let mut hasher = DefaultHasher::new();
        hasher.write_u64(self.0);
        hasher
    }
}

/// Values come from a small range, so that they often equal each other and their default.
pub trait Random {
    fn random(rng: &mut Rng) -> Self;
}

macro_rules! scalars {
    ($($type:ty: $values:expr;)*) => {$(
        impl Random for $type {
            fn random(rng: &mut Rng) -> Self {
                $values[rng.below($values.len() as u64) as usize].into()
            }
        }
    )*};
}

scalars! {
    bool: [false, true];
    u8: [0, 1, u8::MAX];
    u32: [0, 1, 7, u32::MAX];
    i64: [0, -1, i64::MIN];
    String: ["", "x", "y", "é"];
    [u8; 2]: [[0, 0], [1, u8::MAX]];
}

impl<T: Random> Random for Option<T> {
    fn random(rng: &mut Rng) -> Self {
        if rng.below(3) == 0 { None } else { Some(T::random(rng)) }
    }
}

macro_rules! collections {
    ($($type:ty: [$($bound:path),*] $insert:ident($($part:ident),*);)*) => {$(
        impl<T: Random $(+ $bound)*> Random for $type {
            fn random(rng: &mut Rng) -> Self {
                let mut collection = Self::default();
                for _ in 0..rng.below(4) {
                    collection.$insert($($part::random(rng)),*);
                }
                collection
            }
        }
    )*};
}

collections! {
    Vec<T>: [] push(T);
    BTreeSet<T>: [Ord] insert(T);
    BTreeMap<String, T>: [] insert(String, T);
    HashSet<T, SeededState>: [Eq, Hash] insert(T);
    HashMap<String, T, SeededState>: [] insert(String, T);
}

pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

pub fn other_default<T: Random>() -> T {
    T::random(&mut Rng(u64::MAX))
}

/// For `#[serde(with)]`: a number as a string.
pub mod as_string {
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(number: &u32, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(number)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<u32, D::Error> {
        String::deserialize(from)?.parse().map_err(D::Error::custom)
    }
}
