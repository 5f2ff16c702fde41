//! Methods that take and return streams, called locally and remotely.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use nebula::call::Executed;
use nebula::prelude::*;
use nebula::stream;
use nebula::testing::{Cluster, TestNode};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

mod bidirectional;
mod cancellation;
mod grace;
mod limits;
mod lost_peer;
mod many;
mod termination;
mod termination_matrix;
mod yielding;

const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct Line {
    number: u64,
    text: String,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize, thiserror::Error)]
#[error("there is no `{0}`")]
struct Missing(String);

/// A number that deserializes only if it is even.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(try_from = "u64")]
struct Even(u64);

impl TryFrom<u64> for Even {
    type Error = String;

    fn try_from(number: u64) -> Result<Self, String> {
        if number.is_multiple_of(2) { Ok(Self(number)) } else { Err(format!("{number} is odd")) }
    }
}

#[service(global)]
trait Files {
    /// Sends numbered lines.
    #[api]
    async fn tail(&self, from: u64, lines: u64) -> impl Stream<Item = Line>;
    /// Sends a file in chunks.
    #[api]
    async fn read(&self, path: String) -> Result<impl Stream<Item = Bytes>, Missing>;
    /// Has no stream.
    #[api]
    async fn size(&self, name: String) -> usize;
    /// Returns the size of the uploaded body.
    #[api]
    async fn write(&self, path: String, body: Incoming<Bytes>) -> Result<u64, Missing>;
    /// Answers each item.
    #[api]
    async fn chat(&self, said: Incoming<String>, name: String) -> impl Stream<Item = String>;
    /// Sends an application error for each odd number.
    #[api]
    async fn even(&self, numbers: u64) -> impl Stream<Item = Result<u64, Missing>>;
    /// Sends some items and panics.
    #[api]
    async fn breaks(&self, after: u64) -> impl Stream<Item = u64>;
    /// Sends one item and nothing more.
    #[api]
    async fn stalls(&self) -> impl Stream<Item = u64>;
    /// Sends chunks of 100 kB to callers that keep reading.
    #[api(idle = "3s")]
    async fn pieces(&self, pieces: usize) -> impl Stream<Item = Bytes>;
    /// Reads its input and never returns.
    #[api(timeout = "2s")]
    async fn forgets(&self, said: Incoming<u64>);
    /// Works a second for each item.
    #[api]
    async fn sum(&self, numbers: Incoming<Even>) -> u64;
    /// Sends each item back.
    #[api]
    async fn echo(&self, numbers: Incoming<Even>) -> impl Stream<Item = u64>;
    /// Forwards its input to `sum`.
    #[api]
    async fn pass_on(&self, numbers: Incoming<Even>) -> Result<u64, String>;
    /// Drops its input after the first item, and never returns.
    #[api(timeout = "2s")]
    async fn gives_up(&self, said: Incoming<u64>);
    /// Begins to send late.
    #[api(timeout = "1s")]
    async fn late(&self) -> impl Stream<Item = u64>;
    /// Blocks its thread occasionally.
    #[api(spawn)]
    async fn spawned(&self, numbers: Incoming<u64>) -> impl Stream<Item = u64>;
}

#[derive(Default)]
struct Disk {
    name: &'static str,
    /// Handlers that are running.
    running: Arc<AtomicUsize>,
    ended: Arc<Notify>,
}

/// A guard that counts a handler as running until the guard is dropped.
struct Running(Arc<AtomicUsize>, Arc<Notify>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
        self.1.notify_waiters();
    }
}

impl Disk {
    fn run(&self) -> Running {
        self.running.fetch_add(1, SeqCst);
        Running(self.running.clone(), self.ended.clone())
    }
}

impl Files for Disk {
    async fn tail(&self, from: u64, lines: u64) -> impl Stream<Item = Line> {
        // The stream borrows the service.
        let name = &self.name;
        stream::iter(from..from + lines).map(move |number| Line { number, text: name.to_string() })
    }

    async fn read(&self, path: String) -> Result<impl Stream<Item = Bytes>, Missing> {
        match path.as_str() {
            "big" => Ok(stream::iter((0..64).map(|n| Bytes::from(vec![n; 100_000])))),
            _ => Err(Missing(path)),
        }
    }

    async fn size(&self, name: String) -> usize {
        name.len()
    }

    async fn write(&self, path: String, mut body: Incoming<Bytes>) -> Result<u64, Missing> {
        let _running = self.run();
        if path == "none" {
            return Err(Missing(path));
        }
        let mut size = 0;
        while let Some(chunk) = body.next().await {
            size += chunk.len() as u64;
        }
        Ok(size)
    }

    async fn chat(&self, said: Incoming<String>, name: String) -> impl Stream<Item = String> {
        said.map(move |said| format!("{name}, you said {said}"))
    }

    async fn even(&self, numbers: u64) -> impl Stream<Item = Result<u64, Missing>> {
        stream::iter(0..numbers)
            .map(|n| if n % 2 == 0 { Ok(n) } else { Err(Missing(n.to_string())) })
    }

    async fn breaks(&self, after: u64) -> impl Stream<Item = u64> {
        stream::iter(0..).inspect(move |n| assert!(*n < after, "on purpose"))
    }

    async fn stalls(&self) -> impl Stream<Item = u64> {
        let running = self.run();
        stream::iter([1]).chain(stream::once(async move {
            std::future::pending::<()>().await;
            drop(running);
            2
        }))
    }

    async fn pieces(&self, pieces: usize) -> impl Stream<Item = Bytes> {
        let running = self.run();
        stream::iter(0..pieces).map(move |_| {
            let _ = &running;
            Bytes::from(vec![1; 100_000])
        })
    }

    async fn forgets(&self, mut said: Incoming<u64>) {
        let _running = self.run();
        while said.next().await.is_some() {}
        std::future::pending().await
    }

    async fn sum(&self, mut numbers: Incoming<Even>) -> u64 {
        let _running = self.run();
        let mut sum = 0;
        while let Some(Even(number)) = numbers.next().await {
            sleep(SECOND).await;
            sum += number;
        }
        sum
    }

    async fn echo(&self, numbers: Incoming<Even>) -> impl Stream<Item = u64> {
        let running = self.run();
        numbers.map(move |Even(number)| {
            let _ = &running;
            number
        })
    }

    async fn pass_on(&self, numbers: Incoming<Even>) -> Result<u64, String> {
        let _running = self.run();
        let inner = FilesClient::local(Disk::default());
        inner.sum(numbers).await.map_err(|error| error.to_string())
    }

    async fn gives_up(&self, mut said: Incoming<u64>) {
        let _running = self.run();
        said.next().await;
        drop(said);
        std::future::pending().await
    }

    async fn late(&self) -> impl Stream<Item = u64> {
        let _running = self.run();
        sleep(5 * SECOND).await;
        stream::empty()
    }

    async fn spawned(&self, numbers: Incoming<u64>) -> impl Stream<Item = u64> {
        numbers.map(|n| n * 2)
    }
}

/// The service, and a client for each way of reaching it.
struct Fixture {
    _cluster: Cluster,
    _nodes: [TestNode; 2],
    running: Arc<AtomicUsize>,
    ended: Arc<Notify>,
    clients: [(&'static str, FilesClient); 3],
}

async fn world() -> Fixture {
    let mut cluster = Cluster::new(7);
    let (running, ended) = (Arc::<AtomicUsize>::default(), Arc::<Notify>::default());
    let disk = || Disk { name: "disk", running: running.clone(), ended: ended.clone() };
    let server = cluster.node("server").serve(disk()).start().await;
    let caller = cluster.node("caller").start().await;
    cluster.settle().await;
    let clients = [
        ("remote node", FilesClient::new(&caller)),
        ("local node", FilesClient::new(&server)),
        ("no node", FilesClient::local(disk())),
    ];
    Fixture { _cluster: cluster, _nodes: [server, caller], running, ended, clients }
}

impl Fixture {
    /// Waits until no handler runs.
    async fn idle(&self) {
        let idle = async {
            loop {
                let ended = self.ended.notified();
                if self.running.load(SeqCst) == 0 {
                    return;
                }
                ended.await;
            }
        };
        timeout(SECOND, idle).await.expect("a handler still runs");
    }
}

async fn all<T, E>(mut items: nebula::stream::Streaming<T, E>) -> Result<Vec<T>, CallError<E>> {
    let mut all = Vec::new();
    while let Some(item) = items.next().await {
        all.push(item?);
    }
    Ok(all)
}

#[tokio::test(start_paused = true)]
async fn streams_of_all_four_kinds_work_remotely_locally_and_without_a_node() {
    let world = world().await;
    for (place, files) in &world.clients {
        let lines = all(files.tail(3, 500).await.unwrap()).await.unwrap();
        assert_eq!(lines.len(), 500, "{place}");
        assert_eq!(lines[7], Line { number: 10, text: "disk".into() });
        assert_eq!(all(files.tail(0, 0).await.unwrap()).await.unwrap(), []);

        let pieces = all(files.read("big".into()).await.unwrap()).await.unwrap();
        assert_eq!(pieces.len(), 64, "{place}");
        assert!(pieces.iter().enumerate().all(|(n, piece)| piece == &vec![n as u8; 100_000]));
        let missing = files.read("none".into()).await.unwrap_err();
        assert_eq!(missing, CallError::App(Missing("none".into())), "{place}");

        let body = stream::iter((0..300).map(|_| Bytes::from(vec![1; 7000])));
        assert_eq!(files.write("a".into(), body).await.unwrap(), 300 * 7000, "{place}");
        let body = stream::iter([Bytes::from_static(b"unread")]);
        let missing = files.write("none".into(), body).await.unwrap_err();
        assert_eq!(missing, CallError::App(Missing("none".into())), "{place}");

        let (say, said) = tokio::sync::mpsc::channel(1);
        let said = stream::unfold(said, async |mut said| Some((said.recv().await?, said)));
        let mut answers = files.chat(said, "Ada".into()).await.unwrap();
        for word in ["hello", "again"] {
            say.send(word.to_owned()).await.unwrap();
            sleep(100 * SECOND).await;
            assert_eq!(answers.next().await.unwrap().unwrap(), format!("Ada, you said {word}"));
        }
        drop(say);
        assert!(answers.next().await.is_none(), "{place}");

        let doubled = all(files.spawned(stream::iter(0..100)).await.unwrap()).await.unwrap();
        assert_eq!(doubled, (0..100).map(|n| 2 * n).collect::<Vec<_>>(), "{place}");
    }
    world.idle().await;
}

#[tokio::test(start_paused = true)]
async fn application_errors_are_items_and_the_stream_continues() {
    for (place, files) in &world().await.clients {
        let items: Vec<_> = files.even(3).await.unwrap().collect().await;
        let error = CallError::App(Missing("1".into()));
        assert_eq!(items, [Ok(0), Err(error), Ok(2)], "{place}");
    }
}

#[tokio::test(start_paused = true)]
async fn panic_in_the_middle_is_the_last_item() {
    for (place, files) in &world().await.clients {
        let mut numbers = files.breaks(1000).await.unwrap();
        for n in 0..1000 {
            assert_eq!(numbers.next().await, Some(Ok(n)), "{place}");
        }
        let error = numbers.next().await.unwrap().unwrap_err();
        assert_matches!(&error, CallError::Panicked { .. }, "{place}: {error:?}");
        assert_eq!(error.executed(), Executed::Yes);
        assert_eq!(numbers.next().await, None);
    }
}

/// A task's coop budget may run out, which delays the last items until the task is next polled.
#[tokio::test(start_paused = true)]
async fn items_are_complete_for_every_length_when_nothing_waits() {
    let world = world().await;
    for (place, files) in &world.clients {
        for length in (0..10).chain(60..70).chain(120..135).chain(250..260) {
            let lines = all(files.tail(0, length).await.unwrap()).await.unwrap();
            assert_eq!(lines.len() as u64, length, "{place}");
            let mut numbers = files.breaks(length).await.unwrap();
            for n in 0..length {
                assert_eq!(numbers.next().await, Some(Ok(n)), "{place}");
            }
            let error = numbers.next().await.unwrap().unwrap_err();
            assert_matches!(&error, CallError::Panicked { .. }, "{place}: {error:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn time_for_the_reply_begins_when_the_handler_has_read_its_input() {
    let world = world().await;
    let numbers = || stream::iter((0..20).map(|n| Even(2 * n)));
    for (place, files) in &world.clients {
        assert_eq!(files.sum(numbers()).await, Ok(380), "{place}");
        assert_eq!(files.pass_on(numbers()).await, Ok(380), "{place}");
        let began = Instant::now();
        let error = files.gives_up(stream::iter([1]).chain(stream::pending())).await.unwrap_err();
        assert_matches!(error, CallError::Deadline(_), "{place}: {error}");
        assert_eq!(began.elapsed().as_secs(), 2, "{place}");
        world.idle().await;
    }
}

#[tokio::test(start_paused = true)]
async fn call_fails_with_the_reason_when_an_item_of_its_input_cannot_be_read() {
    let world = world().await;
    for (place, files) in &world.clients[..1] {
        let numbers = || stream::iter([Even(2), Even(3)]);
        let error = files.sum(numbers()).await.unwrap_err();
        assert!(error.to_string().contains("3 is odd"), "{place}: {error}");
        assert_eq!(error.executed(), Executed::Yes, "{place}");
        let mut items = files.echo(numbers()).await.unwrap();
        assert_eq!(items.next().await, Some(Ok(2)), "{place}");
        let error = items.next().await.unwrap().unwrap_err();
        assert!(error.to_string().contains("3 is odd"), "{place}: {error}");
        let long = stream::iter([Bytes::from(vec![0; 17 << 20])]);
        let error = files.write("a".into(), long).await.unwrap_err();
        assert!(error.to_string().contains("exceeds the limit"), "{place}: {error}");
        world.idle().await;
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_stream_stops_its_handler() {
    let world = world().await;
    for (place, files) in &world.clients {
        let mut items = files.stalls().await.unwrap();
        assert_eq!(items.next().await, Some(Ok(1)), "{place}");
        assert!(
            timeout(100 * SECOND, items.next()).await.is_err(),
            "{place}: a stream may stay idle"
        );
        assert_eq!(world.running.load(SeqCst), 1, "{place}");
        drop(items);
        world.idle().await;
    }
}

#[tokio::test(start_paused = true)]
async fn call_fails_with_the_reason_when_its_input_fails() {
    let world = world().await;
    for (place, files) in &world.clients {
        let body = [Ok(Bytes::from_static(b"some")), Err("the disk is broken")];
        let body = stream::iter(body);
        let error = files.write("a".into(), body).await.unwrap_err();
        assert!(error.to_string().contains("the disk is broken"), "{place}: {error}");
        assert_eq!(error.executed(), Executed::Yes, "{place}");
        // A method that has started to reply may run in its caller's task or in a separate one.
        let error =
            match files.chat(stream::iter([Ok("a".into()), Err("gone")]), "Ada".into()).await {
                Ok(answers) => all(answers).await.unwrap_err(),
                Err(error) => error,
            };
        assert!(error.to_string().contains("gone"), "{place}: {error}");
        let error = match files.spawned(stream::iter([Ok(1), Err("gone")])).await {
            Ok(numbers) => all(numbers).await.unwrap_err(),
            Err(error) => error,
        };
        assert!(error.to_string().contains("gone"), "{place}: {error}");
        world.idle().await;
    }
}

#[tokio::test(start_paused = true)]
async fn input_goes_to_another_node_when_one_rejects_the_call() {
    let mut cluster = Cluster::new(3);
    let full = Disk::default();
    let running = full.running.clone();
    let full = cluster.node("full").with(|node| node.serve(full)).start().await;
    let free = cluster.node("free").serve(Disk::default()).start().await;
    let caller = cluster.node("caller").start().await;
    cluster.settle().await;
    let files = FilesClient::new(&caller);
    let shutdown = cluster.shutdown(&full);
    for n in 0..50_u64 {
        let body = stream::iter((0..n).map(|_| Bytes::from_static(b"1234")));
        assert_eq!(files.write("a".into(), body).await, Ok(4 * n));
    }
    shutdown.await.unwrap();
    assert_eq!(running.load(SeqCst), 0);
    drop(free);
}

#[tokio::test(start_paused = true)]
async fn stream_ends_with_an_error_when_its_node_is_killed() {
    let mut cluster = Cluster::new(4);
    let server = cluster.node("server").serve(Disk::default()).start().await;
    let caller = cluster.node("caller").start().await;
    cluster.settle().await;
    let mut items = FilesClient::new(&caller).stalls().await.unwrap();
    assert_eq!(items.next().await, Some(Ok(1)));
    cluster.kill(&server);
    let error = timeout(60 * SECOND, items.next()).await.unwrap().unwrap().unwrap_err();
    assert_matches!(error, CallError::Disconnected(_), "{error}");
    assert_eq!(error.executed(), Executed::Yes);
    assert_eq!(items.next().await, None);
}

#[tokio::test(start_paused = true)]
async fn stream_of_a_call_by_name_has_its_items_as_json() {
    use serde_json::json;
    let mut cluster = Cluster::new(5);
    let server =
        cluster.node("server").serve(Disk { name: "disk", ..Disk::default() }).start().await;
    let caller = cluster.node("caller").start().await;
    cluster.settle().await;
    for node in [&caller, &server] {
        let call = node.call_raw("Files", "tail", json!([7, 2]));
        let items: Vec<_> = call.stream().await.unwrap().collect().await;
        let line = |number| Ok(json!({ "number": number, "text": "disk" }));
        assert_eq!(items, [line(7), line(8)]);
        let items: Vec<_> =
            node.call_raw("Files", "even", json!([2])).stream().await.unwrap().collect().await;
        assert_eq!(items, [Ok(json!(0)), Err(CallError::App(json!("1")))]);
        let missing = node.call_raw("Files", "read", json!(["none"])).stream().await.unwrap_err();
        assert_eq!(missing, CallError::App(json!("none")));
        let error = node.call_raw("Files", "tail", json!([7, 2])).await.unwrap_err();
        assert!(format!("{error:?}").contains("`.stream()`"), "{error:?}");
    }
}

#[tokio::test]
async fn file_is_sent_from_any_byte_and_ends_the_call_when_it_cannot_be_read() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("data");
    std::fs::write(&path, vec![7; 200_000]).unwrap();
    let files = FilesClient::local(Disk::default());
    for (from, size) in [(0, 200_000), (150_000, 50_000), (200_000, 0), (300_000, 0)] {
        let body = stream::file_from(&path, from).await.unwrap();
        assert_eq!(files.write("a".into(), body).await, Ok(size));
    }
    assert!(stream::file(dir.path().join("none")).await.is_err());
    // A directory can be opened, but not read.
    let body = stream::file(dir.path()).await.unwrap();
    let error = files.write("a".into(), body).await.unwrap_err();
    assert!(error.to_string().contains("directory"), "{error}");
}
