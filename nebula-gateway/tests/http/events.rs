//! Event delivery to browsers, including late subscribers and reconnecting clients.

use axum::Router;
use axum::body::{Body, BodyDataStream};
use axum::http::Request;
use futures_util::StreamExt as _;
use nebula::event;
use nebula::testing::Cluster;
use nebula_gateway::Gateway;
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
struct Browser {
    parts: BodyDataStream,
    text: String,
    last_id: String,
}

impl Browser {
    async fn open(app: &Router, path: &str, last_id: &str) -> Self {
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
    async fn next(&mut self) -> Option<(String, String)> {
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

    async fn read(&mut self, count: usize) -> Vec<String> {
        let mut all = Vec::new();
        for _ in 0..count {
            let (kind, data) = self.next().await.unwrap();
            all.push(if kind == "message" { data } else { format!("{kind} {data}") });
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
    let mut first = Browser::open(&app, "/events/State", "").await;
    // The first client may get an older state from one node before the newest state from another.
    let mut seen = std::collections::BTreeMap::new();
    let last = [("lathe", true), ("press", false), ("saw", true)];
    while !seen.iter().map(|(machine, on): (&String, _)| (&**machine, *on)).eq(last) {
        let (_, data) = first.next().await.unwrap();
        let State { machine, on } = serde_json::from_str(&data).unwrap();
        seen.insert(machine, on);
    }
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
    // The subscription starts in the background.
    let second = nebula::testing::ms(1000);
    while tokio::time::timeout(second, browser.next()).await.is_err() {
        hall.publish(said(1, "begin")).await.unwrap();
    }
    while tokio::time::timeout(second, browser.next()).await.is_ok() {}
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
