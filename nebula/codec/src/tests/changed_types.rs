//! Messages between types that differ in a way that their values do not show.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fmt::Debug;

use serde::{Deserialize, Serialize};

use crate::Format;
use crate::shape::shape_of;
use crate::wire::{Wire, decode_message, encode, encode_message, replace_message};

fn send<T: Wire>(value: &impl Wire) -> Result<T, String> {
    let mut bytes = Vec::new();
    encode_message(value, Format::Cbor, &mut bytes).unwrap();
    decode_message(&bytes, Format::Cbor).map_err(|error| error.to_string())
}

#[track_caller]
fn assert_rejected<T: Wire + Debug>(value: &impl Wire, reason: &str) {
    let error = send::<T>(value).unwrap_err();
    assert!(error.contains(reason), "{error}");
}

#[derive(Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(tag = "type")]
enum Tagged<T> {
    Only { inner: T },
}

/// Defines structs whose field `value` is omitted while it has its default.
macro_rules! omitting {
    ($($name:ident in $module:ident: $type:ty = $default:expr;)*) => {$(
        use $module::$name;

        mod $module {
            use super::*;

            #[derive(Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
            #[serde(default)]
            pub(super) struct $name {
                pub(super) id: u32,
                #[serde(skip_serializing_if = "is_default")]
                pub(super) value: $type,
            }

            impl Default for $name {
                fn default() -> Self {
                    Self { id: 1, value: $default }
                }
            }

            fn is_default(value: &$type) -> bool {
                *value == $name::default().value
            }
        }
    )*};
}

#[derive(Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
enum Level {
    Low,
    High,
}

omitting! {
    On in on: bool = true;
    Off in off: bool = false;
    Thirty in thirty: u32 = 30;
    Sixty in sixty: u32 = 60;
    Large in large: u32 = 5432;
    Wide in wide: u64 = 30;
    Low in low: Level = Level::Low;
    High in high: Level = Level::High;
    Absent in absent: Option<u8> = None;
    Present in present: Option<u8> = Some(3);
    Empty in empty: String = String::new();
    Named in named: String = "eu".to_owned();
}

#[test]
fn changed_default_of_an_omitted_field_is_rejected() {
    fn check<A: Wire + Default + Debug + PartialEq, B: Wire + Default + Debug>() {
        let reason = "`value` is omitted";
        assert_rejected::<B>(&A::default(), reason);
        assert_rejected::<Vec<Tagged<B>>>(&vec![Tagged::Only { inner: A::default() }], reason);
        assert_eq!(send(&A::default()), Ok(A::default()));
    }
    macro_rules! both_ways {
        ($($one:ty, $other:ty;)*) => {$(check::<$one, $other>(); check::<$other, $one>();)*};
    }
    both_ways! { On, Off; Thirty, Sixty; Thirty, Large; Low, High; Absent, Present; Empty, Named; }

    assert_eq!(send::<Wide>(&Thirty::default()), Ok(Wide::default()));
    assert_eq!(send::<Sixty>(&Thirty { id: 1, value: 60 }), Ok(Sixty::default()));
}

#[test]
fn struct_that_omits_a_field_can_gain_another() {
    #[derive(Deserialize, Serialize)]
    struct Newer {
        id: u32,
        #[serde(skip_serializing_if = "Option::is_none")]
        value: Option<u8>,
        channel: Option<String>,
    }
    let sent = Newer { id: 1, value: None, channel: Some("web".into()) };
    assert_eq!(send(&sent), Ok(Absent::default()));
}

#[test]
fn unordered_collections_of_one_type_are_never_rejected() {
    let flags = || HashSet::<_>::from_iter((0..100).map(|id| On { id, value: id % 2 == 0 }));
    assert_eq!(send(&flags()), Ok(flags()));

    let events = || (0..100).map(|id| if id % 2 == 0 { refund(id) } else { pay(id) });
    assert_eq!(send(&HashSet::<_>::from_iter(events())), Ok(HashSet::<_>::from_iter(events())));
}

#[derive(Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
struct Shop {
    city: String,
}

#[derive(Clone, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
struct Till {
    city: String,
    number: Option<u8>,
}

#[test]
fn keys_that_would_merge_are_rejected() {
    let till = |city: &str, number| Till { city: city.into(), number: Some(number) };
    let tills = BTreeSet::from([till("Turin", 1), till("Turin", 2)]);
    let sales = BTreeMap::from_iter(tills.iter().cloned().zip([5_u8, 7]));
    let reason = "`number` is unknown, so entries";

    assert_rejected::<BTreeSet<Shop>>(&tills, reason);
    assert_rejected::<BTreeMap<Shop, u8>>(&sales, reason);
    assert_rejected::<Tagged<BTreeSet<Shop>>>(&Tagged::Only { inner: tills.clone() }, reason);
    assert_eq!(send::<Vec<Shop>>(&tills).unwrap().len(), 2);

    let distinct = BTreeMap::from([(till("Turin", 1), 5_u8), (till("Milan", 1), 7)]);
    assert_eq!(send::<BTreeMap<Shop, u8>>(&distinct).unwrap().len(), 2);
}

#[test]
fn swapped_fields_of_a_tuple_are_rejected() {
    #[derive(Debug, Deserialize, PartialEq, Serialize)]
    struct Width(u32);
    #[derive(Debug, Deserialize, PartialEq, Serialize)]
    struct Height(u32);
    #[derive(Debug, Deserialize, PartialEq, Serialize)]
    struct Breadth(u32);
    let size = (Width(4), Height(3));

    assert_ne!(shape_of::<(Width, Height)>(), shape_of::<(Height, Width)>());
    assert_rejected::<(Height, Width)>(&size, "another order");
    assert_rejected::<Vec<(u64, u32)>>(&vec![(4_u32, 3_u64)], "another order");
    assert_eq!(send(&size), Ok((Breadth(4), Box::new(Height(3)))));
}

#[derive(Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
#[serde(untagged)]
enum NewEvent {
    Refund { cents: u32, reason: String },
    Pay { cents: u32 },
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
#[serde(untagged)]
enum OldEvent {
    Pay { cents: u32 },
    Open { shop: Shop },
}

fn refund(cents: u32) -> NewEvent {
    NewEvent::Refund { cents, reason: "broken".into() }
}

fn pay(cents: u32) -> NewEvent {
    NewEvent::Pay { cents }
}

#[test]
fn new_untagged_variant_does_not_arrive_as_another() {
    let reason = "`reason` is unknown in an `untagged` enum";
    assert_rejected::<OldEvent>(&refund(5), reason);
    assert_rejected::<Vec<OldEvent>>(&vec![pay(5), refund(5)], reason);
    assert_rejected::<Tagged<OldEvent>>(&Tagged::Only { inner: refund(5) }, reason);
    assert_eq!(send(&pay(5)), Ok(OldEvent::Pay { cents: 5 }));
}

#[test]
fn struct_inside_a_variant_can_gain_a_field() {
    let till = Till { city: "Turin".into(), number: Some(1) };
    let shop = || Shop { city: "Turin".into() };
    let open = BTreeMap::from([("shop".to_owned(), till.clone())]);
    assert_eq!(send(&open), Ok(OldEvent::Open { shop: shop() }));
    assert_eq!(send(&Tagged::Only { inner: till }), Ok(Tagged::Only { inner: shop() }));
}

#[test]
fn message_is_plain_cbor_unless_it_needs_an_annotation() {
    let value = (Shop { city: "Turin".into() }, 7_u8, [1_u16, 2], 0.5_f64);
    let (mut plain, mut message) = (Vec::new(), Vec::new());
    encode(&value, Format::Cbor, &mut plain).unwrap();
    encode_message(&value, Format::Cbor, &mut message).unwrap();
    assert_eq!(message, plain);
}

#[test]
fn annotations_keep_their_format() {
    let mut message = Vec::new();
    encode_message(&(On::default(), Off::default()), Format::Cbor, &mut message).unwrap();
    let fields = b"\xc7F\xea\x0c\xe80\x01\xf5\xa1bid\x01\xc7F\xea\x0c\xe80\x01\xf4\xa1bid\x01";
    assert_eq!(message, [&b"\xc7DP5J\x17\x82"[..], fields].concat());
}

/// Stores a value, lets a program with the type `Old` change it, and reads it again.
fn rewrite<New: Wire, Old: Wire>(
    stored: &New,
    change: impl FnOnce(&mut Old),
) -> Result<New, String> {
    let mut bytes = Vec::new();
    encode_message(stored, Format::Cbor, &mut bytes).unwrap();
    let mut value = decode_message(&bytes, Format::Cbor).unwrap();
    change(&mut value);

    let replaced = replace_message(&bytes, &value).map_err(|error| error.to_string())?;
    replaced.map_or_else(|| send(&value), |bytes| Ok(decode_message(&bytes, Format::Cbor).unwrap()))
}

#[test]
fn replacement_keeps_the_fields_that_its_writer_does_not_know() {
    let till = |city: &str, number| Till { city: city.into(), number };
    let shop = |city: &str| Shop { city: city.into() };

    let moved = rewrite(&till("Turin", Some(1)), |old: &mut Shop| old.city = "Rome".into());
    assert!(moved == Ok(till("Rome", Some(1))));

    let tills = BTreeMap::from([(1_u8, till("Turin", Some(1))), (2, till("Milan", Some(2)))]);
    let changed = rewrite(&tills, |old: &mut BTreeMap<u8, Shop>| {
        *old = BTreeMap::from([(2, shop("Rome")), (3, shop("Bari"))]);
    });
    assert!(changed == Ok(BTreeMap::from([(2, till("Rome", Some(2))), (3, till("Bari", None))])));

    let list = Tagged::Only { inner: Vec::from_iter(tills.into_values()) };
    let extended = rewrite(&list, |Tagged::Only { inner }: &mut Tagged<Vec<Shop>>| {
        inner.reverse();
        inner.push(shop("Bari"));
    });
    let inner = vec![till("Milan", Some(2)), till("Turin", Some(1)), till("Bari", None)];
    assert!(extended == Ok(Tagged::Only { inner }));

    let edited =
        rewrite(&list, |Tagged::Only { inner }: &mut Tagged<Vec<Shop>>| inner[0] = shop("Rome"));
    assert!(edited.is_err_and(|error| error.contains("would erase the field `number`")));
}

#[test]
fn removed_field_that_a_write_has_kept_is_no_rename_of_a_later_field() {
    #[derive(Debug, Deserialize, PartialEq, Serialize)]
    struct Later {
        city: String,
        floor: Option<u8>,
    }
    let mut stored = Vec::new();
    let till = Till { city: "Turin".into(), number: Some(1) };
    encode_message(&till, Format::Cbor, &mut stored).unwrap();
    decode_message::<Later>(&stored, Format::Cbor).unwrap_err();

    let stored = replace_message(&stored, &Shop { city: "Rome".into() }).unwrap().unwrap();
    assert_eq!(
        decode_message(&stored, Format::Cbor),
        Ok(Later { city: "Rome".into(), floor: None })
    );
}

#[test]
fn variants_that_omit_fields_of_one_name_have_their_own_values() {
    #[derive(Debug, Deserialize, PartialEq, Serialize)]
    enum Request {
        Short(Thirty),
        Long(Sixty),
    }
    #[derive(Debug, Deserialize, PartialEq, Serialize)]
    enum SameRequest {
        Short(Thirty),
        Long(Sixty),
    }
    send::<Request>(&Request::Short(Thirty::default())).unwrap();
    assert_eq!(send(&Request::Long(Sixty::default())), Ok(SameRequest::Long(Sixty::default())));
}

#[test]
fn set_of_variants_with_mirrored_tuples_is_accepted() {
    #[derive(Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
    enum Edge {
        Owns(u32, u64),
        Member(u64, u32),
    }
    let edges =
        || HashSet::<_>::from_iter((0..50).flat_map(|id| [Edge::Owns(id, 1), Edge::Member(1, id)]));
    assert_eq!(send(&edges()), Ok(edges()));
}

#[test]
fn carried_fields_stay_with_their_elements() {
    #[derive(Deserialize, Eq, Hash, PartialEq, Serialize)]
    struct Old {
        id: Result<[u8; 2], ()>,
    }
    #[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
    struct New {
        id: Result<[u8; 2], ()>,
        role: Option<u8>,
    }
    let member = |id, role| New { id: Ok([0, id]), role: Some(role) };

    let members = HashSet::<_>::from_iter((0..20).map(|id| member(id, id)));
    assert_eq!(rewrite(&members, |_: &mut HashSet<Old>| {}), Ok(members));

    let twins = vec![member(1, 10), member(1, 20)];
    let error = rewrite(&twins, |old: &mut Vec<Old>| old.truncate(1)).unwrap_err();
    assert!(error.contains("would erase the field `role`"), "{error}");
}
