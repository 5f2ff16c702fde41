//! Timeouts, service shutdown and plugins, for streaming methods.

use std::assert_matches;

use super::*;

#[tokio::test(start_paused = true)]
async fn stalled_stream_fails_when_it_has_an_idle_timeout() {
    let world = world().await;
    for (place, files) in &world.clients {
        let mut items = files.stalls().idle(3 * SECOND).await.unwrap();
        assert_eq!(items.next().await, Some(Ok(1)), "{place}");
        let began = Instant::now();
        let error = items.next().await.unwrap().unwrap_err();
        assert_matches!(error, CallError::Deadline(_), "{place}: {error}");
        assert_eq!(began.elapsed().as_secs(), 3);
        assert_eq!(items.next().await, None);
        world.idle().await;

        let began = Instant::now();
        let error = files.sum(stream::pending::<Even>()).idle(3 * SECOND).await.unwrap_err();
        assert_matches!(error, CallError::Deadline(_), "{place}: {error}");
        assert!(error.to_string().contains("`idle`"), "{place}: {error}");
        assert_eq!(began.elapsed().as_secs(), 3, "{place}");
        world.idle().await;
    }
}

#[tokio::test(start_paused = true)]
async fn slow_reader_gets_all_items_and_stalled_reader_times_out() {
    let world = world().await;
    let [(_, files), ..] = &world.clients;
    let mut pieces = files.pieces(100).await.unwrap();
    for _ in 0..100 {
        sleep(SECOND).await;
        assert_eq!(pieces.next().await.unwrap().unwrap().len(), 100_000);
    }
    assert_eq!(pieces.next().await, None);

    // In the second case, the handler has ended before its last items are sent.
    for count in [100, 1] {
        let mut pieces = files.pieces(count).await.unwrap();
        sleep(4 * SECOND).await;
        world.idle().await;
        let last = loop {
            if let Err(error) = pieces.next().await.unwrap() {
                break error;
            }
        };
        assert_matches!(last, CallError::Deadline(_), "{last}");
    }
}

#[tokio::test(start_paused = true)]
async fn timeout_limits_the_opening_and_the_reply_after_the_input() {
    let world = world().await;
    for (place, files) in &world.clients {
        let began = Instant::now();
        let error = files.late().await.unwrap_err();
        assert_matches!(error, CallError::Deadline(_), "{place}: {error}");
        assert_eq!(began.elapsed().as_secs(), 1, "{place}");
        world.idle().await;

        // The input takes ten times the timeout, and the reply never comes.
        let slow = stream::iter(0..20).then(async |n| {
            sleep(SECOND).await;
            n
        });
        let began = Instant::now();
        let error = files.forgets(slow).await.unwrap_err();
        assert_matches!(error, CallError::Deadline(_), "{place}: {error}");
        assert_eq!(began.elapsed().as_secs(), 22, "{place}");
        world.idle().await;
    }
}

#[tokio::test(start_paused = true)]
async fn open_streams_leave_the_slots_of_other_methods_free() {
    let files = FilesClient::local(Disk::default());
    let mut open = Vec::new();
    for _ in 0..1024 {
        open.push(files.stalls().await.unwrap());
    }
    assert_eq!(files.size("name".into()).await, Ok(4));
    let full = files.stalls().timeout(SECOND).await.unwrap_err();
    assert_eq!(full.executed(), Executed::No, "{full}");
    open.pop();
    open.push(files.stalls().await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn stream_beyond_the_limit_between_two_nodes_says_what_is_counted() {
    let world = world().await;
    let [(_, files), ..] = &world.clients;
    let mut open = Vec::new();
    for _ in 0..512 {
        open.push(files.stalls().await.unwrap());
    }
    // Another stalled method takes half of the reserve.
    let mut reserved = Vec::new();
    for _ in 0..32 {
        reserved.push(files.echo(stream::pending::<Even>()).await.unwrap());
    }
    let upload = files.echo(stream::iter([Even(2)])).await.unwrap_err();
    for full in [upload, files.stalls().await.unwrap_err()] {
        assert_matches!(full, CallError::Overloaded { .. });
        assert!(full.to_string().contains("512 streaming calls to"), "{full}");
        assert_eq!(full.executed(), Executed::No);
    }
    assert_eq!(files.size("name".into()).await, Ok(4));
    open.pop();
    open.push(files.stalls().await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn stalled_method_leaves_streams_between_two_nodes_for_others() {
    let world = world().await;
    let [(_, files), ..] = &world.clients;
    let mut open = Vec::new();
    while let Ok(stalled) = files.stalls().await {
        open.push(stalled);
    }
    assert_eq!(open.len(), 512);
    // More calls than the reserve has slots.
    for _ in 0..70 {
        assert_eq!(files.sum(stream::iter([Even(2)])).await, Ok(2));
    }
    let mut pieces = files.pieces(1).await.unwrap();
    assert_eq!(pieces.next().await.unwrap().unwrap().len(), 100_000);
}

#[service(global)]
trait SlowMethods {
    /// Sleeps after each item for the number of minutes that the item gives.
    #[api]
    async fn count(&self, minutes: Incoming<u32>) -> usize;
    /// Like `count`, with an idle timeout.
    #[api(idle = "2h")]
    async fn count_or_time_out(&self, minutes: Incoming<u32>) -> usize;
    /// Sleeps after each item for the number of seconds that the item gives.
    #[api(idle = "3s")]
    async fn import(&self, seconds: Incoming<u32>) -> usize;
    #[api(max_concurrent = 1)]
    async fn sleep(&self, seconds: u32);
    /// Stops waiting for the second item, and never returns.
    #[api]
    async fn hang(&self, items: Incoming<u32>);
    /// Returns chunks of 100 kB, while a task waits for input.
    #[api(spawn)]
    async fn pieces(&self, input: Incoming<u32>, pieces: usize) -> impl Stream<Item = Bytes>;
}

struct Sleeper;

impl SlowMethods for Sleeper {
    async fn count(&self, minutes: Incoming<u32>) -> usize {
        minutes.then(|minutes| sleep(minutes * 60 * SECOND)).count().await
    }

    async fn count_or_time_out(&self, minutes: Incoming<u32>) -> usize {
        self.count(minutes).await
    }

    async fn import(&self, seconds: Incoming<u32>) -> usize {
        let pauses = seconds.map(|seconds| (seconds > 0).then(|| sleep(seconds * SECOND)));
        pauses.then(futures_util::future::OptionFuture::from).count().await
    }

    async fn sleep(&self, seconds: u32) {
        sleep(seconds * SECOND).await;
    }

    async fn hang(&self, mut items: Incoming<u32>) {
        while timeout(SECOND, items.next()).await.is_ok() {}
        std::future::pending().await
    }

    async fn pieces(&self, mut input: Incoming<u32>, pieces: usize) -> impl Stream<Item = Bytes> {
        tokio::spawn(async move { input.try_next().await });
        stream::iter(vec![Bytes::from(vec![7; 100_000]); pieces])
    }
}

#[tokio::test(start_paused = true)]
async fn slow_caller_gets_the_whole_stream_when_a_reader_of_its_input_outlives_the_handler() {
    let mut cluster = Cluster::new(10);
    let server = cluster.node("server").serve(Sleeper).start().await;
    let caller = cluster.node("caller").start().await;
    cluster.settle().await;
    for (node, count) in [(&server, 1), (&server, 3), (&caller, 1), (&caller, 3)] {
        let pieces =
            SlowMethodsClient::new(node).pieces(stream::pending::<u32>(), count).await.unwrap();
        sleep(SECOND).await;
        assert_eq!(all(pieces).await.map(|pieces| pieces.len()), Ok(count), "{}", node.name());
    }
}

#[tokio::test(start_paused = true)]
async fn handler_may_leave_its_input_unread_indefinitely_without_idle() {
    let slow = SlowMethodsClient::local(Sleeper);
    assert_eq!(slow.count(stream::iter([0, 600, 0])).await, Ok(3));
    // The handler may also wait for its caller indefinitely.
    let rare = stream::iter([0, 3, 0]).then(async |hours| sleep(hours * 3600 * SECOND).await);
    assert_eq!(slow.count(rare.map(|()| 0)).await, Ok(3));
    let hangs = slow.hang(stream::iter([0]).chain(stream::pending()));
    assert!(timeout(24 * 3600 * SECOND, hangs).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn idle_times_out_a_handler_that_leaves_its_input_unread() {
    let slow = SlowMethodsClient::local(Sleeper);
    assert_eq!(slow.count_or_time_out(stream::iter([119, 119, 0])).await, Ok(3));
    let began = Instant::now();
    let error = slow.count_or_time_out(stream::iter([0, 600, 0])).await.unwrap_err();
    assert_matches!(error, CallError::Deadline(_), "{error}");
    assert_eq!((began.elapsed().as_secs(), error.executed()), (2 * 3600, Executed::Yes));
    let hangs = slow.hang(stream::iter([0]).chain(stream::pending())).idle(60 * SECOND);
    let error = timeout(180 * SECOND, hangs).await.unwrap().unwrap_err();
    assert_matches!(error, CallError::Deadline(_), "{error}");
}

#[tokio::test(start_paused = true)]
async fn each_item_that_a_handler_reads_restarts_the_idle_timeout() {
    let mut cluster = Cluster::new(10);
    let server = cluster.node("server").serve(Sleeper).start().await;
    let caller = cluster.node("caller").start().await;
    cluster.settle().await;
    for node in [&server, &caller] {
        let slow = SlowMethodsClient::new(node);
        // The sender has either sent everything, or waits for credit.
        for count in [6, 10_000] {
            let seconds = (0..count).map(|at| if at < 6 { 2 } else { 0 });
            assert_eq!(slow.import(stream::iter(seconds)).await, Ok(count), "{}", node.name());
        }
        let error = slow.import(stream::iter([2, 7, 0])).await.unwrap_err();
        assert!(error.to_string().contains("read no further item"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn queued_call_of_another_node_says_that_it_has_not_run() {
    for (delay, timeout) in [(0, 20), (1, 300), (40, 1000), (150, 5000)] {
        let [delay, timeout] = [delay, timeout].map(Duration::from_millis);
        let mut cluster = Cluster::new(9);
        cluster.everywhere().delay(delay);
        let server = cluster.node("server").serve(Sleeper).start().await;
        let second = cluster.node("server-2").serve(Sleeper).start().await;
        let caller = cluster.node("caller").start().await;
        cluster.settle().await;
        let other = SlowMethodsClient::new(&caller);
        assert_eq!(other.sleep(0).all().await.unwrap().ok().count(), 2);
        for own in [&server, &second].map(|node| SlowMethodsClient::new(node)) {
            tokio::spawn(async move { own.sleep(60).timeout(100 * SECOND).await });
        }
        sleep(SECOND).await;
        let began = Instant::now();
        let error = other.sleep(0).timeout(timeout).await.unwrap_err();
        assert!((timeout * 3 / 4..=timeout).contains(&began.elapsed()), "{:?}", began.elapsed());
        // The call does not fail over, because the remaining time would only be enough to start the
        // method on the other node, not to finish it.
        assert_eq!((error.executed(), error.attempts().len()), (Executed::No, 1), "{error:#}");
        assert!(error.to_string().contains("while queued on server"), "{error}");
        let replies = other.sleep(0).timeout(timeout).all().await.unwrap();
        assert_eq!(replies.failures().next().unwrap().1.executed(), Executed::No, "{delay:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_lets_streams_finish_and_reports_those_that_it_aborts() {
    let mut cluster = Cluster::new(6);
    let server = cluster.node("server").serve(Disk::default()).start().await;
    let caller = cluster.node("caller").start().await;
    cluster.settle().await;
    let files = FilesClient::new(&caller);
    let (mut silent, mut local) =
        (files.stalls().await.unwrap(), FilesClient::new(&server).stalls().await.unwrap());
    assert_eq!([silent.next().await, local.next().await], [Some(Ok(1)), Some(Ok(1))]);
    let mut busy = files.tail(0, 50).await.unwrap();
    let mut endless = files.tail(0, u64::MAX).await.unwrap();
    let uploads = [&caller, &server].map(|node| {
        let pieces = stream::iter(0..).then(async |_| {
            sleep(SECOND / 10).await;
            Bytes::from_static(b"more")
        });
        let files = FilesClient::new(node);
        tokio::spawn(async move { files.write("a".into(), pieces).await })
    });
    sleep(SECOND).await;
    let began = Instant::now();
    let read = async {
        let mut read = 0;
        while let Some(line) = busy.next().await {
            line.unwrap();
            read += 1;
            sleep(SECOND / 10).await;
        }
        read
    };
    let shutdown = async {
        let error = server.shutdown().await.unwrap_err().to_string();
        assert!(error.contains("aborted open streams of `Files`: 5;"), "{error}");
        began.elapsed()
    };
    let endless = async {
        loop {
            match endless.next().await {
                Some(Ok(_)) => sleep(SECOND / 100).await,
                end => return end,
            }
        }
    };
    let (ended, silent, local, read, endless) =
        tokio::join!(shutdown, silent.next(), local.next(), read, endless);
    for upload in uploads {
        let ended = upload.await.unwrap();
        assert_matches!(ended, Err(CallError::Disconnected(_)));
    }
    assert!((10 * SECOND..12 * SECOND).contains(&ended), "{ended:?}");
    for silent in [silent, local] {
        assert_matches!(silent, Some(Err(CallError::Disconnected(_))));
    }
    assert_eq!(read, 50);
    assert_matches!(endless, Some(Err(CallError::Disconnected(_))));
}

/// Records what `after` hooks see, and rejects callers without a name.
#[derive(Default)]
struct Watch(Arc<std::sync::Mutex<Vec<SeenCall>>>);

/// A method, and the number of its items.
type SeenCall = (&'static str, Option<u64>);

#[nebula::plugin]
impl nebula::plugin::Plugin for Watch {
    fn name(&self) -> std::borrow::Cow<'static, str> {
        "watch".into()
    }

    async fn around(
        &self,
        mut call: nebula::plugin::Around<'_>,
    ) -> Result<(), nebula::plugin::Refusal> {
        if call.header("name").is_none() {
            return Err(Status::forbidden("who are you?").into());
        }
        call.next().await
    }

    fn after(&self, call: &mut nebula::plugin::Finished<'_>) {
        self.0.lock().unwrap().push((call.method(), call.items()));
    }
}

#[tokio::test(start_paused = true)]
async fn plugins_limits_and_deadlines_hold_for_streams() {
    let mut cluster = Cluster::new(8);
    let watch = Watch::default();
    let seen = watch.0.clone();
    let limit = nebula::plugins::Timeout::new(2 * SECOND);
    let service = nebula::Service::new(Disk::default()).plugin(watch).plugin(limit);
    let server = cluster.node("server").start().await;
    let caller = cluster.node("caller").start().await;
    let _service = server.serve(service).await.unwrap();
    cluster.settle().await;
    for node in [&caller, &server] {
        let files = FilesClient::new(node);
        let denied = files.tail(0, 5).await.unwrap_err();
        assert_matches!(denied, CallError::Denied(_), "{denied}");
        let files = files.with(|options| options.header("name", "Ada"));
        assert_eq!(all(files.tail(0, 5).await.unwrap()).await.unwrap().len(), 5);
        // The plugin's timeout covers the time until the stream starts.
        let late = files.late().timeout(10 * SECOND).await.unwrap_err();
        assert_matches!(late, CallError::Deadline(_), "{late}");
        let mut silent = files.stalls().await.unwrap();
        assert_eq!(silent.next().await, Some(Ok(1)));
        assert!(timeout(100 * SECOND, silent.next()).await.is_err());
        drop(silent);
        sleep(SECOND).await;
        let seen = std::mem::take(&mut *seen.lock().unwrap());
        let expected =
            [("tail", Some(0)), ("tail", Some(5)), ("late", Some(0)), ("stalls", Some(1))];
        assert_eq!(seen, expected);
    }
}
