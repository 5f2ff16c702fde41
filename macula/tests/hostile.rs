//! Tests a node against broken and malicious peers: first strangers, then members of the realm. No
//! handler may run that such a peer must not start, and an honest client must be served afterwards.
//! Everything runs on an in-memory network with a paused clock.

#[path = "hostile/frames.rs"]
mod frames;
#[path = "hostile/gossip.rs"]
mod gossip;
#[path = "hostile/liars.rs"]
mod liars;
#[path = "hostile/listeners.rs"]
mod listeners;
#[path = "hostile/members.rs"]
mod members;
#[path = "hostile/old_release.rs"]
mod old_release;
#[path = "hostile/partings.rs"]
mod partings;
#[path = "hostile/replays.rs"]
mod replays;
#[path = "hostile/rude.rs"]
mod rude;
#[path = "hostile/storms.rs"]
mod storms;
#[path = "hostile/strangers.rs"]
mod strangers;
#[path = "hostile/victim.rs"]
#[allow(dead_code)]
mod victim;
