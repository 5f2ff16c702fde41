//! Event delivery to browsers, including late subscribers and reconnecting clients.

use axum::Router;
use axum::body::{Body, BodyDataStream};
use axum::http::Request;
use futures_util::StreamExt as _;
use nebula::event;
use nebula::testing::{Cluster, TestNode, ms};
use nebula_gateway::{Gateway, Keys, Scope};
use serde::{Deserialize, Serialize};
use tower::ServiceExt as _;

#[event(key = machine, keep_last)]
#[derive(Clone, Debug, Deserialize, Serialize)]
struct State {
    machine: String,
    on: bool,
}

#[event(key = room)]
#[derive(Clone, Debug, Deserialize, Serialize)]
struct Said {
    room: u64,
    text: String,
}

fn state(machine: &str, on: bool) -> State {
    State { machine: machine.to_owned(), on }
}

fn said(room: u64, text: impl ToString) -> Said {
    Said { room, text: text.to_string() }
}

/// Parses server-sent events as the HTML standard specifies.
pub(super) struct Browser {
    parts: BodyDataStream,
    text: String,
    pub(super) last_id: String,
}

impl Browser {
    pub(super) async fn open(app: &Router, path: &str, last_id: &str) -> Self {
        let request = Request::get(path);
        let request =
            if last_id.is_empty() { request } else { request.header("last-event-id", last_id) };
        let response = app.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
        assert_eq!(
            (response.status().as_u16(), &response.headers()["x-accel-buffering"]),
            (200, &"no".parse().unwrap())
        );
        let parts = response.into_body().into_data_stream();
        Self { parts, text: String::new(), last_id: last_id.to_owned() }
    }

    /// The type and the data of the next event; `None` at the end.
    pub(super) async fn next(&mut self) -> Option<(String, String)> {
        loop {
            while let Some((event, rest)) = self.text.split_once("\n\n") {
                let (event, rest) = (event.to_owned(), rest.to_owned());
                self.text = rest;
                let field = |name: &str| {
                    event.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
                };
                if let Some(id) = field("id") {
                    self.last_id = id.to_owned();
                }
                if let Some(data) = field("data") {
                    let kind = field("event").unwrap_or("message");
                    return Some((kind.to_owned(), data.to_owned()));
                }
            }
            let part = self.parts.next().await?.unwrap();
            self.text.push_str(std::str::from_utf8(&part).unwrap());
        }
    }

    pub(super) async fn read(&mut self, count: usize) -> Vec<String> {
        let mut all = Vec::new();
        for _ in 0..count {
            let (kind, data) = self.next().await.unwrap();
            all.push(if kind == "message" { data } else { format!("{kind} {data}") });
        }
        all
    }

    /// Reads until nothing arrives for five seconds.
    pub(super) async fn read_all(&mut self) -> Vec<String> {
        let mut all = Vec::new();
        while let Ok(next) = tokio::time::timeout(ms(5000), self.read(1)).await {
            all.extend(next);
        }
        all
    }
}

fn texts(room: u64, texts: impl IntoIterator<Item = u64>) -> Vec<String> {
    texts.into_iter().map(|text| format!(r#"{{"room":{room},"text":"{text}"}}"#)).collect()
}

#[tokio::test(start_paused = true)]
async fn late_browser_gets_the_last_event_of_each_key() {
    let mut cluster = Cluster::new(7);
    let hall = cluster.node("hall").start().await;
    let office = cluster.node("office").start().await;
    let gateway = cluster.node("gateway").start().await;
    cluster.settle().await;
    for (publisher, machine, on) in [
        (&hall, "press", true),
        (&hall, "lathe", true),
        (&office, "press", false),
        (&office, "saw", false),
        (&hall, "saw", true),
    ] {
        publisher.publish(state(machine, on)).await.unwrap();
        tokio::time::sleep(nebula::testing::ms(10)).await;
    }
    cluster.settle().await;
    let app = Gateway::new(&gateway).expose_events("State").router();
    let last = [("lathe", true), ("press", false), ("saw", true)];
    let mut late = Vec::new();
    for (path, expected) in [
        ("/events/State", &last[..]),
        ("/events/State?key=press", &last[1..2]),
        ("/events/State?key=drill", &[]),
    ] {
        let mut browser = Browser::open(&app, path, "").await;
        let mut states = browser.read(expected.len()).await;
        states.sort();
        let json = |(machine, on): &(&str, bool)| format!(r#"{{"machine":"{machine}","on":{on}}}"#);
        assert_eq!(states, expected.iter().map(json).collect::<Vec<_>>(), "{path}");
        late.push(browser);
    }
    // The late subscribers then receive live events.
    for machine in ["drill", "press"] {
        office.publish(state(machine, true)).await.unwrap();
    }
    for (browser, machines) in
        late.iter_mut().zip([&["drill", "press"][..], &["press"], &["drill"]])
    {
        for machine in machines {
            let expected = format!(r#"{{"machine":"{machine}","on":true}}"#);
            assert_eq!(browser.read(1).await, [expected]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn reconnecting_browser_gets_missed_events_or_a_notification() {
    let mut cluster = Cluster::new(8);
    let hall = cluster.node("hall").start().await;
    let gateway = cluster.node("gateway").start().await;
    cluster.settle().await;
    let app = Gateway::new(&gateway).expose_events("Said").router();
    let mut browser = Browser::open(&app, "/events/Said?key=1", "").await;
    for number in 0..3 {
        hall.publish(said(1, number)).await.unwrap();
    }
    assert_eq!(browser.read(3).await, texts(1, 0..3));
    let id = browser.last_id.clone();
    drop(browser);
    for number in 3..10 {
        hall.publish(said(1, number)).await.unwrap();
        hall.publish(said(2, number)).await.unwrap();
    }
    // Resuming also works after a delay.
    tokio::time::sleep(nebula::testing::ms(40_000)).await;
    let mut again = Browser::open(&app, "/events/Said?key=1", &id).await;
    assert_eq!(again.read(7).await, texts(1, 3..10));
    // A client can resume from any id, even twice.
    let mut twice = Browser::open(&app, "/events/Said?key=2", &id).await;
    assert_eq!(twice.read(7).await, texts(2, 3..10));

    // More events than the gateway retains.
    for number in 0..2000 {
        hall.publish(said(3, number)).await.unwrap();
        if number % 100 == 0 {
            tokio::time::sleep(nebula::testing::ms(100)).await;
        }
    }
    tokio::time::sleep(nebula::testing::ms(1000)).await;
    let mut slow = Browser::open(&app, "/events/Said?key=3", &id).await;
    let (kind, count) = slow.next().await.unwrap();
    assert_eq!((&*kind, count.parse::<u64>().unwrap() > 900), ("missed", true));
    assert!(slow.next().await.unwrap().1.contains(r#""room":3"#));

    // Ids from another gateway or an earlier run, and malformed ids.
    let other = format!("{:016x}-7", 7);
    let later = format!("{}-{}", id.split_once('-').unwrap().0, u64::MAX);
    for wrong in [&*other, &later, "7", "-", "x-y"] {
        let mut browser = Browser::open(&app, "/events/Said", wrong).await;
        assert_eq!(browser.read(1).await, ["missed unknown"], "{wrong}");
        hall.publish(said(4, wrong)).await.unwrap();
        assert!(browser.read(1).await[0].contains(wrong));
    }
}

/// Returns a publisher, a gateway's node and its router.
async fn start(cluster: &mut Cluster) -> (TestNode, TestNode, Router) {
    let hall = cluster.node("hall").start().await;
    let gateway = cluster.node("gateway").start().await;
    cluster.settle().await;
    let app = Gateway::new(&gateway).expose_events("Said").router();
    (hall, gateway, app)
}

#[event(name = "Said", version = 2, key = room)]
#[derive(Debug, Deserialize, Serialize)]
struct SaidV2 {
    room: i8,
    text: String,
}

#[tokio::test(start_paused = true)]
async fn browser_gets_the_first_event_of_each_node_and_version_but_is_not_counted() {
    let mut cluster = Cluster::new(9);
    let (hall, gateway, app) = start(&mut cluster).await;
    let second_router = Gateway::new(&gateway).expose_events("Said").router();
    let mut browsers = Vec::new();
    for app in [&app, &second_router] {
        browsers.push(Browser::open(app, "/events/Said?key=1", "").await);
    }
    assert_eq!(hall.publish(said(1, 0)).await.unwrap().nodes, 0);
    hall.publish(SaidV2 { room: 1, text: "1".into() }).await.unwrap();
    gateway.publish(said(1, 2)).await.unwrap();
    let script = cluster.node("script").start().await;
    script.publish(said(1, 3)).await.unwrap();
    cluster.shutdown(&script).await.unwrap();
    for mut browser in browsers {
        let mut events = browser.read_all().await;
        events.sort();
        assert_eq!(events, texts(1, 0..4));
    }
    tokio::time::sleep(ms(90_000)).await;
    assert!(!gateway.local_services().iter().any(|it| it.name().starts_with("nebula.feed")));
}

#[tokio::test(start_paused = true)]
async fn events_lost_in_a_partition_are_counted_even_if_they_were_the_nodes_first() {
    for earlier in [0, 1] {
        let mut cluster = Cluster::new(10);
        let (hall, gateway, app) = start(&mut cluster).await;
        let mut browser = Browser::open(&app, "/events/Said?key=1", "").await;
        for number in 0..earlier {
            hall.publish(said(1, number)).await.unwrap();
        }
        assert_eq!(browser.read_all().await, texts(1, 0..earlier));
        cluster.partition(&[&hall], &[&gateway]);
        tokio::time::sleep(ms(30_000)).await;
        for number in 0..5 {
            hall.publish(said(1, number)).await.unwrap();
        }
        cluster.heal();
        cluster.settle().await;
        assert_eq!(browser.read_all().await, ["missed 5"]);
    }
}

#[tokio::test(start_paused = true)]
async fn burst_of_another_key_costs_a_connected_or_resuming_browser_nothing() {
    let mut cluster = Cluster::new(11);
    let (hall, _gateway, app) = start(&mut cluster).await;
    let mut quiet = Browser::open(&app, "/events/Said?key=1", "").await;
    let mut noisy = Browser::open(&app, "/events/Said?key=2", "").await;
    assert!(quiet.read_all().await.is_empty());
    let start_id = quiet.last_id.clone();
    // No reply arrives during the burst, so the publisher's queue overflows.
    cluster.everywhere().delay(ms(5));
    let mut dropped = 0;
    for number in 0..10 {
        dropped += hall.publish(said(1, number)).await.unwrap().dropped;
        for _ in 0..1000 {
            dropped += hall.publish(said(2, "x".repeat(1000))).await.unwrap().dropped;
        }
    }
    let events = noisy.read_all().await;
    let missed = Vec::from_iter(events.iter().filter_map(|it| it.strip_prefix("missed ")));
    let reported: u64 = missed.iter().map(|count| count.parse::<u64>().unwrap()).sum();
    let received = (events.len() - missed.len()) as u64;
    assert!(dropped > 0 && received > 1024);
    assert_eq!((reported, received), (dropped, 10_000 - dropped));
    assert_eq!(quiet.read_all().await, texts(1, 0..10));
    drop(quiet);
    let mut resumed = Browser::open(&app, "/events/Said?key=1", &start_id).await;
    assert_eq!(resumed.read_all().await, texts(1, 0..10));
}

#[tokio::test(start_paused = true)]
async fn overflow_by_many_keys_is_reported_unless_the_publisher_waits() {
    for waits in [false, true] {
        let mut cluster = Cluster::new(12);
        let (hall, _gateway, app) = start(&mut cluster).await;
        let mut browser = Browser::open(&app, "/events/Said?key=30", "").await;
        cluster.everywhere().delay(ms(5));
        for room in 0..300 {
            let publish = hall.publish(said(room, "x".repeat(16 << 10)));
            (if waits { publish.wait() } else { publish }).await.unwrap();
        }
        let events = browser.read_all().await;
        assert_eq!((events.len(), events[0].starts_with("missed")), (1, !waits));
    }
}

#[tokio::test(start_paused = true)]
async fn hidden_gateway_taps_events_and_reports_when_a_tap_closes() {
    let mut cluster = Cluster::new(13);
    let _seed = cluster.node("seed").start().await;
    let hall = cluster.node("hall").start().await;
    hall.publish(said(1, 0)).await.unwrap();
    cluster.settle().await;
    let gateway = cluster.node("gateway").with(|node| node.hidden(true)).start().await;
    let app = Gateway::new(&gateway).expose_events("Said").router();
    let mut browser = Browser::open(&app, "/events/Said?key=1", "").await;
    browser.read_all().await;
    hall.publish(said(1, 1)).await.unwrap();
    assert_eq!(browser.read_all().await, texts(1, [1]));
    cluster.shutdown(&hall).await.unwrap();
    assert_eq!(browser.read_all().await, ["missed unknown"]);
}

#[tokio::test(start_paused = true)]
async fn transient_error_of_the_caller_function_lets_a_browser_reconnect() {
    let mut cluster = Cluster::new(1);
    let node = cluster.node("gateway").start().await;
    for (failure, accept, is_hidden) in [
        (503, "text/event-stream", true),
        (429, "text/event-stream", true),
        (408, "text/event-stream", true),
        (503, "*/*", false),
        (401, "text/event-stream", false),
    ] {
        let user_of = move |_| async move {
            Err::<nebula::Headers, _>(nebula::Status::new("no_session", failure, ""))
        };
        let app = Gateway::new(&node).expose_public_events("Said").multiplex_events(true);
        let app = app.caller(user_of).router();
        for path in ["/events/Said", "/events?Said"] {
            let request = Request::get(path).header("accept", accept);
            let response = app.clone().oneshot(request.body(Body::empty()).unwrap()).await;
            let expected = if is_hidden { 200 } else { failure };
            assert_eq!(response.unwrap().status().as_u16(), expected, "{path}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn stream_that_hides_an_error_makes_the_next_one_report_a_gap() {
    let mut cluster = Cluster::new(1);
    let node = cluster.node("gateway").start().await;
    let gateway = || Gateway::new(&node).expose_public_events("Said").multiplex_events(true);
    let user_of = |_| async { Err::<nebula::Headers, _>(nebula::Status::new("down", 503, "")) };
    let (down, up) = (gateway().caller(user_of).router(), gateway().router());
    let first_chunk = async |app: &axum::Router, path, last_id: Option<&str>| {
        let mut request = Request::get(path).header("accept", "text/event-stream");
        if let Some(id) = last_id {
            request = request.header("last-event-id", id);
        }
        let response = app.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
        let mut chunks = response.into_body().into_data_stream();
        let chunk = futures_util::StreamExt::next(&mut chunks).await.unwrap().unwrap();
        String::from_utf8(chunk.to_vec()).unwrap()
    };
    for path in ["/events/Said", "/events?Said"] {
        let hidden = first_chunk(&down, path, None).await;
        let id = hidden.lines().find_map(|line| line.strip_prefix("id: ")).unwrap();
        assert!(first_chunk(&up, path, Some(id)).await.contains("event: missed"));
        // A client that has a position keeps it.
        assert!(!first_chunk(&down, path, Some("7-7")).await.contains("id:"));
    }
    assert!(first_chunk(&up, "/events?Said&token=1", None).await.contains("token"));
}

#[tokio::test(start_paused = true)]
async fn multiplexed_stream_filters_retains_and_resumes_each_type() {
    let mut cluster = Cluster::new(14);
    let (hall, gateway, _) = start(&mut cluster).await;
    let app = Gateway::new(&gateway).expose_events("Said").expose_events("State");
    let app = app.multiplex_events(true).router();
    let path = "/events?Said=1&State";
    let saw = |on| format!(r#"{{"type":"State","event":{{"machine":"saw","on":{on}}}}}"#);
    let text = |text| format!(r#"{{"type":"Said","event":{}}}"#, texts(1, [text])[0]);
    hall.publish(state("saw", true)).await.unwrap();
    let mut browser = Browser::open(&app, path, "").await;
    assert_eq!(browser.read_all().await, [saw(true)]);
    hall.publish(said(2, 0)).await.unwrap();
    hall.publish(said(1, 1)).await.unwrap();
    assert_eq!(browser.read_all().await, [text(1)]);

    hall.publish(said(1, 2)).await.unwrap();
    hall.publish(state("saw", false)).await.unwrap();
    cluster.settle().await;
    let mut resumed = Browser::open(&app, path, &browser.last_id).await.read_all().await;
    resumed.sort();
    assert_eq!(resumed, [text(2), saw(false)]);

    let mut stranger = Browser::open(&app, path, "7").await;
    let missed = |name| format!(r#"missed {{"type":"{name}","count":null}}"#);
    assert_eq!(stranger.read_all().await, [missed("Said"), missed("State"), saw(false)]);
    cluster.shutdown(&gateway).await.unwrap();
    assert_eq!(stranger.next().await, None);
}

#[tokio::test(start_paused = true)]
async fn multiplexed_stream_is_opt_in_and_confined_to_the_scope() {
    let mut cluster = Cluster::new(15);
    let (hall, gateway, plain) = start(&mut cluster).await;
    let scope =
        async |_| Ok(Scope::none().events("Said", Keys::one(1)).events("Other", Keys::all()));
    let app = Gateway::new(&gateway).expose_events("Said").expose_events("State");
    let app = app.scope(scope).multiplex_events(true).router();
    for (app, query, status) in [
        (&plain, "Said", 404),
        (&app, "Said&State", 403),
        (&app, "Said&Other", 403),
        (&app, "Said=2", 403),
        (&app, "", 400),
        (&app, &"Said&".repeat(65), 400),
    ] {
        let request = Request::get(format!("/events?{query}")).body(Body::empty()).unwrap();
        assert_eq!(app.clone().oneshot(request).await.unwrap().status(), status, "{query}");
    }
    let mut browser = Browser::open(&app, "/events?Said", "").await;
    for room in [2, 1] {
        hall.publish(said(room, "")).await.unwrap();
    }
    assert_eq!(browser.read_all().await, [r#"{"type":"Said","event":{"room":1,"text":""}}"#]);
}
