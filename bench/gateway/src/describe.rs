//! The cost of a large service's schemas: generation time and binary size.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use harness::Failure;
use harness::targets::TargetRow;
use nebula::prelude::*;
use serde::{Deserialize, Serialize};

use crate::TURNS;

const MAX_TIME: Duration = Duration::from_millis(50);

// Each method instantiates these six types with its own number, so the types are distinct.

#[derive(Deserialize, Serialize)]
struct NewOrder<const N: usize> {
    address: Address<N>,
    lines: Vec<Line<N>>,
    payment: Payment<N>,
    note: Option<String>,
}

#[derive(Deserialize, Serialize)]
struct Address<const N: usize> {
    street: String,
    city: String,
    zip: Option<u32>,
}

#[derive(Deserialize, Serialize)]
struct Line<const N: usize> {
    sku: String,
    count: u16,
    cents: u64,
}

#[derive(Deserialize, Serialize)]
enum Payment<const N: usize> {
    Cash,
    Card { number: String, expires: (u8, u16) },
}

#[derive(Deserialize, Serialize)]
struct Order<const N: usize> {
    id: u64,
    labels: BTreeMap<String, String>,
    order: NewOrder<N>,
}

#[derive(Deserialize, Serialize)]
enum PlaceError<const N: usize> {
    Empty,
    SoldOut { sku: String, left: u16 },
}

struct Shop;

macro_rules! orders {
    ($($method:ident $number:literal)*) => {
        #[service(global)]
        trait Orders {$(
            #[api]
            async fn $method(&self, order: NewOrder<$number>) -> Result<Order<$number>, PlaceError<$number>>;
        )*}

        impl Orders for Shop {$(
            async fn $method(&self, order: NewOrder<$number>) -> Result<Order<$number>, PlaceError<$number>> {
                Ok(Order { id: $number, labels: BTreeMap::new(), order })
            }
        )*}
    };
}

orders! {
    m00 0 m01 1 m02 2 m03 3 m04 4 m05 5 m06 6 m07 7 m08 8 m09 9
    m10 10 m11 11 m12 12 m13 13 m14 14 m15 15 m16 16 m17 17 m18 18 m19 19
    m20 20 m21 21 m22 22 m23 23 m24 24 m25 25 m26 26 m27 27 m28 28 m29 29
    m30 30 m31 31 m32 32 m33 33 m34 34 m35 35 m36 36 m37 37 m38 38 m39 39
    m40 40 m41 41 m42 42 m43 43 m44 44 m45 45 m46 46 m47 47 m48 48 m49 49
    m50 50 m51 51 m52 52 m53 53 m54 54 m55 55 m56 56 m57 57 m58 58 m59 59
    m60 60 m61 61 m62 62 m63 63 m64 64 m65 65 m66 66 m67 67 m68 68 m69 69
    m70 70 m71 71 m72 72 m73 73 m74 74 m75 75 m76 76 m77 77 m78 78 m79 79
    m80 80 m81 81 m82 82 m83 83 m84 84 m85 85 m86 86 m87 87 m88 88 m89 89
    m90 90 m91 91 m92 92 m93 93 m94 94 m95 95 m96 96 m97 97 m98 98 m99 99
}

/// Measures the first `describe` call for the service, on a new node each time.
#[tokio::main]
pub async fn targets() -> Result<Vec<TargetRow>, Failure> {
    let mut times = Vec::new();
    for _ in 0..TURNS {
        let node = Node::builder("shop").realm("bench-describe").serve(Shop).start().await?;
        let began = Instant::now();
        let service = node.cluster().describe("Orders").await?;
        times.push(began.elapsed());
        let mut schemas = service.methods.iter().map(|method| method.schemas.as_ref());
        if !schemas.all(|schemas| schemas.is_some_and(|schemas| schemas.gaps.is_empty())) {
            return Err("a method has no complete schema".into());
        }
        node.shutdown().await?;
    }
    times.sort_unstable();
    let time = times[TURNS / 2];
    let described = TargetRow {
        what: "describing 100 methods with 600 types".to_owned(),
        limit: format!("≤ {} ms", MAX_TIME.as_millis()),
        measured: format!("{:.0} ms", time.as_secs_f64() * 1e3),
        met: Some(time <= MAX_TIME),
    };
    let size = TargetRow {
        what: "code size of a program with these methods and a gateway".to_owned(),
        measured: code_size()
            .map_or("needs Linux".to_owned(), |it| format!("{:.1} MB", it as f64 / 1e6)),
        ..TargetRow::default()
    };
    Ok(vec![described, size])
}

/// Size of this program's text segment in bytes, which excludes symbols and line tables.
fn code_size() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let size = status.lines().find_map(|line| line.strip_prefix("VmExe:"))?;
    Some(size.trim().strip_suffix(" kB")?.parse::<u64>().ok()? * 1024)
}
