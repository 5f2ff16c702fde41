//! A shutdown outlasts the outage of a peer that no failure detector removes, and succeeds if that
//! peer is lost.

use nebula::Service;
use nebula::testing::{TestNodeBuilder, ms};
use tempfile::TempDir;
use test_support::TestCa;

use super::*;

/// Shorter than the idle timeout of a connection.
const GRACE: Duration = Duration::from_secs(25);

#[service(global)]
trait Transfers {
    /// Sends one chunk, and the others after 100 ms.
    #[api]
    async fn download(&self, chunks: usize, length: usize) -> impl Stream<Item = Bytes>;
    #[api(idle = "5s")]
    async fn download_with_idle_timeout(&self) -> impl Stream<Item = Bytes>;
    #[api]
    async fn upload(&self, chunks: Incoming<Bytes>) -> usize;
    /// Replies after `pause`.
    #[api(timeout = "60s")]
    async fn fetch(&self, pause: Duration, length: usize) -> Bytes;
}

#[derive(Clone, Default)]
struct Storage {
    completed: Arc<AtomicUsize>,
}

fn chunks(count: usize, length: usize) -> impl Stream<Item = Bytes> {
    stream::iter(0..count).then(move |index| async move {
        if index == 1 {
            sleep(ms(100)).await;
        }
        vec![7; length].into()
    })
}

impl Transfers for Storage {
    async fn download(&self, count: usize, length: usize) -> impl Stream<Item = Bytes> {
        chunks(count, length)
    }

    async fn download_with_idle_timeout(&self) -> impl Stream<Item = Bytes> {
        chunks(2, 1)
    }

    async fn upload(&self, chunks: Incoming<Bytes>) -> usize {
        let count = chunks.count().await;
        self.completed.fetch_add(1, SeqCst);
        count
    }

    async fn fetch(&self, pause: Duration, length: usize) -> Bytes {
        sleep(pause).await;
        self.completed.fetch_add(1, SeqCst);
        vec![7; length].into()
    }
}

#[service(leaves)]
trait Firmware {
    #[api]
    async fn flash(&self, image: Incoming<Bytes>) -> usize;
}

struct Device;

impl Firmware for Device {
    async fn flash(&self, image: Incoming<Bytes>) -> usize {
        image.count().await
    }
}

/// A provider, and a caller that is not a member: a hidden node, or a leaf behind a hub.
struct Setup {
    cluster: Cluster,
    storage: Storage,
    caller: TestNode,
    client: TransfersClient,
    provider: TestNode,
    /// The node to which the caller is connected: the provider, or the hub.
    first_hop: TestNode,
    _certs: TempDir,
}

impl Setup {
    async fn start(has_hub: bool) -> Self {
        let mut cluster = Cluster::new(1);
        cluster.everywhere().delay(ms(1));
        let (ca, dir) = (TestCa::new(), TempDir::new().unwrap());
        let mut node = |role: &str, name: &str, tag: &str| -> TestNodeBuilder {
            let certs = dir.path().join(name);
            ca.issue(&certs, &format!("testing/{role}/{name}/{tag}"));
            let node = cluster.node(name).tag(tag);
            node.with(|it| it.certs(certs).allow_cookie(false).grace(GRACE))
        };
        let storage = Storage::default();
        let served = storage.clone();
        let service = move || Service::new(served.clone()).open_to_leaves();
        let provider = node("member", "provider", "db").serve_fresh(service).start().await;
        let (first_hop, caller) = if has_hub {
            let hub = node("member", "hub", "nebula.hub").start().await;
            (hub, node("leaf", "caller", "eu").serve(Device))
        } else {
            (provider.clone(), node("admin", "caller", "ops").with(|it| it.hidden(true)))
        };
        let caller = caller.start().await;
        sleep(3 * SECOND).await;
        let client = TransfersClient::new(&caller);
        Self { cluster, storage, caller, client, provider, first_hop, _certs: dir }
    }

    /// Starts an upload whose source never ends.
    async fn start_upload(&self) {
        let client = self.client.clone();
        tokio::spawn(async move { client.upload(chunks(1, 1).chain(stream::pending())).await });
        sleep(ms(50)).await;
    }

    /// Shuts the first hop down during an outage that begins after `delay` and lasts 8 s.
    async fn shut_down_during_outage(&self, delay: Duration) {
        let outage = async {
            sleep(delay).await;
            self.cluster.partition(&[&self.caller], &[&self.first_hop]);
            sleep(8 * SECOND).await;
            self.cluster.heal();
        };
        let shutdown = async {
            sleep(ms(500)).await;
            self.cluster.shutdown(&self.first_hop).await.unwrap();
        };
        tokio::join!(outage, shutdown);
    }

    /// Kills the caller, and shuts the first hop down while a call still waits for it.
    async fn assert_shutdown_within_grace(&self) {
        self.cluster.kill(&self.caller);
        sleep(ms(500)).await;
        assert_eq!(self.first_hop.mesh().serving(), 1);
        let began = Instant::now();
        self.cluster.shutdown(&self.first_hop).await.unwrap();
        assert!(began.elapsed() < GRACE, "{}: {:?}", self.first_hop.name(), began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn finished_stream_of_a_lost_caller_is_closed() {
    for has_hub in [false, true] {
        let setup = Setup::start(has_hub).await;
        let mut chunks = setup.client.download(2, 1).await.unwrap();
        chunks.next().await.unwrap().unwrap();
        setup.assert_shutdown_within_grace().await;
    }
}

#[tokio::test(start_paused = true)]
async fn idle_timeout_ends_the_finished_stream_of_a_lost_caller() {
    let setup = Setup::start(false).await;
    let mut chunks = setup.client.download_with_idle_timeout().await.unwrap();
    chunks.next().await.unwrap().unwrap();
    setup.cluster.kill(&setup.caller);
    sleep(4 * SECOND).await;
    assert_eq!(setup.provider.mesh().serving(), 1);
    sleep(2 * SECOND).await;
    assert_eq!(setup.provider.mesh().serving(), 0);
}

#[tokio::test(start_paused = true)]
async fn upload_of_a_lost_caller_is_aborted_and_never_looks_complete() {
    for has_hub in [false, true] {
        let setup = Setup::start(has_hub).await;
        setup.start_upload().await;
        setup.assert_shutdown_within_grace().await;
        assert_eq!(setup.storage.completed.load(SeqCst), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn upload_to_a_lost_leaf_is_aborted() {
    let setup = Setup::start(true).await;
    let firmware = FirmwareClient::new(&setup.provider);
    let image = chunks(1, 1).chain(stream::pending());
    let flashed = tokio::spawn(async move { firmware.flash(image).await });
    sleep(ms(500)).await;
    setup.assert_shutdown_within_grace().await;
    assert_ne!(flashed.await.unwrap().unwrap_err().executed(), Executed::No);
}

#[tokio::test(start_paused = true)]
async fn large_reply_to_a_lost_caller_is_abandoned() {
    for has_hub in [false, true] {
        let setup = Setup::start(has_hub).await;
        let client = setup.client.clone();
        tokio::spawn(async move { client.fetch(ms(100), 1 << 20).await });
        sleep(ms(50)).await;
        setup.assert_shutdown_within_grace().await;
    }
}

#[tokio::test(start_paused = true)]
async fn handler_without_streams_finishes_although_its_caller_is_lost() {
    let setup = Setup::start(false).await;
    let client = setup.client.clone();
    tokio::spawn(async move { client.fetch(15 * SECOND, 1).await });
    sleep(ms(50)).await;
    setup.assert_shutdown_within_grace().await;
    assert_eq!(setup.storage.completed.load(SeqCst), 1);
}

#[tokio::test(start_paused = true)]
async fn stream_whose_end_was_not_delivered_fails_for_a_reader_that_returns() {
    for has_hub in [false, true] {
        let setup = Setup::start(has_hub).await;
        let mut chunks = setup.client.download(2, 1).await.unwrap();
        chunks.next().await.unwrap().unwrap();
        setup.cluster.partition(&[&setup.caller], &[&setup.first_hop]);
        sleep(ms(500)).await;
        setup.cluster.shutdown(&setup.first_hop).await.unwrap();
        setup.cluster.heal();
        assert_eq!(chunks.next().await.unwrap().unwrap_err().executed(), Executed::Yes);
    }
}

#[tokio::test(start_paused = true)]
async fn finished_stream_is_delivered_over_a_slow_link_during_a_shutdown() {
    for has_hub in [false, true] {
        let setup = Setup::start(has_hub).await;
        let mut chunks = setup.client.download(2, 60_000).await.unwrap();
        // The first chunk grows the window, so that the second is in flight as a whole.
        chunks.next().await.unwrap().unwrap();
        setup.cluster.one_way(&setup.first_hop, &setup.caller).bandwidth(20_000);
        let (chunks, stopped) = tokio::join!(all(chunks), setup.cluster.shutdown(&setup.first_hop));
        assert_eq!(chunks.unwrap().len(), 1);
        stopped.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn upload_outlasts_an_outage_during_a_shutdown() {
    for has_hub in [false, true] {
        let setup = Setup::start(has_hub).await;
        let paced = stream::iter(0..12).then(async |_| {
            sleep(SECOND).await;
            Bytes::from_static(b"chunk")
        });
        let upload = setup.client.upload(chunks(1, 1).chain(paced)).into_future();
        let (count, ()) = tokio::join!(upload, setup.shut_down_during_outage(SECOND));
        assert_eq!(count.ok(), Some(13), "hub: {has_hub}");
    }
}

#[tokio::test(start_paused = true)]
async fn finished_stream_outlasts_an_outage_during_a_shutdown() {
    for has_hub in [false, true] {
        let setup = Setup::start(has_hub).await;
        let mut chunks = setup.client.download(2, 1).await.unwrap();
        chunks.next().await.unwrap().unwrap();
        let (rest, ()) = tokio::join!(all(chunks), setup.shut_down_during_outage(Duration::ZERO));
        assert_eq!(rest.map(|it| it.len()), Ok(1), "hub: {has_hub}");
    }
}

#[tokio::test(start_paused = true)]
async fn large_reply_outlasts_an_outage_during_a_shutdown() {
    for has_hub in [false, true] {
        let setup = Setup::start(has_hub).await;
        let fetch = setup.client.fetch(ms(100), 1 << 20).into_future();
        let (reply, ()) = tokio::join!(fetch, setup.shut_down_during_outage(ms(50)));
        assert_eq!(reply.map(|it| it.len()), Ok(1 << 20), "hub: {has_hub}");
    }
}
