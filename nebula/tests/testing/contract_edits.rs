//! Property: if the contract check accepts random edits of a type, every field that was kept or
//! renamed arrives as it was sent, in both directions.
//!
//! Types cannot be derived at run time, so `Record` follows a table of fields, with the rules of
//! serde's derive for `alias`, `default` and `skip_serializing_if`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::panic::catch_unwind;

use nebula::codec::{self, Format, Wire};
use nebula::prelude::*;
use nebula::testing::assert_contract;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};
use serde::de::{Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::ser::SerializeStruct as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use test_support::by_profile;

/// All defaults and all sent values, so that they often coincide.
const NUMBERS: [u32; 3] = [0, 1, 30];

#[derive(Clone, Debug)]
struct Field {
    /// Stays the same when the field is renamed.
    id: u32,
    name: &'static str,
    alias: Option<&'static str>,
    default: Option<u32>,
    omits_default: bool,
}

/// The fields of the struct at each level of nesting.
type Release = [Vec<Field>; 3];

thread_local! {
    static RELEASE: RefCell<Release> = RefCell::default();
}

fn fields(level: usize) -> Vec<Field> {
    RELEASE.with_borrow(|release| release[level].clone())
}

/// A struct with the field `child`, and the numbers of `fields(LEVEL)` by id.
struct Record<const LEVEL: usize, C> {
    child: C,
    numbers: BTreeMap<u32, u32>,
}

type Order = Record<0, Vec<Record<1, Result<(), Record<2, ()>>>>>;

impl<const LEVEL: usize, C: Wire> Serialize for Record<LEVEL, C> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let is_sent = |it: &Field| !it.omits_default || it.default != Some(self.numbers[&it.id]);
        let sent = fields(LEVEL).into_iter().filter(is_sent).count();
        let mut to = to.serialize_struct("Record", sent + 1)?;
        to.serialize_field("child", &self.child)?;
        for field in fields(LEVEL) {
            if is_sent(&field) {
                to.serialize_field(field.name, &self.numbers[&field.id])?;
            } else {
                to.skip_field(field.name)?;
            }
        }
        to.end()
    }
}

impl<'de, const LEVEL: usize, C: Wire> Deserialize<'de> for Record<LEVEL, C> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let names = fields(LEVEL).into_iter().flat_map(|it| it.alias.into_iter().chain([it.name]));
        let names = Vec::from_iter(["child"].into_iter().chain(names)).leak();
        from.deserialize_struct("Record", names, RecordVisitor(PhantomData))
    }
}

struct RecordVisitor<const LEVEL: usize, C>(PhantomData<C>);

impl<'de, const LEVEL: usize, C: Wire> Visitor<'de> for RecordVisitor<LEVEL, C> {
    type Value = Record<LEVEL, C>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("struct Record")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
        let too_short = || A::Error::invalid_length(0, &self);
        let child = list.next_element()?.ok_or_else(too_short)?;
        let mut numbers = BTreeMap::new();
        for field in fields(LEVEL) {
            numbers.insert(field.id, list.next_element()?.ok_or_else(too_short)?);
        }
        Ok(Record { child, numbers })
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let fields = fields(LEVEL);
        let mut child = None;
        let mut numbers = BTreeMap::new();
        while let Some(key) = map.next_key::<String>()? {
            match fields.iter().find(|it| it.name == key || it.alias == Some(&key)) {
                Some(field) if numbers.contains_key(&field.id) => {
                    return Err(A::Error::duplicate_field(field.name));
                }
                Some(field) => _ = numbers.insert(field.id, map.next_value()?),
                None if key != "child" => _ = map.next_value::<IgnoredAny>()?,
                None if child.is_some() => return Err(A::Error::duplicate_field("child")),
                None => child = Some(map.next_value()?),
            }
        }
        for field in fields {
            let number = numbers.get(&field.id).copied().or(field.default);
            numbers.insert(field.id, number.ok_or_else(|| A::Error::missing_field(field.name))?);
        }
        Ok(Record { child: child.ok_or_else(|| A::Error::missing_field("child"))?, numbers })
    }
}

#[service(global)]
trait Orders {
    #[api]
    async fn place(&self, order: Order);
}

struct Desk;

impl Orders for Desk {
    async fn place(&self, _: Order) {}
}

fn random_field(random: &mut StdRng) -> Field {
    let id = random.random();
    Field {
        id,
        name: format!("name_{id}").leak(),
        alias: random.random_bool(0.5).then(|| &*format!("alias_{id}").leak()),
        default: NUMBERS.choose(random).copied().filter(|_| random.random_bool(0.7)),
        omits_default: random.random_bool(0.3),
    }
}

const EDITS: [&str; 6] = ["add", "remove", "rename", "reorder", "default", "omit"];

fn edit(kind: &str, fields: &mut Vec<Field>, random: &mut StdRng) {
    let position = random.random_range(0..fields.len());
    let other = random_field(random);
    let field = &mut fields[position];
    match kind {
        "add" => fields.insert(position, other),
        "remove" => _ = fields.remove(position),
        "rename" => {
            let name = field.alias.unwrap_or(other.name);
            field.alias = random.random_bool(0.7).then_some(field.name);
            field.name = name;
        }
        "reorder" => fields.shuffle(random),
        "default" => field.default = other.default,
        _ => field.omits_default = !field.omits_default,
    }
}

/// Whether `number` arrives in each field that both releases have.
fn arrives(number: u32, sender: &Release, receiver: &Release) -> bool {
    RELEASE.set(sender.clone());
    let numbers = |level: usize| sender[level].iter().map(|field| (field.id, number)).collect();
    let inner = Record { child: (), numbers: numbers(2) };
    let middle = Record { child: Err(inner), numbers: numbers(1) };
    let sent: Order = Record { child: vec![middle], numbers: numbers(0) };
    let bytes = codec::encode(&sent, Format::Cbor).unwrap();
    RELEASE.set(receiver.clone());
    let Ok(outer) = codec::decode::<Order>(&bytes, Format::Cbor) else { return false };
    let middle = &outer.child[0];
    let received = [&outer.numbers, &middle.numbers, &middle.child.as_ref().unwrap_err().numbers];
    sender.iter().zip(received).all(|(fields, received)| {
        fields.iter().filter_map(|field| received.get(&field.id)).all(|it| *it == number)
    })
}

#[test]
fn accepted_edits_lose_no_field() {
    let folder = tempfile::tempdir().unwrap();
    let mut accepted = BTreeMap::<_, u32>::new();
    for seed in 0..by_profile(200, 200, 5000) {
        let random = &mut StdRng::seed_from_u64(seed);
        let old: Release = [(); 3].map(|()| (0..3).map(|_| random_field(random)).collect());
        let mut new = old.clone();
        let edits = Vec::from_iter((0..=seed % 3).map(|_| *EDITS.choose(random).unwrap()));
        for kind in &edits {
            edit(kind, &mut new[random.random_range(0..3)], random);
        }
        let path = folder.path().join(seed.to_string());
        let accepts = |release: &Release| {
            RELEASE.set(release.clone());
            catch_unwind(|| assert_contract(Desk, &path)).is_ok()
        };
        assert!(!accepts(&old) && accepts(&old), "seed {seed}: {old:?}");
        let is_safe = NUMBERS.iter().all(|it| arrives(*it, &old, &new) && arrives(*it, &new, &old));
        if accepts(&new) {
            assert!(is_safe, "seed {seed}: {edits:?} loses a value: {old:?} {new:?}");
            edits.iter().for_each(|kind| *accepted.entry(*kind).or_default() += 1);
        } else {
            // A removal and an addition together look like a rename.
            let is_ambiguous = edits.contains(&"add") && edits.contains(&"remove");
            assert!(!is_safe || is_ambiguous, "seed {seed}: {edits:?} is safe: {old:?} {new:?}");
        }
    }
    assert_eq!(accepted.len(), EDITS.len(), "{accepted:?}");
}
