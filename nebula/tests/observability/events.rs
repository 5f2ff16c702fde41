//! The event stream of a node.

use std::assert_matches;
use std::time::Duration;

use nebula::nodes::{Events, NodeEvent};
use nebula::server::{DesiredState, ServiceEvent, ServiceState};
use tokio::time::timeout;

use crate::observability::span_recorder::{InnerClient, InnerHandler};
use crate::services::fixture::Site;

/// How long to wait before concluding that no more events are pending.
const QUIET_INTERVAL: Duration = Duration::from_micros(100);

async fn next_service_event(events: &mut Events) -> ServiceEvent {
    loop {
        match events.next().await {
            Some(NodeEvent::Service(event)) => return event,
            Some(_) => {}
            None => panic!("the event stream closed"),
        }
    }
}

/// LC-19: each state change of each service is one event. All readers receive them in order until
/// the node stops.
#[tokio::test(start_paused = true)]
async fn each_status_change_of_a_service_is_one_event() {
    let mut site = Site::new();
    let node = site.node("first").await;
    let (mut events, mut unread) = (node.events(), node.events());
    let service = node.serve::<InnerClient>(InnerHandler).await.unwrap();
    service.pause("night").await.unwrap();
    let mut before = None;
    loop {
        let ServiceEvent { service, old, new, at, .. } = next_service_event(&mut events).await;
        assert_eq!(&*service, "Inner");
        assert_ne!(old, new);
        assert!(at >= new.since);
        if let Some(before) = before.replace(new.clone()) {
            assert_eq!(old, before, "no transition is skipped");
        } else {
            assert_eq!((old.admin, old.running), (DesiredState::Inactive, ServiceState::Stopped));
        }
        if new.running == ServiceState::Paused {
            assert_eq!(&*new.reason, "night");
            break;
        }
    }
    node.shutdown().await.unwrap();
    let mut last = None;
    while let Some(event) = events.next().await {
        last = Some(event);
    }
    let Some(NodeEvent::Service(last)) = last else { panic!("{last:?}") };
    assert_eq!(last.new.running, ServiceState::Stopped);
    assert!(last.to_string().starts_with("Inner: stopped"), "{last}");
    let mut all = Vec::new();
    while let Some(event) = unread.next().await {
        all.push(event);
    }
    assert!(all.len() >= 4, "{all:?}");
    assert!(node.events().next().await.is_none(), "a stopped node has no events");
}

/// Nodes that join or leave also produce events.
#[tokio::test(start_paused = true)]
async fn joining_and_leaving_nodes_are_events() {
    let mut site = Site::new();
    let first = site.node("first").await;
    let mut events = first.events();
    let second = site.node("second").await;
    assert_matches!(events.next().await, Some(NodeEvent::Up(node)) if node == second.id());
    second.shutdown().await.unwrap();
    assert_matches!(events.next().await, Some(NodeEvent::Down(node)) if node == second.id());
}

/// A slow reader is told how many events it missed, and then receives the buffered events.
#[tokio::test(start_paused = true)]
async fn slow_event_reader_receives_the_number_of_missed_events() {
    let mut site = Site::new();
    let node = site.node("first").await;
    let service = node.serve::<InnerClient>(InnerHandler).await.unwrap();
    let (mut slow, mut quick) = (node.events(), node.events());
    let mut told = 0;
    for turn in 0..200 {
        match turn % 2 {
            0 => service.pause("day").await.unwrap(),
            _ => service.activate("night").await.unwrap(),
        }
        while let Ok(event) = timeout(QUIET_INTERVAL, quick.next()).await {
            assert_matches!(event, Some(NodeEvent::Service(_)));
            told += 1;
        }
    }
    assert!(told > 300, "{told}");
    let Some(NodeEvent::Missed(missed)) = slow.next().await else {
        panic!("expected a `Missed` event")
    };
    let mut left = 0;
    while let Ok(event) = timeout(QUIET_INTERVAL, slow.next()).await {
        assert_matches!(event, Some(NodeEvent::Service(_)));
        left += 1;
    }
    assert_eq!((missed + left, left), (told, 256));
}
