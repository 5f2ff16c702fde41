//! Members that watch leaves come and go.

use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use nebula::Selector;
use nebula::nodes::LeafEvent;
use nebula::sel;
use tokio::time::sleep;

use crate::fleet::fixture::*;

/// The events of the next seconds.
async fn read(events: &mut BoxStream<'static, LeafEvent>, seconds: u32) -> Vec<String> {
    let describe = |event| match event {
        LeafEvent::Up(leaf) => format!("up {}", leaf.name),
        LeafEvent::Reconnected(leaf) => format!("reconnected {}", leaf.name),
        LeafEvent::Changed(leaf) => format!("changed {}", leaf.name),
        LeafEvent::Down(leaf) => format!("down {}", leaf.name),
        LeafEvent::HubMissing { hub, .. } => format!("missing {hub}"),
        other => format!("{other:?}"),
    };
    events.take_until(sleep(seconds * SECOND)).map(describe).collect().await
}

#[tokio::test(start_paused = true)]
async fn watcher_sees_the_selected_leaves_come_change_and_go() {
    let mut fleet = Fleet::certified(1);
    let (web, _) = fleet.start(2, 2).await;
    assert_error(fleet.leaves[0].cluster().watch_leaves(sel!(&eu)), "a leaf cannot watch");
    let mut events = web.cluster().watch_leaves(sel!(&eu)).unwrap();
    let mut unread = fleet.hubs[0].cluster().watch_leaves(sel!(&eu)).unwrap();
    assert_eq!(read(&mut events, 2).await, ["up till-0", "Complete"]);
    assert_eq!(read(&mut unread, 2).await, ["up till-0", "Complete"]);
    fleet.add_leaf().await;
    sleep(SECOND).await;
    assert_eq!(read(&mut events, 2).await, ["up till-2"]);
    fleet.leaves[2].serve(crate::fleet::uploads::Flash).await.unwrap();
    assert_eq!(read(&mut events, 2).await, ["changed till-2"]);
    fleet.cluster.restart(&fleet.leaves[2]).await;
    sleep(SECOND).await;
    assert_eq!(read(&mut events, 2).await, ["reconnected till-2"]);
    fleet.cluster.kill(&fleet.leaves[0]);
    fleet.cluster.kill(&fleet.leaves[1]);
    assert_eq!(read(&mut events, 35).await, ["down till-0"]);
    assert_eq!(read(&mut unread, 2).await, ["down till-0", "up till-2"]);
    fleet.cluster.shutdown(&web).await.unwrap();
    assert!(events.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn handover_is_neither_a_gap_nor_a_loss() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(2, 1).await;
    let mut events = web.cluster().watch_leaves(Selector::any()).unwrap();
    read(&mut events, 2).await;
    let hub = fleet.hub_of(&fleet.leaves[0]);
    let (seen, stopped) = tokio::join!(read(&mut events, 20), fleet.cluster.shutdown(&hub));
    stopped.unwrap();
    assert_eq!(seen, ["reconnected till-0"]);
}

#[tokio::test(start_paused = true)]
async fn lost_hub_is_reported_and_each_of_its_leaves_is_accounted_for() {
    for is_hidden in [false, true] {
        let mut fleet = Fleet::new(1);
        fleet.start(1, 2).await;
        fleet.add_hub(|hub| hub).await;
        let watcher = fleet.cluster.node("watcher").with(|it| it.hidden(is_hidden)).start().await;
        let mut events = watcher.cluster().watch_leaves(Selector::any()).unwrap();
        assert_eq!(read(&mut events, 3).await.len(), 3);
        fleet.cluster.kill(&fleet.hubs[0]);
        fleet.cluster.kill(&fleet.leaves[1]);
        let expected = ["missing hub-0", "reconnected till-0", "down till-1"];
        assert_eq!(read(&mut events, 65).await, expected);
        fleet.cluster.restart(&fleet.hubs[0]).await;
        assert_eq!(read(&mut events, 30).await, ["Complete"]);
    }
}

#[tokio::test(start_paused = true)]
async fn last_event_of_a_device_that_has_rebooted_with_a_new_key_is_not_down() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(2, 1).await;
    let mut events = web.cluster().watch_leaves(Selector::any()).unwrap();
    read(&mut events, 2).await;
    fleet.cluster.restart_as_new(&fleet.leaves[0]).await;
    sleep(SECOND).await;
    assert_eq!(read(&mut events, 40).await, ["up till-0", "down till-0", "reconnected till-0"]);
}
