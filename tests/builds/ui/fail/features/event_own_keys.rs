use nebula::event;
use serde::{Deserialize, Serialize};

#[event(key = till, from_leaves, own_keys)]
#[derive(Deserialize, Serialize)]
struct Sold {
    till: u32,
}

fn main() {}
