//! A rolling restart of five processes, as a supervisor performs it, while other nodes call them,
//! hold locks, publish events and write to shared state.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use e2e::event_log::{EventLog, Order, Tick, check_event_logs};
use e2e::lock_log::{LOCKS, LockHistory, VOTERS};
use e2e::lock_rules::check_grants;
use e2e::rolling::{BillingClient, JOBS, JobLog, NOTES, NotesClient, VISITS};
use e2e::{Draw, Figures, PATIENCE, Registers, Site, Stalls, Traffic, Work, row, until};
use nebula::Node;
use test_support::by_profile;
use tokio::time::{Instant, sleep, timeout};

const PAUSE: Duration = Duration::from_millis(5);

/// Calls the singleton in a loop. Returns the duration of each call.
async fn call_singleton(node: Node, stop: Arc<AtomicBool>) -> Vec<Duration> {
    let billing = BillingClient::new(&node).with(|options| options.timeout(PATIENCE));
    let (mut last, mut times) = (None, Vec::new());
    while !stop.load(Ordering::Relaxed) {
        let began = Instant::now();
        let token = billing.token().await.expect("an idempotent call failed");
        times.push(began.elapsed());
        assert!(token.is_some() && token >= last, "{token:?} after {last:?}");
        last = token;
        sleep(PAUSE).await;
    }
    times
}

/// Writes sequential numbers to shared state through the `Notes` service. Returns how many were
/// written.
async fn write_notes(node: Node, stop: Arc<AtomicBool>) -> u64 {
    let notes = NotesClient::new(&node).with(|options| options.timeout(PATIENCE));
    let mut number = 0;
    while !stop.load(Ordering::Relaxed) {
        notes.write(number).await.expect("an idempotent call failed");
        number += 1;
        sleep(PAUSE).await;
    }
    number
}

/// Publishes broadcast events and queue group events. Returns the number published of each kind.
async fn publish(node: Node, log: EventLog, started: u64, stop: Arc<AtomicBool>) -> u64 {
    let mut number = 0;
    while !stop.load(Ordering::Relaxed) {
        log.publish_order(&node, Order { started, number }, PATIENCE).await;
        log.publish_tick(&node, Tick { started, number }, PATIENCE).await;
        number += 1;
        sleep(PAUSE).await;
    }
    number
}

/// A short-lived program that increments a counter.
async fn visit(site: &Site, number: i64) {
    let node = site.node(&format!("visitor-{number}")).start().await.unwrap();
    node.shared(VISITS).add(1).unwrap();
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn nothing_fails_or_is_lost_when_five_processes_are_restarted_one_after_the_other() {
    let rounds = by_profile(1, 1, 20);
    let mut dir = tempfile::tempdir().unwrap();
    // Keep the logs on failure.
    dir.disable_cleanup(true);
    println!("logs in {}", dir.path().display());
    let stalls = Stalls::watch(dir.path());
    let site = Site::new(dir.path(), env!("CARGO_BIN_EXE_e2e")).subcommand("rolling");
    let [a, b, c] = VOTERS;
    let mut servers = Vec::from(site.serve_all([a, b, c, "other-1", "other-2"]).await);
    let registers = Registers::serve(dir.path()).unwrap();
    // These clients acquire and release locks continuously.
    let lockers = Site::new(dir.path(), env!("CARGO_BIN_EXE_e2e")).subcommand("locks");
    let lockers = lockers.serve_all(["client-1", "client-2"]).await;

    let node = site.node("client").start().await.unwrap();
    let names: Vec<_> = servers.iter().map(|server| server.name().to_owned()).collect();
    site.sees(&node, &names.iter().map(String::as_str).collect::<Vec<_>>()).await;
    let lock = node.lock("held").timeout(PATIENCE).await.unwrap();
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
    let log = EventLog::begin(dir.path(), "client", now.as_nanos() as u64).unwrap();
    let stop = Arc::<AtomicBool>::default();
    let traffic = Traffic::start(&site, &node, 4, Work::FindSlowly(PAUSE), PATIENCE);
    let billing = tokio::spawn(call_singleton(node.clone(), stop.clone()));
    let notes = tokio::spawn(write_notes(node.clone(), stop.clone()));
    let started = now.as_nanos() as u64;
    let orders = tokio::spawn(publish(node.clone(), log, started, stop.clone()));

    let (began, mut draw, mut restarts) = (Instant::now(), Draw(now.as_secs()), 0);
    for _ in 0..rounds {
        let mut waiting = std::mem::take(&mut servers);
        while !waiting.is_empty() {
            let server = waiting.swap_remove(draw.below(waiting.len() as u64) as usize);
            let (name, addr) = (server.name().to_owned(), server.addr());
            let restart = async {
                assert!(server.terminate().await.success(), "{name}");
                site.serve_at(&name, addr).await
            };
            restarts += 1;
            let (server, ()) = tokio::join!(restart, visit(&site, restarts));
            println!("{:?}: {name} restarted, lock held: {}", began.elapsed(), lock.is_held());
            servers.push(server);
        }
    }
    let elapsed = began.elapsed();
    traffic.more(100).await;
    for name in LOCKS {
        timeout(PATIENCE, registers.next_token(name)).await.expect("each lock is granted again");
    }
    let [(yearly, _), (often, period)] = JOBS;
    let runs = JobLog::read(dir.path(), often).len();
    until("the job runs again", async || JobLog::read(dir.path(), often).len() > runs).await;

    stop.store(true, Ordering::Relaxed);
    let calls: Vec<_> = traffic.stop().await.into_iter().flatten().collect();
    let (billed, noted, ordered) = tokio::try_join!(billing, notes, orders).unwrap();
    let is_lost = !lock.is_held();
    let last = node.lock("last").timeout(PATIENCE).await.unwrap();
    assert!(last.token() > lock.token());

    let late = site.node("late").start().await.unwrap();
    let (notes, visits) = (late.shared(NOTES), late.shared(VISITS));
    notes.synced().await.unwrap();
    let missing = || (0..noted).filter(|number| !notes.contains(*number)).count();
    until("all shared values are replicated", async || missing() == 0 && visits.get() == restarts)
        .await;
    for server in servers.into_iter().chain(lockers) {
        assert!(server.leave().await.success());
    }

    site.judge(&calls);
    let failed: Vec<_> = calls.iter().filter(|call| call.result.is_err()).collect();
    assert!(failed.is_empty(), "{failed:#?}");
    let events = check_event_logs(dir.path());
    let history = LockHistory::read(dir.path());
    if let Err(fault) = check_grants(&history.grants) {
        panic!("{fault}");
    }
    let lost_locks = history.lost + usize::from(is_lost);
    let yearly_runs = JobLog::read(dir.path(), yearly).len();
    let runs = JobLog::read(dir.path(), often);
    // A run may log its time late, but not after the next run starts.
    let period = period.as_micros() as u64;
    let too_early = runs.array_windows().filter(|[a, _, c]| c - a < period).count();
    row(
        "a rolling restart of five nodes with voters, a singleton, jobs, events and shared state",
        "0 failed idempotent calls and 0 lost values; unless the machine had a long stall, 0 lost \
         locks and events, and one run of a yearly job",
        format!(
            "0 failed calls, {lost_locks} lost locks, {} lost events, 0 lost values, {yearly_runs} \
             runs of a yearly job, {too_early} early runs of another job; calls: {}; singleton \
             calls: {}",
            events.missed + events.unknown,
            Figures::of(calls.iter().map(|call| call.elapsed)),
            Figures::of(billed),
        ),
        format!(
            "{restarts} restarts in {} s, in which the machine stalled for at most {:?}; {} lock \
             grants, {ordered} orders, {noted} values, {} runs",
            elapsed.as_secs(),
            stalls.longest(),
            history.grants.len(),
            runs.len() + 1,
        ),
    );
    let faults = [lost_locks as u64, events.missed, events.unknown, too_early as u64];
    let is_right = faults == [0; 4] && events.worked == ordered && yearly_runs == 1;
    assert!(is_right || stalls.were_long(), "{faults:?}, {events:?}, {yearly_runs}");
    dir.disable_cleanup(false);
}
