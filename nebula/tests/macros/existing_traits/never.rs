//! The never type as the error of a method.

use std::convert::Infallible;
use std::fs;
use std::panic::catch_unwind;

use futures_util::{Stream, TryStreamExt as _, stream};
use nebula::prelude::*;
use nebula::testing::assert_contract;

use super::pair;

#[service(global, name = "Counter")]
trait WithNever {
    #[api]
    async fn next(&self, number: u8) -> Result<u8, !> {
        Ok(number + 1)
    }
    #[api]
    async fn below(&self, end: u8) -> impl Stream<Item = Result<u8, !>> {
        stream::iter((0..end).map(Ok))
    }
}

#[service(global, name = "Counter")]
trait WithInfallible {
    #[api]
    async fn next(&self, number: u8) -> Result<u8, Infallible> {
        Ok(number + 1)
    }
    #[api]
    async fn below(&self, end: u8) -> impl Stream<Item = Result<u8, Infallible>> {
        stream::iter((0..end).map(Ok))
    }
}

struct New;
struct Old;

impl WithNever for New {}
impl WithInfallible for Old {}

#[tokio::test(start_paused = true)]
async fn method_with_the_error_never_is_called_by_both_clients() {
    let nodes = pair(New).await;
    let client = WithNeverClient::new(&nodes.caller);
    let reply: Result<u8, CallError<!>> = client.next(1).await;
    assert_eq!(reply.unwrap(), 2);
    let items: Vec<u8> = client.below(3).await.unwrap().try_collect().await.unwrap();
    assert_eq!(items, [0, 1, 2]);

    assert_eq!(WithInfallibleClient::new(&nodes.caller).next(2).await.unwrap(), 3);
}

#[test]
fn never_and_infallible_give_the_same_contract() {
    let dir = tempfile::tempdir().unwrap();
    let [new, old] = ["new.toml", "old.toml"].map(|name| dir.path().join(name));
    // The first check writes the file, and fails until the file is committed.
    catch_unwind(|| assert_contract(New, &new)).unwrap_err();
    catch_unwind(|| assert_contract(Old, &old)).unwrap_err();

    assert_contract(New, &old);
    assert_eq!(fs::read_to_string(new).unwrap(), fs::read_to_string(old).unwrap());
}
