use std::sync::mpsc::channel;

use tokio::sync::oneshot;
use tokio::task::{Id, yield_now};

use super::*;
use crate::rpc::admission::Gate;
use crate::rpc::{CallControl, DeadlineBudget, Handler, HandlerFuture, Incoming, Method, Service};

struct Unused;

impl Handler for Unused {
    fn handle(&self, _: Incoming) -> HandlerFuture {
        unreachable!()
    }
}

struct Connection {
    pool: Arc<TaskPool>,
    service: Arc<Service>,
}

impl Connection {
    fn new() -> Self {
        let method = Method::new("work", 1, [0; 8], Gate::new(1, 1));
        (0..100).for_each(|_| method.polls.cost.record(Duration::ZERO));
        let service = Arc::new(Service::new("Work", [method], Arc::new(Unused)));
        let this = Self { pool: Arc::default(), service };
        assert!(this.reserve().is_none(), "the first call only starts the task");
        this
    }

    fn reserve(&self) -> Option<Slot> {
        self.pool.reserve_shared(&CallSpawner::default(), true, Instant::now())
    }

    /// Starts a call whose first poll `took` this long. Returns the task in which it finishes.
    fn call(
        &self,
        took: Duration,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> oneshot::Receiver<Id> {
        let (sender, task) = oneshot::channel();
        let work = work.map(|()| sender.send(tokio::task::id()).unwrap()).boxed();
        let control = CallControl::new(DeadlineBudget::fixed(Instant::now() + 10_000 * TICK));
        let call = TimedCall::new(Arc::clone(&self.service), 0, control, false, work);
        // In real time, the task may have stopped meanwhile.
        let slot = (0..100).find_map(|_| self.reserve()).unwrap();
        slot.waker.wake_by_ref();
        self.pool.resume_shared(slot, Some(call), took, &CallSpawner::default());
        task
    }

    async fn two_calls_share_a_task(&self, wait: Duration) -> bool {
        let [a, b] = [(); 2].map(|()| self.call(Duration::ZERO, sleep(wait)));
        a.await.unwrap() == b.await.unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn only_short_calls_of_a_cheap_method_share_a_task() {
    let connection = Connection::new();
    assert!(connection.two_calls_share_a_task(TICK / 2).await);
    assert!(!connection.two_calls_share_a_task(3 * TICK).await);
    let busy = async {
        for _ in 0..10 {
            assert!(connection.two_calls_share_a_task(TICK / 2).await);
        }
    };
    assert!(!tokio::join!(connection.two_calls_share_a_task(TICK * 33 / 10), busy).0);
    connection.service.methods[0].polls.cost.record(SLOW_POLL);
    assert!(!connection.two_calls_share_a_task(TICK / 2).await);
    sleep(100 * TICK).await;
    assert_eq!(Arc::strong_count(&connection.pool), 1, "an idle connection has no task");
    assert_eq!(Arc::strong_count(connection.pool.shared.get().unwrap()), 1);
}

#[tokio::test(start_paused = true)]
async fn saturated_connection_gives_each_call_a_task() {
    let connection = Connection::new();
    connection.call(TICK * 9 / 10, sleep(TICK * 3 / 2)).await.unwrap();
    assert!((0..3).all(|_| connection.reserve().is_none()));
    sleep(BACKOFF).await;
    assert!(connection.two_calls_share_a_task(TICK / 2).await);
}

#[tokio::test(start_paused = true)]
async fn other_calls_survive_a_panic() {
    let connection = Connection::new();
    let panicked = connection.call(Duration::ZERO, async { panic!("in a destructor") });
    connection.call(Duration::ZERO, yield_now()).await.unwrap();
    panicked.await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn call_behind_a_blocked_handler_moves_to_another_task() {
    let connection = Connection::new();
    let (release, released) = channel();
    let block = move || released.recv_timeout(Duration::from_secs(60)).unwrap();
    let blocked = connection.call(Duration::ZERO, async { tokio::task::block_in_place(block) });
    connection.call(Duration::ZERO, async move { release.send(()).unwrap() }).await.unwrap();
    blocked.await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_move_even_if_a_handler_blocks_the_thread_that_runs_the_timers() {
    for _ in 0..10 {
        let connection = Connection::new();
        let wake_at = Instant::now() + TICK / 2;
        let [(to_a, at_a), (to_b, at_b)] = [channel(), channel()];
        // Each call blocks until the other has run.
        let calls = [(to_b, at_a), (to_a, at_b)].map(|(sender, receiver)| {
            connection.call(Duration::ZERO, async move {
                tokio::time::sleep_until(wake_at).await;
                sender.send(()).unwrap();
                receiver.recv_timeout(Duration::from_secs(30)).unwrap();
            })
        });
        for call in calls {
            call.await.unwrap();
        }
    }
}
