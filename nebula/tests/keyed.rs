//! Keyed services, on nodes of an in-memory network in virtual time. Those with `.exclusive()` need voters, and are tested
//! in `nebula-voter`.

#[path = "keyed/calls.rs"]
mod calls;
#[path = "keyed/ends.rs"]
mod ends;
#[path = "keyed/moves.rs"]
mod moves;
#[path = "keyed/site.rs"]
mod site;
