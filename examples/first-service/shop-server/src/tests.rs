use nebula::testing::Cluster;
use shop_api::{UserError, Users as _, UsersClient};

use crate::store::Store;

#[tokio::test(start_paused = true)]
async fn caller_finds_a_user_when_the_server_has_crashed_and_restarted() {
    let mut cluster = Cluster::new(1);
    let server = cluster.node("server").serve(Store::open(":memory:").unwrap()).start().await;
    let web = cluster.node("web").start().await;
    let users = UsersClient::new(&web);
    let ada = users.add("Ada".into()).await.unwrap();

    cluster.kill(&server);
    assert!(users.find(ada.id).await.is_err());
    cluster.restart(&server).await;
    cluster.settle().await;
    assert_eq!(users.find(ada.id).await, Ok(ada));
}

#[tokio::test]
async fn store_reports_a_user_that_was_never_added() {
    let store = Store::open(":memory:").unwrap();
    assert_eq!(store.find(7).await, Err(UserError::NotFound(7)));
}
