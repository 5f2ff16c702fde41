//! Single-flight host lookups that outlive their callers. All callers for a host share one lookup,
//! and a result that no caller received is cached for the next caller.
//!
//! The system resolver blocks a thread and cannot be cancelled. If each timeout started a new
//! lookup, an unresponsive name server would tie up more and more threads.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use nebula_util::discard::Discard as _;
use nebula_util::sync::Mutex;
use nebula_util::task;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::Instant;

use crate::limits::MAX_CONCURRENT_ATTEMPTS;

/// How long an unclaimed result is cached. Exceeds a seed's backoff, and the time spent resolving
/// the preceding seeds.
const RESULT_LIFETIME: Duration = Duration::from_secs(60);
/// Cache capacity: results are not cached while more hosts than this are tracked.
const MAX_HOSTS: usize = 1024;

/// In-flight lookups and cached results.
#[derive(Debug)]
pub(crate) struct HostLookups<T: Clone> {
    hosts: Arc<DnsLookups<T>>,
    permits: Arc<Semaphore>,
}

type DnsLookups<T> = Mutex<BTreeMap<String, HostLookup<T>>>;
type LookupResult<T> = Result<T, Arc<io::Error>>;

#[derive(Debug)]
struct HostLookup<T: Clone> {
    stage: LookupStage,
    answer: Shared<BoxFuture<'static, LookupResult<T>>>,
}

#[derive(Debug)]
enum LookupStage {
    Queued,
    Running,
    Finished(Instant),
}

impl<T: Clone + Send + Sync + 'static> HostLookups<T> {
    /// Runs `lookup` for the host, or returns the cached result. The lookup runs to completion even
    /// if the caller is dropped. Up to 64 lookups run concurrently, and the rest queue.
    pub(crate) async fn run(
        &self,
        host: &str,
        lookup: impl Future<Output = io::Result<T>> + Send + 'static,
    ) -> io::Result<T> {
        let answer = self.get_or_start(host, lookup);
        let result = answer.clone().await;
        self.remove_result(host, &answer);
        result.map_err(|error| io::Error::new(error.kind(), error))
    }

    /// Returns whether the host's lookup is queued behind the concurrency limit.
    pub(crate) fn is_queued(&self, host: &str) -> bool {
        self.hosts.lock().get(host).is_some_and(|known| matches!(known.stage, LookupStage::Queued))
    }

    fn get_or_start(
        &self,
        host: &str,
        lookup: impl Future<Output = io::Result<T>> + Send + 'static,
    ) -> Shared<BoxFuture<'static, LookupResult<T>>> {
        self.evict_expired();
        let mut hosts = self.hosts.lock();
        if let Some(known) = hosts.get(host) {
            return known.answer.clone();
        }
        let (sender, receiver) = oneshot::channel();
        let receiver = receiver.map(|receiver| {
            receiver.unwrap_or_else(|_| Err(Arc::new(io::Error::other("lookup did not complete"))))
        });
        let answer = receiver.boxed().shared();
        hosts.insert(
            host.to_owned(),
            HostLookup { stage: LookupStage::Queued, answer: answer.clone() },
        );
        drop(hosts);
        let running = RunningLookup {
            hosts: Arc::clone(&self.hosts),
            host: host.to_owned(),
            answer: None,
            sender: Some(sender),
        };
        let permits = Arc::clone(&self.permits);
        // A runtime that shuts down drops the task immediately, so no lock may be held here.
        task::spawn(
            async move {
                let mut running = running;
                let Ok(_permit) = permits.acquire_owned().await else { return };
                running.mark_running();
                running.answer = Some(lookup.await.map_err(Arc::new));
            }
            .boxed(),
        );
        answer
    }

    fn evict_expired(&self) {
        let mut hosts = self.hosts.lock();
        let (fresh, expired): (_, BTreeMap<_, _>) =
            std::mem::take(&mut *hosts).into_iter().partition(|(_, known)| !known.is_expired());
        *hosts = fresh;
        drop(hosts);
        drop(expired);
    }

    /// Removes a result that a caller has received.
    fn remove_result(&self, host: &str, received: &Shared<BoxFuture<'static, LookupResult<T>>>) {
        let mut hosts = self.hosts.lock();
        let is_same = hosts.get(host).is_some_and(|known| known.answer.ptr_eq(received));
        let removed = if is_same { hosts.remove(host) } else { None };
        drop(hosts);
        drop(removed);
    }
}

impl<T: Clone> Default for HostLookups<T> {
    fn default() -> Self {
        let permits = Arc::new(Semaphore::new(MAX_CONCURRENT_ATTEMPTS));
        Self { hosts: Arc::default(), permits }
    }
}

impl<T: Clone> HostLookup<T> {
    fn is_expired(&self) -> bool {
        matches!(self.stage, LookupStage::Finished(at) if at.elapsed() > RESULT_LIFETIME)
    }
}

/// An in-flight lookup. If it finishes without a result, for example by a panic, it is removed so
/// that no later caller waits for it.
struct RunningLookup<T: Clone> {
    hosts: Arc<DnsLookups<T>>,
    host: String,
    answer: Option<LookupResult<T>>,
    sender: Option<oneshot::Sender<LookupResult<T>>>,
}

impl<T: Clone> RunningLookup<T> {
    fn mark_running(&self) {
        if let Some(known) = self.hosts.lock().get_mut(&self.host) {
            known.stage = LookupStage::Running;
        }
    }
}

impl<T: Clone> Drop for RunningLookup<T> {
    fn drop(&mut self) {
        let mut hosts = self.hosts.lock();
        let mut removed = None;
        // Errors may be transient, so they are not cached.
        let should_cache = matches!(self.answer, Some(Ok(_))) && hosts.len() <= MAX_HOSTS;
        match hosts.get_mut(&self.host) {
            Some(known) if should_cache => known.stage = LookupStage::Finished(Instant::now()),
            _ => removed = hosts.remove(&self.host),
        }
        drop(hosts);
        drop(removed);
        if let (Some(sender), Some(answer)) = (self.sender.take(), self.answer.take()) {
            sender.send(answer).discard("the receiver may be gone");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;
    use std::sync::atomic::Ordering::SeqCst;
    use std::time::Duration;

    use futures_util::future::{join, join_all};
    use tokio::time::{sleep, timeout};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn hanging_lookup_is_shared_by_all_callers() {
        let (lookups, begun) = (HostLookups::default(), Arc::new(AtomicU32::new(0)));
        let (answer, answered) = oneshot::channel();
        let counted = begun.clone();
        let hangs = lookups.run("site", async move {
            counted.fetch_add(1, SeqCst);
            answered.await.map_err(io::Error::other)
        });
        assert!(timeout(SECOND, hangs).await.is_err());
        let next = async || {
            let begun = begun.clone();
            lookups.run("site", async move { Ok(begun.fetch_add(1, SeqCst)) }).await
        };
        for _ in 0..9 {
            assert!(timeout(SECOND, next()).await.is_err());
        }
        assert_eq!(begun.load(SeqCst), 1, "the lookup continues without callers");
        assert_eq!(lookups.run("plain", async { Ok(7) }).await.unwrap(), 7);
        let [one, other] = [0, 1].map(|value| lookups.run("site", async move { Ok(value) }));
        let (both, sent) = (join(one, other), async { answer.send(9) });
        let ((one, other), _) = join(both, sent).await;
        assert_eq!((one.unwrap(), other.unwrap()), (9, 9));
        // A received result is not cached, so the host is looked up again.
        assert_eq!(next().await.unwrap(), 1);
        assert!(lookups.hosts.lock().is_empty());
    }

    /// A result that arrives after its callers are gone is cached for the next caller, once and for
    /// a limited time.
    #[tokio::test(start_paused = true)]
    async fn unreceived_lookup_result_is_kept_for_the_next_caller_for_a_minute() {
        let lookups = HostLookups::default();
        let late = |host: String, answer| {
            let slow = async move {
                sleep(SECOND).await;
                answer
            };
            let begun = lookups.get_or_start(&host, slow);
            async move { assert!(timeout(SECOND / 2, begun).await.is_err()) }
        };
        let next = async |host| lookups.run(host, async { Ok(2) }).await.unwrap();
        late("site".into(), Ok(1)).await;
        sleep(RESULT_LIFETIME).await;
        assert_eq!((next("site").await, next("site").await), (1, 2));
        late("site".into(), Ok(1)).await;
        sleep(RESULT_LIFETIME + SECOND).await;
        assert_eq!(next("site").await, 2);
        assert!(lookups.hosts.lock().is_empty());
        // Errors are not cached, because they may be transient.
        late("site".into(), Err(io::Error::other("no server answered"))).await;
        sleep(SECOND).await;
        assert_eq!(next("site").await, 2);
        // Results that arrive while there are too many hosts are not cached.
        join_all((0..2 * MAX_HOSTS).map(|n| late(format!("h{n}"), Ok(1)))).await;
        sleep(RESULT_LIFETIME / 2).await;
        assert_eq!(lookups.hosts.lock().len(), MAX_HOSTS);
    }

    #[tokio::test(start_paused = true)]
    async fn lookup_waits_while_the_maximum_number_of_lookups_is_running() {
        let (lookups, gate) = (HostLookups::default(), Arc::new(Semaphore::new(0)));
        for n in 0..MAX_CONCURRENT_ATTEMPTS {
            let gate = gate.clone();
            drop(lookups.get_or_start(&n.to_string(), async move {
                drop(gate.acquire().await.map_err(io::Error::other)?);
                Ok(0)
            }));
        }
        assert!(timeout(SECOND, lookups.run("site", async { Ok(1) })).await.is_err());
        assert!(
            lookups.is_queued("site") && !lookups.is_queued("0") && !lookups.is_queued("nobody")
        );
        gate.add_permits(1);
        sleep(SECOND).await;
        assert!(!lookups.is_queued("site"));
        assert_eq!(lookups.run("site", async { Ok(2) }).await.unwrap(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn lookup_error_reaches_all_callers_and_is_not_kept() {
        let lookups = HostLookups::default();
        let fails = |kind: io::ErrorKind| async move {
            sleep(SECOND).await;
            Err::<u8, _>(io::Error::new(kind, "no such host"))
        };
        let kinds = [io::ErrorKind::NotFound, io::ErrorKind::TimedOut];
        for looked in join_all(kinds.map(|kind| lookups.run("site", fails(kind)))).await {
            let error = looked.unwrap_err();
            assert_eq!((error.kind(), error.to_string()), (kinds[0], "no such host".to_owned()));
        }
        lookups.run("site", async { panic!("on purpose") }).await.unwrap_err();
        assert_eq!(lookups.run("site", async { Ok(1) }).await.unwrap(), 1);
    }

    /// A task spawned during shutdown is dropped immediately, by the spawning thread.
    #[test]
    fn lookup_during_runtime_shutdown_fails() {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).build().unwrap();
        let handle = runtime.handle().clone();
        drop(runtime);
        let (sender, receiver) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            let _entered = handle.enter();
            let lookups = HostLookups::default();
            let looked = lookups.run("site", async { Ok(1) }).now_or_never();
            let open = lookups.hosts.lock().len();
            let _ = sender.send((looked.map(|looked| looked.is_err()), open));
        });
        // The timeout is reached only if the test fails.
        assert_eq!(receiver.recv_timeout(10 * SECOND), Ok((Some(true), 0)));
    }

    #[tokio::test(start_paused = true)]
    async fn lookups_run_concurrently_up_to_the_limit() {
        let (lookups, began) = (HostLookups::default(), Instant::now());
        let (now, most) = (AtomicU32::new(0), AtomicU32::new(0));
        let counts = Arc::new((now, most));
        let lookup = |host: usize| {
            let counts = counts.clone();
            let looked = async move {
                counts.1.fetch_max(counts.0.fetch_add(1, SeqCst) + 1, SeqCst);
                sleep(SECOND).await;
                counts.0.fetch_sub(1, SeqCst);
                Ok(host)
            };
            let (lookups, name) = (&lookups, format!("h{host}"));
            async move { lookups.run(&name, looked).await }
        };
        // Simulate three seeds per host.
        let hosts =
            (0..MAX_CONCURRENT_ATTEMPTS + 1).cycle().take(3 * (MAX_CONCURRENT_ATTEMPTS + 1));
        let all = join_all(hosts.clone().map(lookup)).await;
        assert!(all.into_iter().map(Result::unwrap).eq(hosts));
        assert_eq!(counts.1.load(SeqCst) as usize, MAX_CONCURRENT_ATTEMPTS);
        assert_eq!(began.elapsed(), 2 * SECOND);
    }
}
