//! Keys that two releases of a program encode in different ways.

use std::assert_matches;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::Debug;

use nebula::codec::Wire;
use nebula::shared::{Change, Key, Map, Presence, Set, SharedError};
use nebula::testing::{Cluster, TestNode};
use serde::{Deserialize, Serialize};

use super::next;

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct OldUser {
    name: String,
    age: f32,
}

/// Has reordered fields, a new field, and a wider numeric type.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct NewUser {
    age: f64,
    #[serde(default)]
    tenant: Option<String>,
    name: String,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
enum OldPlace {
    Home,
    Shop { number: u8 },
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
enum NewPlace {
    Abroad,
    #[serde(rename = "Shop")]
    Store {
        #[serde(default = "Vec::new")]
        tags: Vec<u8>,
        number: Option<Id>,
    },
    #[serde(rename = "Home")]
    House,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct Id(u32);

/// Checks that two nodes with different types treat `old` and `new` as the same value.
async fn check<A, B>(old: A, new: B, other: B)
where
    A: Wire + Clone + PartialEq + Debug,
    B: Wire + Clone + PartialEq + Debug,
{
    let mut cluster = Cluster::new(1);
    let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
    check_set(&a, &b, &old, &new, &other).await;
    check_map(&a, &b, &old, &new, &other).await;
    check_presence(&a, &b, &old, &new).await;
}

async fn check_set<A, B>(a: &TestNode, b: &TestNode, old: &A, new: &B, other: &B)
where
    A: Wire + Clone + PartialEq + Debug,
    B: Wire + Clone + PartialEq + Debug,
{
    let there = a.shared(Key::<Set<A>>::new("set"));
    let here = b.shared(Key::<Set<B>>::new("set"));
    here.synced().await.unwrap();
    here.insert(other).unwrap().on(1).await.unwrap();
    // The first writer determines the stored encoding.
    for old_first in [true, false] {
        if old_first {
            there.insert(old).unwrap().on(1).await.unwrap();
            assert!(here.contains(new));
            here.insert(new).unwrap().on(1).await.unwrap();
        } else {
            here.insert(new).unwrap().on(1).await.unwrap();
            assert!(there.contains(old));
            there.insert(old).unwrap().on(1).await.unwrap();
        }
        assert!(there.contains(old) && here.contains(new));
        assert_eq!((here.len(), here.values().unwrap().len()), (2, 2));
        assert!(here.values().unwrap().contains(new));
        here.remove(new).unwrap().on(1).await.unwrap();
        assert!(!there.contains(old) && !here.contains(new));
        assert_eq!(here.values().unwrap(), std::slice::from_ref(other));
    }
    // Both nodes write concurrently.
    let (first, second) = (there.insert(old).unwrap(), here.insert(new).unwrap());
    first.on(1).await.unwrap();
    second.on(1).await.unwrap();
    assert_eq!((here.len(), here.values().unwrap().len()), (2, 2));
    there.remove(old).unwrap().on(1).await.unwrap();
    assert_eq!((here.len(), here.contains(new)), (1, false));
}

async fn check_map<A, B>(a: &TestNode, b: &TestNode, old: &A, new: &B, other: &B)
where
    A: Wire + Clone + PartialEq + Debug,
    B: Wire + Clone + PartialEq + Debug,
{
    let there = a.shared(Key::<Map<A, u8>>::new("map"));
    let here = b.shared(Key::<Map<B, u8>>::new("map"));
    there.insert(old, 1).unwrap().on(1).await.unwrap();
    here.insert(other, 9).unwrap();
    assert_eq!(here.get(new).unwrap(), Some(1));
    here.insert(new, 2).unwrap().on(1).await.unwrap();
    assert_eq!(
        (there.get(old).unwrap(), here.get(new).unwrap(), here.len()),
        (Some(2), Some(2), 2)
    );
    assert_eq!(
        here.entries().unwrap().into_iter().find(|(key, _)| key == new),
        Some((new.clone(), 2))
    );
    there.remove(old).unwrap().on(1).await.unwrap();
    assert_eq!((here.get(new).unwrap(), here.contains(new), here.len()), (None, false, 1));
    assert_eq!(here.entries().unwrap(), [(other.clone(), 9)]);
}

async fn check_presence<A, B>(a: &TestNode, b: &TestNode, old: &A, new: &B)
where
    A: Wire + Clone + PartialEq + Debug,
    B: Wire + Clone + PartialEq + Debug,
{
    let there = a.shared(Key::<Presence<A, u8>>::new("presence"));
    let here = b.shared(Key::<Presence<B, u8>>::new("presence"));
    let mut changes = here.watch();
    let phone = there.track(old, 1).unwrap();
    assert_eq!(next(&mut changes).await, Change::Put(new.clone(), vec![1]));
    let tablet = here.track(new, 2).unwrap();
    let Change::Put(key, mut values) = next(&mut changes).await else { panic!() };
    values.sort_unstable();
    assert_eq!((&key, values), (new, vec![1, 2]));
    assert_eq!((here.get(new).unwrap().len(), here.nodes(new).len(), here.len()), (2, 2, 1));
    assert_eq!(here.entries().unwrap().len(), 1);
    drop(phone);
    assert_eq!(next(&mut changes).await, Change::Put(new.clone(), vec![2]));
    drop(tablet);
    assert_eq!(next(&mut changes).await, Change::Gone(new.clone()));
    assert!(here.is_empty() && !here.contains(new));
}

#[tokio::test(start_paused = true)]
async fn equal_keys_are_found_whichever_release_wrote_them() {
    let old = OldUser { name: "ada".into(), age: 0.1 };
    let new = |name: &str| NewUser { age: 0.1_f32.into(), tenant: None, name: name.into() };
    check(old, new("ada"), new("eve")).await;
    let shop = |number| NewPlace::Store { tags: Vec::new(), number: Some(Id(number)) };
    check(OldPlace::Shop { number: 7 }, shop(7), shop(8)).await;
    check(OldPlace::Home, NewPlace::House, NewPlace::Abroad).await;
    check((1_u32, "a".to_owned()), (Some(1_u64), Some("a".to_owned())), (None, None)).await;
    check(0.5_f32, 0.5_f64, 0.25).await;
    check("a".to_owned(), Some("a".to_owned()), None).await;
    check(7_u8, Id(7), Id(8)).await;
}

#[tokio::test(start_paused = true)]
async fn keys_are_equal_if_their_values_are() {
    let mut cluster = Cluster::new(2);
    let node = cluster.node("a").start().await;
    let numbers = node.shared(Key::<Map<(f64, Vec<f32>), u8>>::new("numbers"));
    numbers.insert((0.0, vec![1.0, -0.0]), 1).unwrap();
    numbers.insert((-0.0, vec![1.0, 0.0]), 2).unwrap();
    assert_eq!(numbers.get((-0.0, vec![1.0, 0.0])).unwrap(), Some(2));
    assert_eq!(numbers.len(), 1);

    let tags = node.shared(Key::<Set<HashSet<u32>>>::new("tags"));
    let maps = node.shared(Key::<Map<(u8, HashMap<String, u8>), u8>>::new("maps"));
    for _ in 0..20 {
        let error = tags.insert(HashSet::from([1, 2])).unwrap_err();
        assert_matches!(error, SharedError::Unordered, "{error}");
        let key = (1, HashMap::from([("a".to_owned(), 1), ("b".to_owned(), 2)]));
        assert_matches!(maps.insert(key, 1), Err(SharedError::Unordered));
    }
    assert!(tags.is_empty() && maps.is_empty());
    let lists = node.shared(Key::<Set<BTreeMap<String, Vec<u8>>>>::new("lists"));
    for list in [vec![1, 2, 3], vec![3, 2, 1]] {
        lists.insert(BTreeMap::from([("a".to_owned(), list), ("b".to_owned(), vec![])])).unwrap();
    }
    assert_eq!(lists.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn type_that_keeps_unknown_fields_can_be_written_back_by_an_old_node() {
    #[derive(Deserialize, Serialize)]
    struct Old {
        finished: bool,
        #[serde(flatten)]
        later: BTreeMap<String, serde_json::Value>,
    }
    #[derive(Debug, Deserialize, PartialEq, Serialize)]
    struct New {
        finished: bool,
        #[serde(default)]
        note: Option<String>,
        stops: Vec<(u8, f64)>,
    }
    let mut cluster = Cluster::new(4);
    let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
    let there = a.shared(Key::<Map<u32, Old>>::new("rides"));
    let here = b.shared(Key::<Map<u32, New>>::new("rides"));
    here.synced().await.unwrap();
    let ride = |finished| New { finished, note: Some("back door".into()), stops: vec![(1, 0.5)] };
    here.insert(7, ride(false)).unwrap().on(1).await.unwrap();
    let mut old = there.get(7).unwrap().unwrap();
    old.finished = true;
    there.insert(7, old).unwrap().on(1).await.unwrap();
    assert_eq!(here.get(7).unwrap(), Some(ride(true)));
}
