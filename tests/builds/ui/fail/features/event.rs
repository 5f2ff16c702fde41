use nebula::event;
use serde::{Deserialize, Serialize};

#[event(bogus, keep_last, keep_last, idempotent = true, version = 0, name = orders)]
#[derive(Serialize, Deserialize)]
struct Options;

#[event(name = "orders@eu")]
#[derive(Serialize, Deserialize)]
struct GroupInName;

#[event(name = "orders:eu")]
#[derive(Serialize, Deserialize)]
struct ColonInName;

#[event(key = rooms)]
#[derive(Serialize, Deserialize)]
struct UnknownField {
    room: String,
    from: u64,
}

#[event(key = "room")]
#[derive(Serialize, Deserialize)]
struct TextAsKey {
    room: String,
}

#[event(key = 2)]
#[derive(Serialize, Deserialize)]
struct UnknownNumber(u8, u8);

#[event(key = id)]
#[derive(Serialize, Deserialize)]
struct NoFields;

#[event(key = id)]
#[derive(Serialize, Deserialize)]
enum KeyOfEnum {
    Added { id: u64 },
    Removed { id: u64 },
}

#[event]
#[derive(Serialize, Deserialize)]
struct OfTypes<T>(T);

#[event]
#[derive(Serialize)]
struct OfLifetimes<'a>(&'a str);

#[event]
#[derive(Serialize, Deserialize)]
struct OfConsts<const N: usize>;

#[event]
union Union {
    a: u8,
}

#[event]
fn function() {}

fn main() {}
