//! Who may use the DHT.

use std::assert_matches;

use macula::dht::DhtError;
use macula::rpc::{Request, RpcError};

use super::Hosts;
use crate::fixture::request;

#[tokio::test(start_paused = true)]
async fn leaf_can_neither_publish_nor_look_up() {
    let hosts = Hosts::new();
    let member = hosts.start(1).await.remove(0);
    let _held = member.dht().publish("k").unwrap();
    let admin = hosts.hidden(2, "admin", "ops").await;
    let leaf = hosts.hidden(3, "leaf", "till").await;
    assert_eq!(admin.dht().lookup("k").await.unwrap()[0].node, member.id());
    assert_eq!(leaf.dht().lookup("k").await, Err(DhtError::Leaf));
    assert_eq!(leaf.dht().publish("k").unwrap_err(), DhtError::Leaf);

    // The member does not rely on the leaf's own check.
    let method = nebula_util::fnv::method_id("nebula.dht", "request");
    let get_own = Request { key: *b"table-v1", ..request(method, "\x02\x01k") };
    assert!(admin.call_to(member.id(), get_own.clone()).await.result.is_ok());
    assert_matches!(leaf.call_to(member.id(), get_own).await.result, Err(RpcError::Denied(_)));
}
