//! A plugin that is removed, replaced or restarted outlives its calls.

use std::assert_matches;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use nebula::config::Schema;
use nebula::plugin::{Finished, Host, Inbound, Plugin, Refusal, Updated};
use nebula::prelude::*;
use nebula::server::LifecycleError;
use nebula::{Children, Restart, Service, ServiceError, ServiceHandle};
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::services::fixture::{Notes, Site, until};

const SECOND: Duration = Duration::from_secs(1);
const MOMENT: Duration = Duration::from_millis(100);
const GRACE: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
enum Change {
    Remove,
    Replace,
    Restart,
    Reconfigure,
}

const CHANGES: [Change; 4] =
    [Change::Remove, Change::Replace, Change::Restart, Change::Reconfigure];

impl Change {
    async fn apply(self, service: &ServiceHandle) {
        self.try_apply(service).await.unwrap();
    }

    async fn try_apply(self, service: &ServiceHandle) -> Result<(), ServiceError> {
        let notes = Notes::clone(&service.extensions().get::<Notes>().unwrap());
        match self {
            Self::Remove => service.remove_plugin("Audit").await,
            Self::Replace => service.replace_plugin(Audit(notes)).await,
            Self::Restart => service.restart_plugin("Audit").await,
            Self::Reconfigure => service.reconfigure("plugins.Audit.size = 2").await,
        }
    }

    /// The notes of `calls`, and then of the hooks with which this change stops the plugin.
    fn notes_after(self, calls: &[&'static str]) -> Vec<&'static str> {
        match self {
            Self::Remove | Self::Replace => [calls, &["drained", "stop"]].concat(),
            Self::Restart | Self::Reconfigure => [calls, &["stop"]].concat(),
        }
    }
}

#[service(global)]
trait Bank {
    #[api]
    async fn work(&self, time: Duration);
    #[api]
    async fn work_twice(&self);
    #[api]
    async fn ticks(&self, count: usize) -> impl Stream<Item = ()> + Send;
    #[api]
    async fn watch(&self, cx: &Context) -> impl Stream<Item = ()> + Send;
    /// Returns whether all changes have succeeded.
    #[api]
    async fn change(&self, changes: Vec<Change>) -> bool;
}

#[derive(Default)]
struct Teller(OnceLock<(ServiceHandle, BankClient)>);

impl Bank for Teller {
    async fn work(&self, time: Duration) {
        sleep(time).await;
    }

    async fn work_twice(&self) {
        sleep(SECOND).await;
        self.0.get().unwrap().1.work(SECOND).await.unwrap();
    }

    async fn ticks(&self, count: usize) -> impl Stream<Item = ()> + Send {
        stream::repeat(()).take(count).then(|()| sleep(MOMENT))
    }

    async fn watch(&self, cx: &Context) -> impl Stream<Item = ()> + Send {
        stream::pending().take_until(cx.closing())
    }

    async fn change(&self, changes: Vec<Change>) -> bool {
        for change in changes {
            if change.try_apply(&self.0.get().unwrap().0).await.is_err() {
                return false;
            }
        }
        true
    }
}

#[derive(Deserialize, PartialEq, Serialize)]
struct Buffer {
    size: u32,
}

struct Audit(Notes);

#[nebula::plugin]
impl Plugin for Audit {
    fn config(&self) -> Option<Schema> {
        Some(Schema::new(Buffer { size: 1 }))
    }

    fn after(&self, call: &mut Finished<'_>) {
        self.0.note(call.method());
    }

    async fn updated(&self, _: &Host) -> nebula::Result<Updated> {
        Ok(Updated::Restart)
    }

    async fn drained(&self, _: &Host) -> Result<(), String> {
        self.0.note("drained");
        Ok(())
    }

    async fn stop(&self, _: &Host) -> nebula::Result<()> {
        self.0.note("stop");
        Ok(())
    }
}

struct Branch {
    node: Node,
    service: ServiceHandle,
    notes: Notes,
    local: BankClient,
    remote: BankClient,
}

impl Branch {
    async fn open() -> Self {
        let mut site = Site::new();
        let node = site.node("bank").await;
        let caller = site.node("web").await;
        let (teller, notes) = (Arc::new(Teller::default()), Notes::default());
        let service = Service::new(Arc::clone(&teller)).plugin(Audit(notes.clone()));
        let service = node.serve(service).await.unwrap();
        service.extensions().insert(notes.clone());

        let (local, remote) = (BankClient::new(&node), BankClient::new(&caller));
        assert!(teller.0.set((service.clone(), local.clone())).is_ok());
        service.extensions().insert(caller);
        until("it is discovered", || !remote.work(SECOND).available_nodes().is_empty()).await;
        Self { node, service, notes, local, remote }
    }

    async fn begin_work(&self, time: Duration) -> JoinHandle<()> {
        let client = self.remote.clone();
        let call = tokio::spawn(async move { client.work(time).await.unwrap() });
        sleep(MOMENT).await;
        call
    }

    async fn begin_stream(&self, count: usize) -> JoinHandle<usize> {
        let ticks = self.remote.ticks(count).await.unwrap();
        tokio::spawn(ticks.count())
    }
}

#[tokio::test(start_paused = true)]
async fn plugin_stops_after_its_calls_casts_and_streams() {
    for change in CHANGES {
        let branch = Branch::open().await;
        for client in [&branch.local, &branch.remote] {
            client.work(2 * SECOND).cast().await.unwrap();
            let client = client.clone();
            tokio::spawn(async move { client.work(SECOND).await });
        }
        let stream = branch.begin_stream(30).await;
        sleep(MOMENT).await;

        change.apply(&branch.service).await;
        let expected = change.notes_after(&["work", "work", "work", "work", "ticks"]);
        assert_eq!(branch.notes.take(), expected, "{change:?}");
        assert_eq!(stream.await.unwrap(), 30);
    }
}

#[tokio::test(start_paused = true)]
async fn plugin_stops_after_the_calls_of_an_actor() {
    #[service(keyed)]
    trait Account {
        #[api]
        async fn book(&mut self);
    }

    impl Account for String {
        async fn book(&mut self) {
            sleep(SECOND).await;
        }
    }

    for change in CHANGES {
        let (node, notes) = (Site::new().node("bank").await, Notes::default());
        let accounts = Service::keyed(|key: String| async { Ok::<_, String>(key) });
        let service = node.serve(accounts.plugin(Audit(notes.clone()))).await.unwrap();
        service.extensions().insert(notes.clone());
        for _ in 0..2 {
            AccountClient::new(&node).key("ada").book().cast().await.unwrap();
        }
        sleep(MOMENT).await;

        change.apply(&service).await;
        assert_eq!(notes.take(), change.notes_after(&["book", "book"]), "{change:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn removed_plugin_outlives_an_endless_stream_which_costs_no_call() {
    for change in [Change::Remove, Change::Replace] {
        let branch = Branch::open().await;
        let stream = branch.begin_stream(usize::MAX).await;
        let began = Instant::now();
        let calls = async {
            while began.elapsed() < GRACE {
                branch.remote.work(MOMENT).await.unwrap();
            }
        };
        let changed = async {
            change.apply(&branch.service).await;
            began.elapsed()
        };

        let (took, ()) = tokio::join!(changed, calls);
        assert!((GRACE..GRACE + MOMENT).contains(&took), "{change:?} took {took:?}");
        sleep(GRACE).await;
        assert!(branch.notes.take().iter().all(|note| note == "work"), "{change:?}");
        assert!(!stream.is_finished());

        stream.abort();
        sleep(SECOND).await;
        assert_eq!(branch.notes.take(), change.notes_after(&["ticks"]), "{change:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn removed_plugin_with_an_endless_stream_stops_with_its_service() {
    let branch = Branch::open().await;
    let _stream = branch.begin_stream(usize::MAX).await;
    Change::Remove.apply(&branch.service).await;

    assert_matches!(branch.service.stop().await, Err(ServiceError::StreamsAborted(1)));
    let mut notes = branch.notes.take();
    notes.retain(|note| note != "drained");
    assert_eq!(notes, ["ticks", "stop"]);
}

#[tokio::test(start_paused = true)]
async fn restart_is_given_up_if_a_stream_outlasts_the_grace_period() {
    for change in [Change::Restart, Change::Reconfigure] {
        let branch = Branch::open().await;
        let stream = branch.begin_stream(usize::MAX).await;
        let began = Instant::now();

        let error = change.try_apply(&branch.service).await.unwrap_err();
        assert_matches!(error, ServiceError::Lifecycle(LifecycleError::NotDrained(_)));
        assert!((GRACE..GRACE + MOMENT).contains(&began.elapsed()), "{change:?}");
        assert_eq!(branch.service.plugin_config::<Buffer>("Audit").unwrap().size, 1);

        branch.local.work(MOMENT).await.unwrap();
        branch.remote.work(MOMENT).await.unwrap();
        assert_eq!(branch.notes.take(), ["work", "work"], "{change:?}");
        assert!(!stream.is_finished());
    }
}

#[tokio::test(start_paused = true)]
async fn stream_that_watches_for_the_closing_delays_no_change() {
    for change in CHANGES {
        let branch = Branch::open().await;
        let stream = tokio::spawn(branch.remote.watch().await.unwrap().count());

        timeout(SECOND, change.apply(&branch.service)).await.unwrap();
        assert_eq!(branch.notes.take(), change.notes_after(&["watch"]), "{change:?}");
        assert_eq!(stream.await.unwrap(), 0);

        let mut reopened = branch.remote.watch().await.unwrap();
        assert!(timeout(GRACE, reopened.next()).await.is_err(), "{change:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn restart_waits_for_a_slow_call_and_later_calls_wait_for_the_restart() {
    let branch = Branch::open().await;
    branch.begin_work(2 * SECOND).await;
    let call_later = async |client: &BankClient| {
        sleep(MOMENT).await;
        client.work(MOMENT).await.unwrap();
    };

    tokio::join!(
        Change::Reconfigure.apply(&branch.service),
        call_later(&branch.local),
        call_later(&branch.remote),
    );
    assert_eq!(branch.notes.take(), ["work", "stop", "work", "work"]);
}

/// Makes a call every `MOMENT` for longer than the grace period, and returns how many have failed.
async fn count_failures(succeeds: impl AsyncFn() -> bool) -> usize {
    let calls = (0..120).map(async |index| {
        sleep(index * MOMENT + MOMENT / 2).await;
        succeeds().await
    });
    join_all(calls).await.into_iter().filter(|has_succeeded| !has_succeeded).count()
}

#[tokio::test(start_paused = true)]
async fn restart_under_steady_load_fails_no_local_call() {
    let Branch { service, local, remote, node: _node, .. } = Branch::open().await;
    // The remote calls are only the load, because the restart may reject them.
    let (slow, ..) = tokio::join!(
        count_failures(async || local.work(2 * SECOND).await.is_ok()),
        count_failures(async || remote.work(MOMENT).timeout(SECOND / 2).await.is_ok()),
        count_failures(async || {
            remote.work(MOMENT).all().await.is_ok_and(|replies| replies.is_complete())
        }),
        async {
            sleep(SECOND).await;
            Change::Reconfigure.apply(&service).await;
        },
    );

    assert_eq!(slow, 0);
}

#[tokio::test(start_paused = true)]
async fn restart_waits_for_a_call_in_flight() {
    let branch = Branch::open().await;
    branch.begin_work(2 * SECOND).await;
    Change::Reconfigure.apply(&branch.service).await;
    assert_eq!(branch.notes.take(), ["work", "stop"]);
}

#[tokio::test(start_paused = true)]
async fn restart_for_a_watched_change_waits_for_a_cast_in_flight() {
    let (node, notes) = (Site::new().node("bank").await, Notes::default());
    let service = Service::new(Teller::default()).config(Buffer { size: 1 });
    let service = node.serve(service.plugin(Audit(notes.clone()))).await.unwrap();
    let _watcher = service.watch_config::<Buffer>();
    BankClient::new(&node).work(2 * SECOND).cast().await.unwrap();
    sleep(MOMENT).await;

    service.reconfigure("plugins.Audit.size = 2").await.unwrap();
    assert_eq!(notes.take(), ["work", "stop"]);
}

#[tokio::test(start_paused = true)]
async fn restart_cancels_a_hung_readiness_check() {
    #[derive(Default)]
    struct Database {
        connection: tokio::sync::Mutex<()>,
        is_hung: Arc<AtomicBool>,
    }

    #[nebula::plugin]
    impl Plugin for Database {
        async fn ready(&self, _: &Host) -> Result<(), String> {
            let _connection = self.connection.lock().await;
            if self.is_hung.load(SeqCst) {
                std::future::pending::<()>().await;
            }
            Ok(())
        }

        async fn stop(&self, _: &Host) -> nebula::Result<()> {
            let _connection = self.connection.lock().await;
            self.is_hung.store(false, SeqCst);
            Ok(())
        }
    }

    let (branch, database) = (Branch::open().await, Database::default());
    let is_hung = Arc::clone(&database.is_hung);
    branch.service.add_plugin(database).await.unwrap();
    is_hung.store(true, SeqCst);
    sleep(3 * SECOND).await;

    timeout(SECOND, branch.service.restart_plugin("Database")).await.unwrap().unwrap();
    branch.remote.work(MOMENT).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn restart_does_not_close_the_service_for_work_that_only_a_drain_ends() {
    struct Consumer;

    #[nebula::plugin]
    impl Plugin for Consumer {
        fn before(&self, _: &mut Inbound<'_>) -> Result<(), Refusal> {
            Ok(())
        }

        async fn drained(&self, host: &Host) -> Result<(), String> {
            let is_consuming = host.status().is_some_and(|status| status.accepts_calls());
            if is_consuming { Err("still consuming".into()) } else { Ok(()) }
        }
    }

    let branch = Branch::open().await;
    branch.service.add_plugin(Consumer).await.unwrap();
    let (failures, restarted) = tokio::join!(
        count_failures(async || branch.local.work(MOMENT).await.is_ok()),
        branch.service.restart_plugin("Consumer"),
    );
    restarted.unwrap();
    assert_eq!(failures, 0);
}

#[tokio::test(start_paused = true)]
async fn handler_that_changes_its_own_service_does_not_wait_for_itself() {
    for change in CHANGES {
        for is_local in [true, false] {
            let branch = Branch::open().await;
            let client = if is_local { &branch.local } else { &branch.remote };
            assert!(timeout(MOMENT, client.change(vec![change])).await.unwrap().unwrap());
            sleep(MOMENT).await;

            let expected: &[&str] = match change {
                Change::Remove | Change::Replace => &["change", "drained", "stop"],
                Change::Restart | Change::Reconfigure => &["stop", "change"],
            };
            assert_eq!(branch.notes.take(), expected, "{change:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn handler_replies_in_time_after_two_changes_under_an_endless_stream() {
    for change in CHANGES {
        let branch = Branch::open().await;
        let _stream = branch.begin_stream(usize::MAX).await;
        assert!(branch.remote.change(vec![Change::Replace, change]).await.unwrap());

        let branch = Branch::open().await;
        let _stream = branch.begin_stream(usize::MAX).await;
        let leaves_chain = matches!(change, Change::Remove | Change::Replace);
        assert_eq!(branch.remote.change(vec![change]).await.unwrap(), leaves_chain, "{change:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn call_in_flight_can_call_its_own_service_while_a_restart_waits() {
    let branch = Branch::open().await;
    let (worked, ()) = tokio::join!(branch.remote.work_twice(), async {
        sleep(MOMENT).await;
        Change::Restart.apply(&branch.service).await;
    });
    worked.unwrap();
    assert_eq!(branch.notes.take(), ["work", "work_twice", "stop"]);
}

#[tokio::test(start_paused = true)]
async fn second_replacement_waits_for_a_first_whose_future_was_dropped() {
    let branch = Branch::open().await;
    branch.begin_work(SECOND).await;
    timeout(MOMENT, Change::Replace.apply(&branch.service)).await.unwrap_err();
    branch.begin_work(2 * SECOND).await;

    Change::Replace.apply(&branch.service).await;
    assert_eq!(branch.notes.take(), ["work", "drained", "stop", "work", "drained", "stop"]);
}

#[tokio::test(start_paused = true)]
async fn shutdown_completes_a_retirement() {
    let branch = Branch::open().await;
    let call = branch.begin_work(2 * SECOND).await;
    timeout(MOMENT, Change::Remove.apply(&branch.service)).await.unwrap_err();

    branch.node.shutdown().await.unwrap();
    assert_eq!(branch.notes.take(), ["work", "drained", "stop"]);
    call.await.unwrap();
}

/// The plugin has only a `before` hook, whose result the method may still use.
#[tokio::test(start_paused = true)]
async fn children_stop_after_the_calls_and_the_background_work_of_their_plugin() {
    struct Lender(Notes, AtomicU32);

    #[nebula::plugin]
    impl Plugin for Lender {
        fn before(&self, _: &mut Inbound<'_>) -> Result<(), Refusal> {
            Ok(())
        }

        async fn start(&self, _: &Host) -> nebula::Result<Children> {
            let notes = self.0.clone();
            Ok(Children::new().child("pool", Restart::Always, move |stop| {
                let notes = notes.clone();
                async move {
                    stop.cancelled().await;
                    notes.note("child");
                }
            }))
        }

        async fn drained(&self, _: &Host) -> Result<(), String> {
            self.0.note("drained");
            if self.1.fetch_add(1, SeqCst) == 0 { Err("busy".into()) } else { Ok(()) }
        }
    }

    let branch = Branch::open().await;
    branch.service.add_plugin(Lender(branch.notes.clone(), 0.into())).await.unwrap();
    branch.begin_work(SECOND).await;
    branch.service.remove_plugin("Lender").await.unwrap();
    assert_eq!(branch.notes.take(), ["work", "drained", "drained", "child"]);
}

/// A call that has looked up the old chain on another thread begins with the new one.
#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn each_call_reaches_a_running_plugin_while_replacements_race_with_it() {
    struct Tally(AtomicBool, Arc<AtomicU32>);

    #[nebula::plugin]
    impl Plugin for Tally {
        fn after(&self, _: &mut Finished<'_>) {
            self.1.fetch_add(u32::from(!self.0.load(SeqCst)), SeqCst);
        }

        async fn stop(&self, _: &Host) -> nebula::Result<()> {
            self.0.store(true, SeqCst);
            Ok(())
        }
    }

    let node = Site::new().node("bank").await;
    let recorded = Arc::new(AtomicU32::new(0));
    let tally = || Tally(false.into(), Arc::clone(&recorded));
    let service = node.serve(Service::new(Teller::default()).plugin(tally())).await.unwrap();
    let callers = [(); 2].map(|()| {
        let client = BankClient::new(&node);
        tokio::spawn(async move {
            for _ in 0..10_000 {
                client.change(Vec::new()).timeout(60 * SECOND).await.unwrap();
            }
        })
    });

    while !callers.iter().all(JoinHandle::is_finished) {
        service.replace_plugin(tally()).await.unwrap();
    }
    assert_eq!(recorded.load(SeqCst), 20_000);
}
