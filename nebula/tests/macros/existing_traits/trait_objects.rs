//! `#[async_trait]`, `dyn`, and mocks.

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use nebula::__private::Service as _;
use nebula::prelude::*;
use nebula::testing::TestRealm;

use super::pair;

#[service(global, transparent)]
#[mockall::automock]
#[async_trait]
trait Users: Debug + Send + Sync {
    #[api(idempotent)]
    async fn find(&self, email: &str) -> anyhow::Result<Option<u64>>;
}

#[async_trait]
#[service(global, transparent, name = "Users")]
trait Above {
    #[api]
    async fn find(&self, mut email: &str) -> anyhow::Result<Option<u64>> {
        email = email.trim();
        Ok(Some(email.len() as u64))
    }
}

type UsersFuture<'a, T> = BoxFuture<'a, anyhow::Result<T>>;

#[service(global, transparent, name = "Users")]
trait BoxedByHand {
    #[api]
    fn find(&self, email: &str) -> BoxFuture<'static, anyhow::Result<Option<u64>>>;
    #[api]
    fn count(&self) -> UsersFuture<'_, u64>;
}

#[derive(Debug)]
struct Table;

#[async_trait]
impl Users for Table {
    async fn find(&self, email: &str) -> anyhow::Result<Option<u64>> {
        Ok((email == "ada").then_some(1))
    }
}

#[tokio::test(start_paused = true)]
async fn trait_object_can_be_served_and_can_hold_a_client() {
    let table: Arc<dyn Users> = Arc::new(Table);
    let nodes = pair(Arc::clone(&table)).await;
    let clients = [UsersClient::new(&nodes.caller), UsersClient::local(Arc::clone(&table))];
    for users in clients.map(|client| Arc::new(client) as _).into_iter().chain([table]) {
        let found = tokio::spawn(async move { users.find("ada").await });
        assert_eq!(found.await.unwrap().unwrap(), Some(1));
    }
}

#[tokio::test(start_paused = true)]
async fn boxing_style_does_not_change_the_wire_format() {
    let nodes = pair::<UsersClient>(Table).await;
    let above: Box<dyn Above> = Box::new(AboveClient::new(&nodes.caller));
    assert_eq!(above.find("ada").await.unwrap(), Some(1));
    let by_hand: Box<dyn BoxedByHand> = Box::new(BoxedByHandClient::new(&nodes.caller));
    let found = by_hand.find("ada");
    assert!(by_hand.count().await.is_err(), "no node serves it");
    drop(by_hand);
    assert_eq!(found.await.unwrap(), Some(1));
    assert_eq!(AboveClient::INFO.methods()[0].signature(), "(String)->anyhow::Result<Option<u64>>");
}

#[tokio::test]
async fn default_body_below_async_trait_runs() {
    struct Defaults;
    impl Above for Defaults {}
    assert_eq!(AboveClient::local(Defaults).find(" ada ").await.unwrap(), Some(3));
}

#[tokio::test(start_paused = true)]
async fn multicast_works_with_borrowed_arguments_and_foreign_errors() {
    let mut failing = MockUsers::new();
    failing.expect_find().returning(|email| Err(anyhow::anyhow!("cannot find {email}")));
    let services: [Arc<dyn Users>; 3] = [Arc::new(Table), Arc::new(Table), Arc::new(failing)];
    let (realm, mut nodes) = (TestRealm::new(), Vec::new());
    for (name, service) in ["a", "b", "c"].into_iter().zip(services) {
        nodes.push(realm.node(name).serve(service).start().await.unwrap());
    }
    let mut providers = nodes[0].cluster().watch(|cluster| cluster.instances("Users").len());
    while providers.changed().await.unwrap() < 3 {}
    let users = UsersClient::new(&nodes[0]);
    let all = users.find("ada").all().await.unwrap();
    let results = all.iter().map(|entry| entry.result.as_ref().map_err(ToString::to_string));
    assert!(results.eq([Ok(&Some(1)), Ok(&Some(1)), Err("cannot find ada".to_owned())]));
    assert_eq!(users.find("ada").first().await.unwrap().value, Some(1));
    assert_eq!(users.find("ada").quorum(at_least(2)).await.unwrap().successes().len(), 2);
    assert!(users.find("ada").quorum(at_least(3)).await.is_err());
}

#[tokio::test]
async fn trait_with_a_blanket_impl_for_arc_is_served_by_naming_its_client() {
    #[service]
    trait Count {
        #[api]
        async fn count(&self) -> u64;
        #[api]
        async fn owners(self: Arc<Self>) -> usize {
            Arc::strong_count(&self)
        }
    }
    impl Count for Table {
        async fn count(&self) -> u64 {
            1
        }
    }
    impl<T: Count> Count for Arc<T> {
        async fn count(&self) -> u64 {
            T::count(self).await
        }
    }
    let node = TestRealm::new().node("a").serve_as::<CountClient>(Arc::new(Table));
    let node = node.start().await.unwrap();
    assert_eq!(CountClient::new(&node).count().await, Ok(1));
    assert_eq!(CountClient::new(&node).owners().await, Ok(2));
}
