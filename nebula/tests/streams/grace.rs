//! A graceful operation gives a stream its whole grace period, and reports one that it aborts.

use std::assert_matches;

use nebula::plugin::{Finished, Host, Plugin};
use nebula::testing::ms;
use nebula::{Service, ServiceError, ServiceHandle};
use tokio::task::JoinHandle;

use super::*;

const GRACE: Duration = Duration::from_secs(10);
/// Three items at this pace need more than 90 % of the grace period.
const GAP: Duration = Duration::from_millis(3200);

#[service(global)]
trait Infer {
    /// Sends each item after a `GAP`.
    #[api(idle = "30s")]
    async fn generate(&self, count: u32) -> impl Stream<Item = u32>;
    #[api]
    async fn count(&self, items: Incoming<u32>) -> usize;
    /// Sends one item, and ends when the service closes.
    #[api]
    async fn watch(&self, cx: &Context) -> impl Stream<Item = u32>;
}

struct Model;

fn paced(count: u32) -> impl Stream<Item = u32> {
    stream::iter(0..count).then(async |item| {
        sleep(GAP).await;
        item
    })
}

impl Infer for Model {
    async fn generate(&self, count: u32) -> impl Stream<Item = u32> {
        paced(count)
    }

    async fn count(&self, items: Incoming<u32>) -> usize {
        items.count().await
    }

    async fn watch(&self, cx: &Context) -> impl Stream<Item = u32> {
        stream::iter([7]).chain(stream::pending().take_until(cx.closing()))
    }
}

/// Counts the calls that end before its stop.
#[derive(Clone, Default)]
struct Audit {
    ended: Arc<AtomicUsize>,
    ended_at_stop: Arc<AtomicUsize>,
}

#[nebula::plugin]
impl Plugin for Audit {
    fn after(&self, _: &mut Finished<'_>) {
        self.ended.fetch_add(1, SeqCst);
    }

    async fn stop(&self, _: &Host) -> nebula::Result<()> {
        self.ended_at_stop.store(self.ended.load(SeqCst), SeqCst);
        Ok(())
    }
}

#[derive(Clone, Copy, Debug)]
enum Operation {
    Shutdown,
    Stop,
    Deactivate,
    DrainNode,
    DrainService,
    Pause,
}

const STOPS: [Operation; 3] = [Operation::Shutdown, Operation::Stop, Operation::Deactivate];
const WITHDRAWALS: [Operation; 3] =
    [Operation::DrainNode, Operation::DrainService, Operation::Pause];

type Reader = JoinHandle<Result<Vec<u32>, CallError>>;

struct Site {
    cluster: Cluster,
    worker: TestNode,
    front: TestNode,
    service: ServiceHandle,
    audit: Audit,
}

impl Site {
    async fn start() -> Self {
        let mut cluster = Cluster::new(1);
        let worker = cluster.node("worker").start().await;
        let front = cluster.node("front").start().await;
        let audit = Audit::default();
        let service = worker.serve(Service::new(Model).plugin(audit.clone())).await.unwrap();
        cluster.settle().await;
        Self { cluster, worker, front, service, audit }
    }

    /// A local and a remote client.
    fn clients(&self) -> [InferClient; 2] {
        [InferClient::new(&self.worker), InferClient::new(&self.front)]
    }

    async fn download(&self, count: u32) -> Vec<Reader> {
        let mut readers = Vec::new();
        for client in self.clients() {
            readers.push(tokio::spawn(all(client.generate(count).await.unwrap())));
        }
        readers
    }

    async fn upload(&self, count: u32) -> [JoinHandle<Result<usize, CallError>>; 2] {
        let uploads = self.clients().map(|client| {
            let items = stream::iter([0]).chain(paced(count));
            tokio::spawn(async move { client.count(items).await })
        });
        sleep(ms(10)).await;
        uploads
    }

    /// A drain waits for three grace periods.
    async fn apply(&self, operation: Operation) -> Result<(), String> {
        let changed = match operation {
            Operation::Shutdown => {
                let stopped = self.cluster.shutdown(&self.worker).await;
                return stopped.map_err(|error| error.to_string());
            }
            Operation::DrainNode => {
                let busy = self.front.cluster().drain(self.worker.id(), 3 * GRACE).await.unwrap();
                return if busy.is_empty() { Ok(()) } else { Err(busy.concat()) };
            }
            Operation::Stop => self.service.stop().await,
            Operation::Deactivate => self.service.deactivate("for a test").await,
            Operation::DrainService => self.service.drain(3 * GRACE).await,
            Operation::Pause => self.service.pause("for a test").await,
        };
        changed.map_err(|error| error.to_string())
    }
}

async fn assert_streams_finish(operation: Operation, count: u32) {
    let site = Site::start().await;
    let readers = site.download(count).await;
    let uploads = site.upload(count).await;

    assert_eq!(site.apply(operation).await, Ok(()), "{operation:?}");
    for reader in readers {
        assert_eq!(reader.await.unwrap(), Ok(Vec::from_iter(0..count)), "{operation:?}");
    }
    for upload in uploads {
        assert_eq!(upload.await.unwrap(), Ok(count as usize + 1), "{operation:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn slow_streams_get_the_whole_grace_period() {
    for operation in STOPS {
        assert_streams_finish(operation, 3).await;
    }
}

#[tokio::test(start_paused = true)]
async fn streams_outlast_the_grace_period_of_a_drained_or_paused_service() {
    for operation in WITHDRAWALS {
        assert_streams_finish(operation, 7).await;
    }
}

#[tokio::test(start_paused = true)]
async fn endless_streams_are_aborted_before_the_plugins_stop_and_reported() {
    for operation in STOPS {
        let site = Site::start().await;
        let readers = site.download(u32::MAX).await;
        let uploads = site.upload(u32::MAX).await;

        let began = Instant::now();
        let error = site.apply(operation).await.unwrap_err();
        assert!(error.contains("aborted open streams") && error.contains(": 4;"), "{error}");
        assert!(!error.contains("still in flight"), "{error}");
        assert!((GRACE..GRACE + 2 * SECOND).contains(&began.elapsed()), "{operation:?}");
        assert_eq!(site.audit.ended_at_stop.load(SeqCst), 4, "{operation:?}");

        for reader in readers {
            assert_matches!(reader.await.unwrap(), Err(CallError::Disconnected(_)));
        }
        for upload in uploads {
            assert_matches!(upload.await.unwrap(), Err(CallError::Disconnected(_)));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn drain_that_times_out_names_the_service_and_aborts_nothing() {
    let site = Site::start().await;
    let readers = site.download(u32::MAX).await;

    assert_eq!(site.apply(Operation::DrainNode).await, Err("Infer".to_owned()));
    sleep(3 * GRACE).await;
    assert!(!readers.iter().any(JoinHandle::is_finished));
}

#[tokio::test(start_paused = true)]
async fn streams_that_watch_for_the_closing_delay_no_operation() {
    for operation in STOPS.into_iter().chain(WITHDRAWALS) {
        let site = Site::start().await;
        let mut readers = Vec::new();
        for client in site.clients() {
            readers.push(tokio::spawn(all(client.watch().await.unwrap())));
        }
        sleep(3 * GRACE).await;
        assert!(!readers.iter().any(JoinHandle::is_finished), "{operation:?}");

        let began = Instant::now();
        assert_eq!(site.apply(operation).await, Ok(()), "{operation:?}");
        for reader in readers {
            assert_eq!(reader.await.unwrap(), Ok(vec![7]), "{operation:?}");
        }
        assert!(began.elapsed() < 2 * SECOND, "{operation:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn reactivated_service_neither_closes_nor_aborts_its_new_streams() {
    let site = Site::start().await;
    let _readers = site.download(u32::MAX).await;
    let stopped = site.service.deactivate("for a test").await;
    assert_matches!(stopped, Err(ServiceError::StreamsAborted(2)));

    site.service.activate("for a test").await.unwrap();
    let reader = tokio::spawn(all(InferClient::new(&site.worker).watch().await.unwrap()));
    sleep(3 * GRACE).await;
    assert!(!reader.is_finished());
    site.service.stop().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn finished_stream_that_its_local_caller_has_not_read_is_not_reported() {
    for operation in STOPS {
        let site = Site::start().await;
        let unread = InferClient::new(&site.worker).generate(0).await.unwrap();

        assert_eq!(site.apply(operation).await, Ok(()), "{operation:?}");
        assert_eq!(all(unread).await, Ok(Vec::new()), "{operation:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn actor_leaves_after_the_shutdown_has_aborted_its_stream() {
    #[service(keyed)]
    trait Room {
        #[api]
        async fn follow(&self) -> impl Stream<Item = u32>;
    }

    impl Room for String {
        async fn follow(&self) -> impl Stream<Item = u32> {
            stream::pending()
        }
    }

    let site = Site::start().await;
    let rooms = Service::keyed(|key: String| async { Ok::<_, String>(key) });
    site.worker.serve(rooms).await.unwrap();
    let room = RoomClient::new(&site.worker).key("lobby");
    let reader = tokio::spawn(all(room.follow().await.unwrap()));

    let error = site.apply(Operation::Shutdown).await.unwrap_err();
    assert!(error.contains("aborted open streams of `Room`: 1;"), "{error}");
    assert!(!error.contains("not deactivated"), "{error}");
    assert_matches!(reader.await.unwrap(), Err(CallError::Disconnected(_)));
}
