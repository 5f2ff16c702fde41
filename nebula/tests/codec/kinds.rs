//! Round-trips values of every serde data model type through another node.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::net::SocketAddr;
use std::time::Duration;

use nebula::prelude::*;
use nebula::testing::Cluster;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
struct StructKey {
    a: u8,
    b: String,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
struct Range {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    from: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    to: Option<u32>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
struct Account {
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    admin: bool,
    quota: Option<u32>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
enum Action {
    Keep,
    #[serde(skip)]
    #[expect(dead_code)]
    Cached,
    Archive,
    Delete,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
struct Flat {
    id: u32,
    #[serde(flatten)]
    key: StructKey,
    #[serde(flatten)]
    others: BTreeMap<String, u32>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(untagged)]
enum Untagged {
    Number(u64),
    Place(SocketAddr),
    Text(String),
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(tag = "type")]
enum Tagged {
    One { x: u32 },
    Two { y: String },
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(tag = "t", content = "c")]
enum Adjacent {
    One(u32),
    Two(Vec<i8>),
}

macro_rules! echo {
    ($($method:ident: $type:ty),* $(,)?) => {
        #[service(global)]
        trait Echo {
            $(
                #[api(idempotent)]
                async fn $method(&self, value: $type) -> Result<$type, $type>;
            )*
        }

        struct EchoServer;

        impl Echo for EchoServer {
            $(async fn $method(&self, value: $type) -> Result<$type, $type> {
                Err(value)
            })*
        }
    };
}

type Nested = Vec<Option<Option<()>>>;
type MapByStruct = HashMap<StructKey, f32>;
type MapByTuple = BTreeMap<(u8, Option<char>), Vec<u8>>;

echo! {
    big: u128, signed: i128, floats: Vec<f64>, nested: Nested, keyed: MapByStruct, tupled: MapByTuple,
    place: SocketAddr, time: Duration, range: Range, ranges: Vec<Range>, account: Account,
    action: Action, flat: Flat, untagged: Untagged, tagged: Tagged, adjacent: Adjacent,
    json: serde_json::Value, moment: chrono::DateTime<chrono::Utc>, day: chrono::NaiveDate,
    uuid: uuid::Uuid, address: std::net::IpAddr,
}

/// Checks that the method returned the value as its error.
fn same<T: Debug>(sent: &T, reply: Result<T, CallError<T>>) {
    let Err(CallError::App(back)) = reply else { panic!("{sent:?} became {reply:?}") };
    assert_eq!(format!("{back:?}"), format!("{sent:?}"));
}

#[tokio::test(start_paused = true)]
async fn values_of_all_serde_kinds_round_trip_unchanged() {
    let mut cluster = Cluster::new(1);
    let _server = cluster.node("server").serve(EchoServer).start().await;
    let caller = cluster.node("caller").start().await;
    cluster.settle().await;
    let echo = EchoClient::new(&caller);
    macro_rules! same {
        ($($method:ident $value:expr;)*) => {$(
            let value = $value;
            same(&value, echo.$method(value.clone()).await);
        )*};
    }
    let key = StructKey { a: 1, b: String::new() };
    same! {
        big u128::MAX;
        signed i128::MIN;
        floats vec![f64::NAN, -0.0, f64::INFINITY, f64::MIN_POSITIVE / 2.0];
        nested vec![None, Some(None), Some(Some(()))];
        keyed HashMap::from([(key.clone(), 1.5)]);
        tupled BTreeMap::from([((1, None), vec![]), ((1, Some('\u{10ffff}')), vec![0])]);
        place "[fe80::1]:80".parse::<SocketAddr>().unwrap();
        time Duration::MAX;
        range Range { from: None, to: Some(5) };
        range Range { from: Some(5), to: Some(5) };
        ranges vec![Range { from: None, to: Some(5) }, Range { from: Some(6), to: None }];
        account Account { admin: false, quota: Some(0) };
        account Account { admin: true, quota: None };
        action Action::Keep;
        action Action::Archive;
        action Action::Delete;
        flat Flat { id: 1, key: key.clone(), others: BTreeMap::from([("c".into(), 3)]) };
        untagged Untagged::Number(3);
        untagged Untagged::Text("x".into());
        untagged Untagged::Place(([10, 0, 0, 1], 1).into());
        tagged Tagged::One { x: 3 };
        tagged Tagged::Two { y: "a".into() };
        adjacent Adjacent::One(3);
        adjacent Adjacent::Two(vec![-1]);
        moment "2026-02-28T23:59:59.123456789Z".parse::<chrono::DateTime<chrono::Utc>>().unwrap();
        day chrono::NaiveDate::from_ymd_opt(-1, 12, 31).unwrap();
        uuid uuid::Uuid::from_u128(u128::MAX / 3);
        address "::ffff:10.0.0.1".parse::<std::net::IpAddr>().unwrap();
        address "10.0.0.1".parse::<std::net::IpAddr>().unwrap();
        json serde_json::json!({ "a": [1, null, 1.5, { "b": "c" }] });
    }
}
