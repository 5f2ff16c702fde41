//! Traits that were not written for nebula. Calls go to another node, so their values are encoded.

#![deny(warnings)]

mod borrowed;
mod errors;
mod futures;
mod gateway;
mod never;
mod own_types;
mod raw_json;
mod streams;
mod syntax;
mod trait_objects;

use nebula::Node;
use nebula::server::Serve;
use nebula::testing::TestRealm;

/// A server node and a client node.
struct Pair {
    server: Node,
    caller: Node,
}

async fn pair<S>(service: impl Serve<S>) -> Pair {
    let realm = TestRealm::new();
    let server = realm.node("server").serve(service).start().await.unwrap();
    Pair { server, caller: realm.node("caller").start().await.unwrap() }
}
