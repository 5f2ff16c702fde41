use nebula::event;
use serde::{Deserialize, Serialize};

#[event]
struct NoDerives;

#[event(key = room)]
struct NoDerivesWithKey {
    room: String,
}

struct Room;

#[event(key = room)]
#[derive(Serialize, Deserialize)]
struct KeyIsNotWire {
    #[serde(skip, default = "room")]
    room: Room,
}

fn room() -> Room {
    Room
}

fn main() {}
