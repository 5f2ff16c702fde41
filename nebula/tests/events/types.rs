//! Events between programs with different types.

use nebula::event;
use nebula::pubsub::{MissedReason, PublishError};
use nebula::testing::Cluster;
use serde::{Deserialize, Serialize};

use super::{is_quiet, next};

/// The event in an old version.
#[event(name = "user", key = id)]
#[derive(Debug, Deserialize, Serialize)]
struct OldUser {
    id: u64,
    name: String,
}

/// The same event in a new version, with reordered fields and a new field.
#[event(name = "user", key = id)]
#[derive(Debug, Deserialize, Serialize)]
struct NewUser {
    name: String,
    id: u64,
    #[serde(default)]
    mail: Option<String>,
}

/// An incompatible change, which serde cannot decode.
#[event(name = "user", key = id)]
#[derive(Debug, Deserialize, Serialize)]
struct IncompatibleUser {
    id: u64,
    name: bool,
}

/// The same event name with a new version, and so a different meaning.
#[event(name = "user", version = 2, key = id)]
#[derive(Debug, Deserialize, Serialize)]
struct SecondVersion {
    id: u64,
    name: String,
}

#[tokio::test(start_paused = true)]
async fn events_are_read_when_fields_were_added_or_reordered() {
    let mut cluster = Cluster::new(1);
    let (old, new) = (cluster.node("old").start().await, cluster.node("new").start().await);
    let mut at_old = old.subscribe::<OldUser>().key(7).await.unwrap();
    let mut at_new = new.subscribe::<NewUser>().await.unwrap();
    cluster.settle().await;
    let ada = || "Ada".to_owned();
    old.publish(OldUser { id: 7, name: ada() }).at_least(2).await.unwrap();
    let user = next(&mut at_new).await.unwrap();
    assert_eq!((&*user.name, user.id, &user.mail), ("Ada", 7, &None));
    new.publish(NewUser { id: 7, name: ada(), mail: Some(ada()) }).at_least(2).await.unwrap();
    for _ in 0..2 {
        let user = next(&mut at_old).await.unwrap();
        assert_eq!((&*user.name, user.id), ("Ada", 7));
    }
}

#[tokio::test(start_paused = true)]
async fn event_of_an_unreadable_type_is_reported_and_another_version_is_not_delivered() {
    let mut cluster = Cluster::new(2);
    let (old, new) = (cluster.node("old").start().await, cluster.node("new").start().await);
    let third = cluster.node("third").start().await;
    let mut other = new.subscribe::<IncompatibleUser>().await.unwrap();
    let mut second = third.subscribe::<SecondVersion>().await.unwrap();
    cluster.settle().await;
    let published = old.publish(OldUser { id: 7, name: "Ada".into() }).await.unwrap();
    assert_eq!(published.nodes, 1);
    let missed = next(&mut other).await.unwrap_err();
    assert_eq!((missed.count, missed.reason), (1, MissedReason::Unreadable));
    assert!(is_quiet(&mut second).await);
}

#[tokio::test(start_paused = true)]
async fn acknowledgement_names_the_subscriber_that_cannot_decode_the_event() {
    let mut cluster = Cluster::new(3);
    let old = cluster.node("old").start().await;
    let new = cluster.node("new").start().await;
    let broken = cluster.node("broken").start().await;
    let _readable = new.subscribe::<NewUser>().await.unwrap();
    let _unreadable = broken.subscribe::<IncompatibleUser>().key(7).await.unwrap();
    let publish = |id| old.publish(OldUser { id, name: "Ada".into() }).acknowledged();
    let (wanted, unwanted) = tokio::join!(publish(7), publish(8));
    let Err(PublishError::NotReceived(failed)) = wanted else { panic!("{wanted:?}") };
    assert_eq!(Vec::from_iter(failed.iter().map(|it| it.node().unwrap().id)), [broken.id()]);
    assert!(failed[0].to_string().contains("cannot decode"), "{}", failed[0]);
    unwanted.unwrap();
}
