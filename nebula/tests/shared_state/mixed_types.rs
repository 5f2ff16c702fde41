//! Objects that two releases open with different types.

use std::assert_matches;

use nebula::shared::{Change, Key, Map, Presence, Register, Set, SharedError};
use nebula::testing::{Cluster, TestNode, ms, run};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::next_item;

#[derive(Debug, Deserialize, PartialEq, Serialize)]
struct OldPlan {
    seats: u32,
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
struct NewPlan {
    seats: u32,
    is_suspended: Option<bool>,
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
enum OldBan {
    Day,
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
enum NewBan {
    Day,
    Forever,
}

async fn start(cluster: &mut Cluster) -> [TestNode; 2] {
    [cluster.node("old").start().await, cluster.node("new").start().await]
}

#[track_caller]
fn assert_other_type<T>(result: Result<T, SharedError>) {
    assert_matches!(result.err(), Some(SharedError::OtherType { .. }));
}

#[test]
fn write_keeps_the_fields_that_its_node_does_not_know() {
    run(1, async |mut cluster| {
        let [old, new] = start(&mut cluster).await;
        let plans = new.shared(Key::<Map<String, NewPlan>>::new("plans"));
        let trial = new.shared(Key::<Register<NewPlan>>::new("trial"));
        plans.insert("acme", NewPlan { seats: 1, is_suspended: Some(true) }).unwrap();
        trial.set(NewPlan { seats: 1, is_suspended: Some(false) }).unwrap();

        let old_plans = old.shared(Key::<Map<String, OldPlan>>::new("plans"));
        let old_trial = old.shared(Key::<Register<OldPlan>>::new("trial"));
        sleep(ms(5000)).await;
        for seats in [2, 3] {
            old_plans.insert("acme", OldPlan { seats }).unwrap();
            old_trial.set(OldPlan { seats }).unwrap();
        }

        sleep(ms(5000)).await;
        assert_eq!(plans.get("acme"), Ok(Some(NewPlan { seats: 3, is_suspended: Some(true) })));
        assert_eq!(trial.get(), Ok(Some(NewPlan { seats: 3, is_suspended: Some(false) })));
    });
}

#[test]
fn unreadable_value_is_an_error_and_not_an_absent_key() {
    run(1, async |mut cluster| {
        let [old, new] = start(&mut cluster).await;
        let bans = new.shared(Key::<Map<String, NewBan>>::new("bans"));
        bans.insert("eve", NewBan::Day).unwrap();
        let old_bans = old.shared(Key::<Map<String, OldBan>>::new("bans"));
        let mut changes = old_bans.watch();
        assert_eq!(next_item(&mut changes).await, Ok(Change::Put("eve".into(), OldBan::Day)));

        bans.insert("eve", NewBan::Forever).unwrap();
        assert_other_type(next_item(&mut changes).await);
        assert!(old_bans.contains("eve") && old_bans.len() == 1);
        assert_other_type(old_bans.get("eve"));
        assert_other_type(old_bans.entries());
        assert_other_type(old_bans.insert("eve", OldBan::Day));

        old_bans.remove("eve").unwrap();
        assert_eq!(next_item(&mut changes).await, Ok(Change::Gone("eve".into())));
    });
}

#[test]
fn each_kind_of_object_reports_an_unreadable_value() {
    run(1, async |mut cluster| {
        let [old, new] = start(&mut cluster).await;
        new.shared(Key::<Set<NewBan>>::new("set")).insert(NewBan::Forever).unwrap();
        new.shared(Key::<Register<NewBan>>::new("register")).set(NewBan::Forever).unwrap();
        let _entry =
            new.shared(Key::<Presence<u8, NewBan>>::new("presence")).track(1, NewBan::Forever);

        let set = old.shared(Key::<Set<OldBan>>::new("set"));
        let register = old.shared(Key::<Register<OldBan>>::new("register"));
        let presence = old.shared(Key::<Presence<u8, OldBan>>::new("presence"));
        sleep(ms(5000)).await;
        assert_other_type(set.values());
        assert_other_type(register.get());
        assert_other_type(presence.get(1));
        assert_other_type(next_item(&mut presence.watch()).await);
        assert!(presence.contains(1));
    });
}
