//! More streams between two nodes than the default limit, and uploads that begin late.

use std::assert_matches;

use futures_util::FutureExt as _;

use super::*;

/// More than fit into a connection's initial window when all are stalled.
const STREAMS: usize = 2000;

#[service(global, max_concurrent = 4096)]
trait Feeds {
    #[api]
    async fn flood(&self) -> impl Stream<Item = Bytes>;
    #[api]
    async fn count(&self, items: Incoming<u8>) -> usize;
    #[api(timeout = "2s")]
    async fn count_with_timeout(&self, items: Incoming<u8>) -> usize;
    /// Extends its deadline while it waits for the first item, and returns its headers.
    #[api]
    async fn wait_patiently(&self, cx: &Context, items: Incoming<u8>) -> Vec<String>;
    /// Reads one item, and then hangs.
    #[api]
    async fn stall(&self, items: Incoming<Bytes>, drops_input: bool);
}

struct Source;

impl Feeds for Source {
    async fn flood(&self) -> impl Stream<Item = Bytes> {
        futures_util::stream::repeat(Bytes::from_static(&[0; 8 << 10]))
    }

    async fn count(&self, items: Incoming<u8>) -> usize {
        items.count().await
    }

    async fn count_with_timeout(&self, items: Incoming<u8>) -> usize {
        items.count().await
    }

    async fn wait_patiently(&self, cx: &Context, mut items: Incoming<u8>) -> Vec<String> {
        while timeout(4 * SECOND, items.next()).await.is_err() {
            assert!(cx.remaining() <= 5 * SECOND);
            cx.extend(5 * SECOND).unwrap();
        }
        cx.headers().iter().map(|(key, _)| key.to_owned()).collect()
    }

    async fn stall(&self, mut items: Incoming<Bytes>, drops_input: bool) {
        items.next().await;
        let _kept = (!drops_input).then_some(items);
        std::future::pending().await
    }
}

async fn clients(cluster: &mut Cluster) -> [FeedsClient; 2] {
    let nodes =
        [cluster.node("server").serve(Source).start().await, cluster.node("web").start().await];
    cluster.settle().await;
    nodes.map(|node| FeedsClient::new(&node))
}

#[tokio::test(start_paused = true)]
async fn declared_streams_open_and_block_no_call_when_all_are_stalled() {
    let mut cluster = Cluster::new(1);
    let [_, feeds] = clients(&mut cluster).await;
    let mut open = Vec::new();
    for _ in 0..STREAMS {
        open.push(feeds.flood().await.unwrap());
    }
    sleep(10 * SECOND).await;
    assert_eq!(feeds.count(stream::iter([1_u8; 3])).await, Ok(3));
    let last = open.pop().unwrap();
    assert_eq!(last.take(100).filter(|item| std::future::ready(item.is_ok())).count().await, 100);
}

#[tokio::test(start_paused = true)]
async fn idle_timeout_governs_the_wait_for_the_first_item() {
    let mut cluster = Cluster::new(1);
    let late = |seconds: u32| {
        stream::iter([1_u8]).then(move |item| sleep(seconds * SECOND).map(move |()| item))
    };
    for feeds in clients(&mut cluster).await {
        assert_eq!(feeds.count(late(30)).idle(60 * SECOND).await, Ok(1));
        for (call, seconds) in
            [(feeds.count(late(90)).idle(60 * SECOND), 60), (feeds.count(late(30)), 5)]
        {
            let began = Instant::now();
            let error = call.await.unwrap_err();
            assert!(error.to_string().contains("the caller's stream made no progress"), "{error}");
            assert_eq!((began.elapsed().as_secs(), error.executed()), (seconds, Executed::Yes));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn explicit_timeout_bounds_the_first_item() {
    let mut cluster = Cluster::new(1);
    let configure = |it: nebula::NodeBuilder| it.default_timeout(SECOND);
    let server = cluster.node("server").with(configure).serve(Source).start().await;
    let web = cluster.node("web").with(configure).start().await;
    cluster.settle().await;
    for node in [server, web] {
        let feeds = FeedsClient::new(&node).with(|it| it.idle(30 * SECOND));
        let limited = feeds.with(|it| it.timeout(2 * SECOND));
        let none = stream::pending::<u8>;
        for (source, call, seconds) in [
            ("call", feeds.count(none()).timeout(2 * SECOND).into_future().boxed(), 2),
            ("client", limited.count(none()).into_future().boxed(), 2),
            ("attribute", feeds.count_with_timeout(none()).into_future().boxed(), 2),
            ("default of the node", feeds.count(none()).into_future().boxed(), 30),
        ] {
            let began = Instant::now();
            assert_matches!(call.await, Err(CallError::Deadline(_)));
            assert_eq!(began.elapsed().as_secs(), seconds, "{}, {source}", node.name());
        }
        let second = stream::iter([1_u8]).then(|item| sleep(20 * SECOND).map(move |()| item));
        assert_eq!(limited.count(stream::iter([1]).chain(second)).await, Ok(2));
    }
}

#[tokio::test(start_paused = true)]
async fn handler_can_extend_the_deadline_while_it_waits_for_the_first_item() {
    let mut cluster = Cluster::new(1);
    for feeds in clients(&mut cluster).await {
        let late = stream::iter([1_u8]).then(|item| sleep(11 * SECOND).map(move |()| item));
        let headers = feeds.wait_patiently(late).await.unwrap();
        assert!(!headers.iter().any(|key| key.starts_with("nebula-")), "{headers:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn timeout_of_an_upload_names_a_stalled_method() {
    let mut cluster = Cluster::new(1);
    let items = || futures_util::stream::repeat(Bytes::from_static(&[0; 8 << 10]));
    for feeds in clients(&mut cluster).await {
        let error = feeds.stall(items(), false).idle(SECOND).await.unwrap_err();
        assert!(error.to_string().contains("the method read no further item"), "{error}");
        let error = feeds.stall(items().take(1).chain(stream::pending()), true).await.unwrap_err();
        assert!(error.to_string().contains("waiting for a reply"), "{error}");
    }
}
