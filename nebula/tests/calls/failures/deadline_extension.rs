//! Handlers that extend their deadline.

use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures_util::{FutureExt, StreamExt};
use macula::MemoryNetwork;
use nebula::CallError;
use nebula::call::Executed;
use nebula::call::QuorumError;
use nebula::prelude::*;
use nebula::server::ExtendError;
use tokio::time::{Instant, sleep};

use crate::calls::failures::fixture::{Site, met};

const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

#[service(global)]
trait Works {
    /// Runs the steps of the worker.
    #[api(idempotent, timeout = "300ms")]
    async fn work(&self, cx: &Context) -> String;
    /// Like `work`, but extends the deadline from a separate task.
    #[api(timeout = "300ms")]
    async fn aside(&self, cx: &Context) -> String;
    /// May extend the deadline twice.
    #[api(timeout = "300ms", max_extensions = 2)]
    async fn twice(&self, cx: &Context) -> String;
    /// Returns the time left in nested calls: before a 1 s extension, after it, and in a task.
    #[api(timeout = "300ms")]
    async fn nested(&self, cx: &Context) -> [Duration; 3];
    #[api]
    async fn left(&self, cx: &Context) -> Duration;
    /// Extends the deadline once by this time, and hangs.
    #[api(timeout = "100ms")]
    async fn stretch(&self, cx: &Context, by: Duration);
}

/// Like `Works`, but the service sets how often a call may be extended.
#[service(global, max_extensions = 1)]
trait Strict {
    #[api(timeout = "300ms")]
    async fn once(&self, cx: &Context) -> String;
    #[api(timeout = "300ms", max_extensions = 2)]
    async fn twice(&self, cx: &Context) -> String;
}

/// The extension to request, and how long to work afterwards.
type Step = (u64, u64);
type Granted = Result<Duration, ExtendError>;

#[derive(Clone, Default)]
struct Worker(Arc<Inner>);

#[derive(Default)]
struct Inner {
    name: &'static str,
    steps: Mutex<Vec<Step>>,
    /// The results of the extensions, and the contexts of the calls.
    granted: Mutex<Vec<Granted>>,
    contexts: Mutex<Vec<Context>>,
    next: OnceLock<WorksClient>,
    /// A list shared by several workers, to which they append their names in call order. The first
    /// worker to be called hangs.
    asked: Option<Arc<Mutex<Vec<&'static str>>>>,
}

impl Worker {
    fn new(name: &'static str, steps: &[Step]) -> Self {
        Self(Arc::new(Inner { name, steps: Mutex::new(steps.to_vec()), ..Inner::default() }))
    }

    fn granted(&self) -> Vec<Granted> {
        std::mem::take(&mut self.0.granted.lock().unwrap())
    }

    async fn run(&self, cx: &Context) -> String {
        let steps = self.0.steps.lock().unwrap().clone();
        self.0.contexts.lock().unwrap().push(cx.clone());
        let hangs = self.0.asked.as_ref().is_some_and(|asked| {
            let mut asked = asked.lock().unwrap();
            asked.push(self.0.name);
            asked.len() == 1
        });
        for (by, pause) in steps {
            let before = cx.deadline();
            let granted = cx.extend(ms(by));
            assert_eq!(cx.deadline(), before + granted.unwrap_or_default());
            self.0.granted.lock().unwrap().push(granted);
            sleep(ms(pause)).await;
        }
        if hangs {
            std::future::pending::<()>().await;
        }
        self.0.name.into()
    }
}

impl Works for Worker {
    async fn work(&self, cx: &Context) -> String {
        self.run(cx).await
    }

    async fn aside(&self, cx: &Context) -> String {
        let (cx, worker) = (cx.clone(), self.clone());
        tokio::spawn(async move { worker.run(&cx).await }).await.unwrap()
    }

    async fn twice(&self, cx: &Context) -> String {
        self.run(cx).await
    }

    async fn nested(&self, cx: &Context) -> [Duration; 3] {
        let next = self.0.next.get().unwrap().with(|options| options.timeout(ms(60_000)));
        let before = next.left().await.unwrap();
        cx.extend(ms(1000)).unwrap();
        let after = next.left().await.unwrap();
        let within = next.within(cx);
        let task = tokio::spawn(async move { within.left().await.unwrap() });
        [before, after, task.await.unwrap()]
    }

    async fn left(&self, cx: &Context) -> Duration {
        cx.remaining()
    }

    async fn stretch(&self, cx: &Context, by: Duration) {
        if let Some(next) = self.0.next.get() {
            let _ = next.stretch(ms(60_000)).timeout(ms(50)).max_extensions(1000).await;
        } else {
            self.0.granted.lock().unwrap().push(cx.extend(by));
            std::future::pending::<()>().await;
        }
    }
}

impl Strict for Worker {
    async fn once(&self, cx: &Context) -> String {
        self.run(cx).await
    }

    async fn twice(&self, cx: &Context) -> String {
        self.run(cx).await
    }
}

/// One worker with three clients: standalone (no node), local and remote.
struct Fixture {
    worker: Worker,
    clients: BTreeMap<&'static str, WorksClient>,
    nodes: [Node; 2],
}

impl Fixture {
    async fn new() -> Self {
        let site = Site::new();
        let worker = Worker::new("worker", &[]);
        let server = site.node("server").serve_as::<WorksClient>(worker.clone());
        let server = server.start().await.unwrap();
        let client = site.client().await;
        met(&[&server, &client]).await;
        let clients = BTreeMap::from([
            ("alone", WorksClient::local(worker.clone())),
            ("here", WorksClient::new(&server)),
            ("there", WorksClient::new(&client)),
        ]);
        Self { worker, clients, nodes: [server, client] }
    }

    /// Checks that each client's call finishes after `takes` ms, succeeding if `ends` and timing
    /// out otherwise, and that the worker's extensions returned `granted`.
    async fn each(
        &self,
        steps: &[Step],
        call: impl AsyncFn(&WorksClient) -> Result<String, CallError>,
        takes: u64,
        ends: bool,
        granted: &[Granted],
    ) {
        *self.worker.0.steps.lock().unwrap() = steps.to_vec();
        for (way, client) in &self.clients {
            let start = Instant::now();
            let result = call(client).await;
            let took = start.elapsed();
            assert!(took >= ms(takes) && took < ms(takes + 20), "{way}: {took:?}, not {takes} ms");
            match result {
                Ok(name) => assert!(ends && name == "worker", "{way}: {name}"),
                Err(CallError::Deadline(_)) => assert!(!ends, "{way}"),
                Err(other) => panic!("{way}: {other:#}"),
            }
            assert_eq!(self.worker.granted(), granted, "{way}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn call_stays_alive_when_each_step_extends_the_deadline() {
    let shop = Fixture::new().await;
    let work = async |client: &WorksClient| client.work().await;
    shop.each(&[(100, 100); 4], work, 400, true, &[Ok(ms(100)); 4]).await;
    shop.each(&[(200, 200); 4], work, 800, true, &[Ok(ms(200)); 4]).await;
    let aside = async |client: &WorksClient| client.aside().await;
    shop.each(&[(200, 200); 4], aside, 800, true, &[Ok(ms(200)); 4]).await;
    // The call still times out if the extensions stop or come too late.
    shop.each(&[(200, 600)], work, 500, false, &[Ok(ms(200))]).await;
    shop.each(&[(10, 400), (500, 0)], work, 310, false, &[Ok(ms(10))]).await;
}

#[tokio::test(start_paused = true)]
async fn fan_out_waits_for_a_handler_that_extends_its_deadline() {
    let shop = Fixture::new().await;
    let all = async |client: &WorksClient| {
        let mut replies = client.work().all().await.unwrap().into_iter();
        let entry = replies.next().unwrap();
        assert!(replies.next().is_none());
        entry.result
    };
    shop.each(&[(200, 200); 4], all, 800, true, &[Ok(ms(200)); 4]).await;
    shop.each(&[(200, 600)], all, 500, false, &[Ok(ms(200))]).await;
    let first = async |client: &WorksClient| Ok(client.work().first().await.unwrap().value);
    shop.each(&[(200, 200); 4], first, 800, true, &[Ok(ms(200)); 4]).await;
}

#[tokio::test(start_paused = true)]
async fn extension_is_rejected_when_the_budget_is_exhausted() {
    let shop = Fixture::new().await;
    let twice = async |client: &WorksClient| client.twice().await;
    let granted = [Ok(ms(100)), Ok(ms(100)), Err(ExtendError::Spent), Err(ExtendError::Spent)];
    shop.each(&[(100, 100); 4], twice, 400, true, &granted).await;
    shop.each(&[(100, 150); 9], twice, 500, false, &granted).await;
    let none = async |client: &WorksClient| client.twice().max_extensions(0).await;
    shop.each(&[(100, 400)], none, 300, false, &[Err(ExtendError::Spent)]).await;
    shop.each(&[(0, 0), (1, 0)], twice, 0, true, &[Err(ExtendError::Nothing), Ok(ms(1))]).await;
}

#[tokio::test(start_paused = true)]
async fn extended_call_ends_at_its_maximum_duration() {
    let shop = Fixture::new().await;
    // The maximum is three times 300 ms.
    let twice = async |client: &WorksClient| client.twice().await;
    let granted = [Ok(ms(600)), Err(ExtendError::Latest)];
    shop.each(&[(60_000, 10), (1, 60_000)], twice, 900, false, &granted).await;
    let short = async |client: &WorksClient| client.twice().timeout(ms(100)).await;
    let granted = [Ok(ms(200)), Err(ExtendError::Latest)];
    shop.each(&[(60_000, 10), (1, 60_000)], short, 300, false, &granted).await;
    // The default maximum is eleven times the timeout.
    let work = async |client: &WorksClient| client.work().await;
    shop.each(&[(60_000, 60_000)], work, 3300, false, &[Ok(ms(3000))]).await;
}

#[tokio::test(start_paused = true)]
async fn most_specific_extension_budget_wins() {
    let site = Site::new();
    let worker = Worker::new("worker", &[(1, 0); 9]);
    let node = site.node("server").max_extensions(4).serve_as::<StrictClient>(worker.clone());
    let node = node.serve_as::<WorksClient>(worker.clone()).start().await.unwrap();
    let (strict, works) = (StrictClient::new(&node), WorksClient::new(&node));
    let times = |worker: &Worker| worker.granted().iter().filter(|granted| granted.is_ok()).count();
    works.work().await.unwrap();
    assert_eq!(times(&worker), 4, "node");
    strict.once().await.unwrap();
    assert_eq!(times(&worker), 1, "service");
    strict.twice().await.unwrap();
    assert_eq!(times(&worker), 2, "method");
    let client = strict.with(|options| options.max_extensions(3));
    client.twice().await.unwrap();
    assert_eq!(times(&worker), 3, "client");
    client.twice().max_extensions(5).await.unwrap();
    assert_eq!(times(&worker), 5, "call");
    *worker.0.steps.lock().unwrap() = vec![(1, 0); 1100];
    client.twice().timeout(ms(100)).max_extensions(u32::MAX).await.unwrap();
    assert_eq!(times(&worker), 1000, "extensions are capped at 1000");
}

#[tokio::test(start_paused = true)]
async fn context_cannot_extend_the_deadline_after_its_call_has_ended() {
    let shop = Fixture::new().await;
    for (way, client) in &shop.clients {
        client.work().await.unwrap();
        let cx = shop.worker.0.contexts.lock().unwrap().pop().unwrap();
        // The reply has been sent, and the deadline has not passed yet.
        assert!(!cx.remaining().is_zero(), "{way}");
        assert_eq!(cx.extend(ms(100)), Err(ExtendError::Over), "{way}");
    }
    // The same holds for the context of a call that its caller has cancelled.
    *shop.worker.0.steps.lock().unwrap() = vec![(1, 60_000)];
    for (way, client) in &shop.clients {
        assert!(tokio::time::timeout(ms(100), client.work()).await.is_err());
        let cx = shop.worker.0.contexts.lock().unwrap().pop().unwrap();
        cx.cancelled().await;
        assert_eq!(cx.extend(ms(100)), Err(ExtendError::Over), "{way}");
    }
    let cx = Context::detached(ms(300));
    *shop.worker.0.steps.lock().unwrap() = vec![(100, 100); 4];
    assert_eq!(shop.worker.work(&cx).await, "worker");
}

#[tokio::test(start_paused = true)]
async fn nested_calls_inherit_the_extended_deadline() {
    let shop = Fixture::new().await;
    let next = WorksClient::new(&shop.nodes[1]);
    assert!(shop.worker.0.next.set(next).is_ok());
    for (way, client) in &shop.clients {
        let [before, after, task] = client.nested().await.unwrap();
        assert!(before <= ms(300) && before > ms(280), "{way}: {before:?}");
        assert!(after <= ms(1300) && after > ms(1250), "{way}: {after:?}");
        assert!(task <= ms(1300) && task > ms(1250), "{way}: {task:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn nested_call_stays_within_the_deadline_of_the_outer_call() {
    for way in ["alone", "there"] {
        let shop = Fixture::new().await;
        let outer = Worker::new("outer", &[]);
        assert!(outer.0.next.set(shop.clients[way].clone()).is_ok());
        let start = Instant::now();
        let result = WorksClient::local(outer).stretch(ms(1)).await;
        assert_matches!(result, Err(CallError::Deadline(_)) | Ok(()));
        assert!(start.elapsed() < ms(110), "{way}: {:?}", start.elapsed());
        // The nested call's own timeout takes 50 of the outer call's 100 ms.
        let granted = shop.worker.granted()[0].unwrap();
        assert!(granted <= ms(50) && granted > ms(40), "{way}: {granted:?}");
    }
}

/// Workers on nodes `a`, `b` and `c` with these steps, and a client on another node.
struct WorkerCluster {
    workers: Vec<Worker>,
    nodes: Vec<Node>,
    client: WorksClient,
    network: MemoryNetwork,
}

impl WorkerCluster {
    async fn new(workers: Vec<Worker>) -> Self {
        let (site, mut nodes) = (Site::new(), Vec::new());
        for worker in &workers {
            let node = site.node(worker.0.name).serve_as::<WorksClient>(worker.clone());
            nodes.push(node.start().await.unwrap());
        }
        let client = site.client().await;
        nodes.push(client.clone());
        met(&nodes.iter().collect::<Vec<_>>()).await;
        Self { workers, nodes, client: WorksClient::new(&client), network: site.network }
    }

    /// `a` replies immediately, `b` hangs, and `c` extends its deadline and replies after 800 ms.
    async fn uneven() -> Self {
        let steps: [&[Step]; 3] = [&[], &[(0, 60_000)], &[(200, 200); 4]];
        let workers = ["a", "b", "c"].into_iter().zip(steps);
        Self::new(workers.map(|(name, steps)| Worker::new(name, steps)).collect()).await
    }
}

fn about(start: Instant, milliseconds: u64) -> bool {
    let took = start.elapsed();
    took >= ms(milliseconds) && took < ms(milliseconds + 30)
}

#[tokio::test(start_paused = true)]
async fn each_call_of_a_fan_out_has_its_own_deadline() {
    let row = WorkerCluster::uneven().await;
    // The caller is a client on another node, or a node that serves the method itself.
    for client in
        [row.client.clone(), WorksClient::new(&row.nodes[1]), WorksClient::new(&row.nodes[2])]
    {
        let start = Instant::now();
        let replies = client.work().all().await.unwrap();
        assert!(about(start, 800), "{:?}", start.elapsed());
        assert_eq!(replies.ok().collect::<Vec<_>>(), ["a", "c"]);
        let silent = replies.get("b").unwrap();
        assert_matches!(silent.result, Err(CallError::Deadline(_)), "{silent:?}");
        assert!(silent.elapsed >= ms(300) && silent.elapsed < ms(330), "{:?}", silent.elapsed);

        let start = Instant::now();
        let mut stream = client.work().all().stream();
        for (name, at) in [("a", 0), ("b", 300), ("c", 800)] {
            assert_eq!(&*stream.next().await.unwrap().node.name, name);
            assert!(about(start, at), "{name}: {:?}", start.elapsed());
        }
        assert!(stream.next().await.is_none());

        let start = Instant::now();
        let votes = client.work().quorum(at_least(2)).await.unwrap();
        assert!(about(start, 800), "{:?}", start.elapsed());
        assert_eq!(votes.successes().len(), 2);
        let not_a = client.work().first().success(|name| name != "a");
        assert_eq!(not_a.await.unwrap().value, "c");
    }
}

#[tokio::test(start_paused = true)]
async fn quorum_fails_immediately_when_the_timeout_of_one_call_decides_it() {
    let row = WorkerCluster::uneven().await;
    let start = Instant::now();
    let error = row.client.work().quorum(at_least(3)).await.unwrap_err();
    assert!(about(start, 300), "{:?}", start.elapsed());
    let QuorumError::Deadline(replies) = error else { panic!("{error:?}") };
    let result = |name| replies.get(name).unwrap().result.clone();
    assert_matches!(result("b"), Err(CallError::Deadline(_)));
    let Err(CallError::Cancelled(log)) = result("c") else { panic!("{:?}", result("c")) };
    assert_eq!(log.executed(), Executed::Unknown);
}

/// The per-call timers race with the fan-out's timer. The result must not depend on which fires
/// first.
#[tokio::test(start_paused = true)]
async fn quorum_reports_the_deadline_for_every_node_when_all_time_out_together() {
    let hangs = |name| Worker::new(name, &[(0, 60_000)]);
    let row = WorkerCluster::new(["a", "b", "c"].map(hangs).to_vec()).await;
    for client in [row.client.clone(), WorksClient::new(&row.nodes[0])] {
        for required in 1..=3 {
            let error = client.work().quorum(at_least(required)).await.unwrap_err();
            let QuorumError::Deadline(replies) = error else { panic!("{error:?}") };
            let late = |entry: &nebula::call::Entry<_>| {
                matches!(entry.result, Err(CallError::Deadline(_)))
            };
            assert!(replies.iter().all(late), "{replies:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn next_node_gets_the_extended_deadline_and_remaining_extensions_on_failover() {
    let asked = Arc::new(Mutex::new(Vec::new()));
    let worker = |name| {
        let (steps, asked) = (Mutex::new(vec![(2000, 0)]), Some(asked.clone()));
        Worker(Arc::new(Inner { name, steps, asked, ..Inner::default() }))
    };
    let row = WorkerCluster::new(vec![worker("a"), worker("b")]).await;
    let start = Instant::now();
    let call = async { row.client.work().timeout(ms(1000)).max_extensions(3).await };
    let crash = async {
        sleep(ms(1200)).await;
        let first = asked.lock().unwrap()[0];
        let at = row.workers.iter().position(|worker| worker.0.name == first).unwrap();
        let [first, client] = [&row.nodes[at], &row.nodes[2]].map(Node::local_addr);
        row.network.partition(first, client);
        row.workers[1 - at].clone()
    };
    let (answer, second) = tokio::join!(call, crash);
    assert_eq!(answer.unwrap(), second.0.name);
    // The first node extended the deadline from 1000 to 3000 ms. The call may take 4 × 1000 ms in
    // total, so 1000 ms are left for the extensions of the second node.
    assert_eq!(second.granted(), [Ok(ms(1000))]);
    let cx = second.0.contexts.lock().unwrap()[0].clone();
    let deadline = cx.deadline().duration_since(start);
    assert!(deadline >= ms(4000) && deadline < ms(4010), "{deadline:?}");
}

#[tokio::test(start_paused = true)]
async fn hedged_call_waits_for_the_attempt_that_extends_its_deadline() {
    let steps: [&[Step]; 2] = [&[(0, 60_000)], &[(200, 200); 4]];
    let workers = ["a", "b"].into_iter().zip(steps);
    let row =
        WorkerCluster::new(workers.map(|(name, steps)| Worker::new(name, steps)).collect()).await;
    // The caller is a client on another node, or one of the two servers.
    for client in row.nodes.iter().map(WorksClient::new) {
        let start = Instant::now();
        assert_eq!(client.work().hedge().await.unwrap(), "b");
        // The order of the two attempts does not matter.
        assert!(start.elapsed() >= ms(800) && start.elapsed() < ms(900), "{:?}", start.elapsed());
    }
    // The client does not have to wait for a dropped call.
    assert!(row.client.work().hedge().into_future().now_or_never().is_none());
}

#[tokio::test(start_paused = true)]
async fn hedge_after_the_original_deadline_has_its_own_timeout_and_extensions() {
    let steps: [&[Step]; 2] = [&[(10_000, 60_000)], &[(200, 200); 4]];
    let workers = ["a", "b"].into_iter().zip(steps);
    let row =
        WorkerCluster::new(workers.map(|(name, steps)| Worker::new(name, steps)).collect()).await;
    for client in row.nodes.iter().map(WorksClient::new) {
        let start = Instant::now();
        let call = client.work().among(["a", "b"]).timeout(ms(500)).max_extensions(4);
        assert_eq!(call.hedge_after(ms(1000)).await.unwrap(), "b");
        assert!(start.elapsed() >= ms(1800) && start.elapsed() < ms(1900), "{:?}", start.elapsed());
    }
}
