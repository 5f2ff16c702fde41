//! The same seed gives the same run, and another seed gives another.

#![cfg(all(
    target_os = "linux",
    target_env = "gnu",
    any(target_arch = "x86_64", target_arch = "aarch64")
))]

use std::assert_matches;
use std::collections::HashSet;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use nebula::prelude::*;
use nebula::testing::{self, Cluster, ms};
use nebula_voter::Voter;
use test_support::isolate;
use tokio::time::sleep;

/// One value from each source of entropy: std, `rand`, `ring` and tokio.
fn entropy() -> [Vec<u8>; 4] {
    let mut key = vec![0; 16];
    #[allow(deprecated, reason = "`ring` lacks post-quantum key exchange")]
    rustls::crypto::ring::default_provider().secure_random.fill(&mut key).unwrap();
    let branches = testing::run(1, async |_| {
        let mut branches = Vec::new();
        for _ in 0..64 {
            branches.push(tokio::select! { () = async {} => 0, () = async {} => 1 });
        }
        branches
    });
    let order = Vec::from_iter(HashSet::<u8>::from_iter(0..64));
    [order, rand::random::<[u8; 16]>().into(), key, branches]
}

#[test]
fn each_source_of_entropy_depends_only_on_the_seed() {
    isolate!();
    let [first, other, again] = [1, 2, 1].map(|seed| replay::run(seed, entropy));
    assert_eq!(first, again);
    for (first, other) in first.iter().zip(other) {
        assert_ne!(*first, other);
    }
}

#[test]
fn other_threads_have_real_entropy() {
    isolate!();
    let run = || replay::run(1, || thread::spawn(entropy).join().unwrap());
    for (first, again) in run().iter().zip(run()) {
        assert_ne!(*first, again);
    }
}

#[test]
fn uptime_is_stopped_only_in_a_run() {
    isolate!();
    let is_stopped = || {
        let read = || std::fs::read_to_string("/proc/uptime").unwrap();
        let before = read();
        thread::sleep(ms(30));
        read() == before
    };
    assert!(replay::run(1, is_stopped) && !is_stopped());
}

#[test]
fn clocks_are_stopped_only_in_a_run() {
    isolate!();
    let measure = || {
        let (instant, time) = (Instant::now(), SystemTime::now());
        thread::sleep(ms(1));
        (time, instant.elapsed().is_zero(), SystemTime::now() == time)
    };
    let year_2030 = SystemTime::UNIX_EPOCH + Duration::from_secs(1_893_456_000);
    assert_eq!(replay::run(1, measure), (year_2030, true, true));
    assert_matches!(measure(), (_, false, false));
}

#[test]
fn blocking_task_finishes_before_its_caller_continues() {
    isolate!();
    let finished = replay::run(1, || {
        testing::run(1, async |_| {
            let compute = || (0..100_000_u64).map(std::hint::black_box).sum::<u64>();
            (0..20).filter(|_| tokio::task::spawn_blocking(compute).is_finished()).count()
        })
    });
    assert_eq!(finished, 20);
}

#[test]
fn panic_in_a_run_fails_the_test() {
    isolate!();
    assert!(std::panic::catch_unwind(|| replay::run::<()>(1, || panic!("deliberate"))).is_err());
}

#[service(global)]
trait Named {
    #[api(idempotent)]
    async fn name(&self) -> String;
}

struct Server(&'static str);

impl Named for Server {
    async fn name(&self) -> String {
        self.0.to_owned()
    }
}

/// Calls and locks under packet loss and a crash, with voters that write to disk. Returns the
/// result, the time and the traffic so far of each step.
async fn history(mut cluster: Cluster) -> Vec<String> {
    const NAMES: [&str; 3] = ["db-1", "db-2", "db-3"];
    cluster.constant_samples();
    cluster.everywhere().delay(ms(1)).jitter(ms(2)).loss(0.02);
    let began = tokio::time::Instant::now();
    let dir = tempfile::tempdir().unwrap();
    let mut servers = Vec::new();
    for name in NAMES {
        let node = cluster.node(name).serve(Server(name)).start().await;
        let voter = Voter::new(dir.path().join(name)).among(NAMES).start_on(&node).await.unwrap();
        servers.push((node, voter));
    }
    let web = cluster.node("web").start().await;
    let mut history = Vec::new();
    for step in 0..10 {
        if step == 5 {
            cluster.kill(&servers[0].0);
        }
        let name = NamedClient::new(&web).name().await.unwrap();
        let token = web.lock("lock").timeout(ms(60_000)).await.unwrap().token();
        let traffic = cluster.network().sent();
        history.push(format!("{name} {token:?} {:?} {traffic:?}", began.elapsed()));
        sleep(ms(300)).await;
    }
    history
}

#[test]
fn cluster_sends_the_same_packets_at_the_same_times() {
    isolate!();
    let [first, other, again] =
        [1, 2, 1].map(|seed| replay::run(seed, || testing::run(7, history)));
    println!("{first:#?}");
    assert_eq!(first, again);
    assert_ne!(first, other);
}
