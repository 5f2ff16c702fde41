//! Every reader and writer of a stream learns how the call ended, on any task or thread.

use std::assert_matches;

use tokio::runtime::Handle;
use tokio::sync::mpsc;

use super::*;

/// The items that a reader received, and its final result.
type ReadResult = (Vec<u64>, Result<(), String>);

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
enum Reader {
    /// A task that reads with `next`.
    Next,
    /// A task that reads with `try_next`.
    TryNext,
}

#[service(global, timeout = "2s")]
trait Uploads {
    /// Waits until a task has read everything.
    #[api]
    async fn wait(&self, numbers: Incoming<u64>, reader: Reader);
    /// Replies after the first item, while a task continues reading.
    #[api]
    async fn reply(&self, numbers: Incoming<u64>, reader: Reader);
    /// Reads some items before it returns its stream.
    #[api]
    async fn talk(&self, numbers: Incoming<u64>, first: usize) -> impl Stream<Item = u64>;
    /// Reads on a blocking thread.
    #[api]
    async fn block(&self, numbers: Incoming<u64>);
    /// Blocks its own thread.
    #[api(spawn)]
    async fn block_in_place(&self, numbers: Incoming<u64>);
}

struct Readers(mpsc::UnboundedSender<ReadResult>);

async fn read(mut numbers: Incoming<u64>, seen: mpsc::UnboundedSender<ReadResult>) {
    let mut all = Vec::new();
    let ended = loop {
        match numbers.try_next().await {
            Ok(Some(number)) => all.push(number),
            Ok(None) => break Ok(()),
            Err(error) => break Err(error.to_string()),
        }
    };
    seen.send((all, ended)).unwrap();
}

impl Readers {
    fn start(&self, mut numbers: Incoming<u64>, reader: Reader) -> tokio::task::JoinHandle<()> {
        let seen = self.0.clone();
        match reader {
            Reader::TryNext => tokio::spawn(read(numbers, seen)),
            Reader::Next => tokio::spawn(async move {
                let all = Arc::new(std::sync::Mutex::new(Vec::new()));
                let read = Arc::clone(&all);
                let ended = tokio::spawn(async move {
                    while let Some(number) = numbers.next().await {
                        read.lock().unwrap().push(number);
                    }
                });
                let ended = ended.await.map_err(|error| error.to_string());
                seen.send((std::mem::take(&mut *all.lock().unwrap()), ended)).unwrap();
            }),
        }
    }
}

impl Uploads for Readers {
    async fn wait(&self, numbers: Incoming<u64>, reader: Reader) {
        self.start(numbers, reader).await.unwrap();
    }

    async fn reply(&self, numbers: Incoming<u64>, reader: Reader) {
        self.start(numbers, reader);
        sleep(SECOND).await;
    }

    async fn talk(&self, mut numbers: Incoming<u64>, first: usize) -> impl Stream<Item = u64> {
        for _ in 0..first {
            numbers.next().await;
        }
        numbers
    }

    async fn block(&self, numbers: Incoming<u64>) {
        let (runtime, seen) = (Handle::current(), self.0.clone());
        let read = tokio::task::spawn_blocking(move || runtime.block_on(read(numbers, seen)));
        read.await.unwrap();
    }

    async fn block_in_place(&self, numbers: Incoming<u64>) {
        let seen = self.0.clone();
        tokio::task::block_in_place(|| Handle::current().block_on(read(numbers, seen)));
    }
}

struct UploadClients {
    _cluster: Cluster,
    _nodes: [TestNode; 2],
    seen: mpsc::UnboundedReceiver<ReadResult>,
    clients: [(&'static str, UploadsClient); 3],
}

async fn places() -> UploadClients {
    let mut cluster = Cluster::new(17);
    let (sender, seen) = mpsc::unbounded_channel();
    let server = cluster.node("server").serve(Readers(sender.clone())).start().await;
    let caller = cluster.node("caller").start().await;
    cluster.settle().await;
    let clients = [
        ("remote node", UploadsClient::new(&caller)),
        ("local node", UploadsClient::new(&server)),
        ("no node", UploadsClient::local(Readers(sender))),
    ];
    UploadClients { _cluster: cluster, _nodes: [server, caller], seen, clients }
}

/// A stream that yields these items, and then stays pending forever.
fn unfinished(items: impl IntoIterator<Item = u64>) -> impl Stream<Item = u64> + Send + 'static {
    stream::iter(Vec::from_iter(items)).chain(stream::pending())
}

const READERS: [Reader; 2] = [Reader::Next, Reader::TryNext];

#[tokio::test(start_paused = true)]
async fn reader_in_a_task_learns_that_its_caller_has_gone() {
    let mut places = places().await;
    for (place, uploads) in &places.clients {
        for reader in READERS {
            let call = uploads.wait(unfinished([1, 2]), reader);
            assert!(timeout(SECOND, call).await.is_err(), "{place}");
            let (read, ended) = timeout(SECOND, places.seen.recv()).await.unwrap().unwrap();
            assert_eq!(read, [1, 2], "{place}, {reader:?}");
            let reason = ended.unwrap_err();
            assert!(reason.contains("the call finished before"), "{place}, {reader:?}: {reason}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn reader_in_a_task_learns_that_the_method_has_replied() {
    let mut places = places().await;
    for (place, uploads) in &places.clients {
        for reader in READERS {
            assert_eq!(uploads.reply(unfinished([1]), reader).await, Ok(()), "{place}");
            let (read, ended) = timeout(SECOND, places.seen.recv()).await.unwrap().unwrap();
            assert_eq!((read, ended.is_err()), (vec![1], true), "{place}, {reader:?}");
            assert_eq!(uploads.reply(stream::iter([1, 2]), reader).await, Ok(()), "{place}");
            let whole = timeout(SECOND, places.seen.recv()).await.unwrap();
            assert_eq!(whole, Some((vec![1, 2], Ok(()))), "{place}, {reader:?}");
        }
    }
}

/// Panics when it is dropped.
struct Broken;

impl Drop for Broken {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            panic!("dropped badly");
        }
    }
}

/// An error that panics when it is printed.
#[derive(Debug)]
struct Unprintable;

impl std::fmt::Display for Unprintable {
    fn fmt(&self, _: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        panic!("no words")
    }
}

#[tokio::test(start_paused = true)]
async fn panic_of_a_source_ends_the_call_with_its_message() {
    let mut places = places().await;
    for (place, uploads) in &places.clients {
        for reader in READERS {
            for (case, items) in [("not a number", 1), ("no words", 1), ("dropped badly", 2)] {
                let began = Instant::now();
                let ended = match case {
                    "not a number" => {
                        let rows = stream::iter(["1", "x"]);
                        uploads.wait(rows.map(|row| row.parse::<u64>().expect(case)), reader).await
                    }
                    "no words" => {
                        uploads.wait(stream::iter([Ok(1), Err(Unprintable)]), reader).await
                    }
                    _ => {
                        let broken = Broken;
                        let rows = stream::iter([1, 2]).inspect(move |_| _ = &broken);
                        uploads.wait(rows, reader).await
                    }
                };
                let error = ended.unwrap_err();
                assert!(error.to_string().contains(case), "{place}: {error}");
                assert!(!matches!(error, CallError::Panicked { .. }), "{place}: {error:?}");
                assert!(began.elapsed() < SECOND, "{place}");
                // Items that the source has yielded may not have been sent yet.
                let (read, ended) = timeout(SECOND, places.seen.recv()).await.unwrap().unwrap();
                assert!(read.len() <= items && ended.is_err(), "{place}, {reader:?}: {read:?}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn bidirectional_stream_that_does_not_open_fails_at_its_timeout_or_idle_timeout() {
    let places = places().await;
    for (place, uploads) in &places.clients {
        // The caller sends no items, or fewer than the handler reads before it opens its stream.
        for (first, said, idle, seconds) in
            [(1, 0, 30, 2..=2), (1, 0, 1, 1..=1), (3, 2, 4, 4..=7), (2, 1, 7, 7..=13)]
        {
            let began = Instant::now();
            let call = uploads.talk(unfinished(0..said), first).idle(idle * SECOND);
            let error = call.await.map(drop).unwrap_err();
            assert_matches!(error, CallError::Deadline(_), "{place}: {error}");
            let elapsed = began.elapsed().as_secs();
            assert!(seconds.contains(&elapsed), "{place}: {first}, {said}, {idle}: {elapsed} s");
        }
        // Once the stream is open, the input may be idle.
        let mut heard = uploads.talk(unfinished(0..3), 1).await.unwrap();
        assert_eq!([heard.next().await, heard.next().await], [Some(Ok(1)), Some(Ok(2))]);
        assert!(timeout(100 * SECOND, heard.next()).await.is_err(), "{place}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reader_that_blocks_a_thread_ends_when_its_caller_has_gone() {
    let (sender, mut seen) = mpsc::unbounded_channel();
    let realm = nebula::testing::TestRealm::new();
    let server = realm.node("server").start().await.unwrap();
    server.serve(Readers(sender)).await.unwrap();
    let caller = realm.node("caller").start().await.unwrap();
    caller.wait_for_services(["Uploads"], 30 * SECOND).await.unwrap();
    for node in [&server, &caller] {
        let uploads = UploadsClient::new(node);
        for in_place in [false, true] {
            let (sender, mut is_read) = mpsc::unbounded_channel();
            let numbers = stream::unfold(0, move |number| {
                let _ = sender.send(());
                async move {
                    sleep(SECOND / 100).await;
                    Some((number, number + 1))
                }
            });
            let uploads = uploads.clone();
            let call = tokio::spawn(async move {
                if in_place {
                    uploads.block_in_place(numbers).await
                } else {
                    uploads.block(numbers).await
                }
            });
            for _ in 0..5 {
                is_read.recv().await.unwrap();
            }
            call.abort();
            let (_, ended) = timeout(30 * SECOND, seen.recv()).await.unwrap().unwrap();
            assert!(ended.unwrap_err().contains("the call finished before"));
        }
    }
    caller.shutdown().await.unwrap();
    server.shutdown().await.unwrap();
}
