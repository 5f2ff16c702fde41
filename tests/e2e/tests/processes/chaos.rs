//! Real processes that are killed and restarted repeatedly under a steady load, and a process under
//! 2x overload.
//!
//! The callers' outcomes are compared with the servers' logs. Each test prints its measurements as
//! a table row. The measurements are not asserted here, because they depend on the machine.

use std::assert_matches;
use std::time::Duration;

use e2e::{
    Figures, Load, Outcome, Process, Relay, Site, Traffic, Work, executions, home, row, until,
};
use macula::Transport;
use nebula::call::Executed;
use nebula::prelude::*;
use tempfile::TempDir;
use test_support::by_profile;
use tokio::time::{Instant, sleep, sleep_until};

const SECOND: Duration = Duration::from_secs(1);
const MS: Duration = Duration::from_millis(1);
/// The time from one kill to the next.
const KILL_INTERVAL: Duration = Duration::from_secs(2);

fn site() -> (TempDir, Site) {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path(), env!("CARGO_BIN_EXE_e2e")).subcommand("node");
    (dir, site)
}

/// Makes calls at this tier's rate while one of three servers is killed every two seconds and
/// immediately restarted at its old address. All servers have stopped on return. Returns the
/// outcomes and the number of kills.
async fn under_kills(
    site: &Site,
    transport: Transport,
    work: fn(Duration) -> Work,
    timeout: Duration,
) -> (Vec<Outcome>, u32) {
    // On a busy machine, a debug build cannot sustain the nightly rate.
    let (seconds, rate) = (by_profile(6, 6, 60), by_profile(200, 200, 1000));
    // Five calls are in flight at any rate, so that kills interrupt some.
    let work = work(5 * SECOND / rate as u32);
    let names = ["s1", "s2", "s3"];
    let mut servers = Vec::from(site.serve_all(names).await);
    let node = site.node("client").unix_links(transport == Transport::Unix);
    let node = node.tcp_links(transport == Transport::Tcp).start().await.unwrap();
    site.sees(&node, &names).await;
    // Closed-loop traffic opens the link. On a busy machine, the open-loop load can delay the
    // client's tasks by more than the timeout of a link's handshake.
    let warm_up = Traffic::start(site, &node, 24, work, timeout);
    let is_used =
        |peer: &nebula::nodes::NodeInfo| node.mesh().transport(&peer.id()) == Some(transport);
    until(&format!("calls use {transport}"), async || node.nodes().iter().any(|it| is_used(&it)))
        .await;
    let warm_up = warm_up.stop().await.concat();
    let load = Load::start(site, &node, rate, work, timeout);
    let mut kills = 0;
    let start = Instant::now();
    while KILL_INTERVAL * (kills + 1) <= Duration::from_secs(seconds) {
        kills += 1;
        sleep_until(start + KILL_INTERVAL * kills).await;
        let victim = servers.remove(0);
        let (name, addr) = (victim.name().to_owned(), victim.addr());
        victim.kill().await;
        servers.push(site.serve_at(&name, addr).await);
    }
    // Wait until the last killed server is rediscovered and receives calls again.
    site.reaches(&node, &servers[2]).await;
    let outcomes = load.stop().await;
    for server in servers {
        server.kill().await;
    }
    let made = outcomes.len() as u64;
    assert!(made >= seconds * rate / 2, "the load is too low: {made} calls in {seconds} s");
    ([warm_up, outcomes].concat(), kills)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idempotent_calls_succeed_while_servers_are_killed_and_restarted() {
    idempotent_calls_succeed(Transport::Unix).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_calls_report_execution_correctly_when_servers_are_killed() {
    failed_calls_report_execution(Transport::Unix).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn failed_calls_report_execution_correctly_when_servers_are_killed_on_tcp_links() {
    failed_calls_report_execution(Transport::Tcp).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "nightly: takes three minutes"]
async fn nightly_calls_survive_kills_on_the_other_transports() {
    idempotent_calls_succeed(Transport::Tcp).await;
    idempotent_calls_succeed(Transport::Quic).await;
    failed_calls_report_execution(Transport::Quic).await;
}

async fn idempotent_calls_succeed(transport: Transport) {
    let (_dir, site) = site();
    let (outcomes, kills) = under_kills(&site, transport, Work::FindSlowly, 15 * SECOND).await;
    site.judge(&outcomes);
    let ran = executions(&site.books());
    let twice = outcomes.iter().filter(|outcome| ran.get(&outcome.call) > Some(&1)).count();
    let figures = Figures::of(outcomes.iter().map(|outcome| outcome.elapsed));
    let failed: Vec<_> = outcomes.iter().filter(|outcome| outcome.result.is_err()).collect();
    row(
        "idempotent calls survive kills",
        "0 lost, 0 wrong; latency is measured without a bound",
        format!("{} failed, 0 wrong ({twice} ran twice); {figures}", failed.len()),
        format!("{} calls, {kills} kills -9, {transport}", outcomes.len()),
    );
    assert!(failed.is_empty(), "{failed:#?}");
}

async fn failed_calls_report_execution(transport: Transport) {
    let (_dir, site) = site();
    let timeout = 3 * SECOND;
    let (outcomes, kills) = under_kills(&site, transport, Work::AddSlowly, timeout).await;
    site.judge(&outcomes);
    let ran = executions(&site.books());
    assert!(ran.values().all(|times| *times == 1), "a call ran twice: {ran:?}");
    let figures = Figures::of(outcomes.iter().map(|outcome| outcome.elapsed));
    let failed = || outcomes.iter().filter(|outcome| outcome.result.is_err());
    for outcome in failed() {
        let error = outcome.result.as_ref().unwrap_err();
        let expected = match error {
            // Two other servers were available, so a call that is known not to have run fails only
            // if no time was left to fail over.
            CallError::Disconnected(_) => {
                error.executed() == Executed::Unknown || outcome.elapsed >= timeout
            }
            // On a busy machine, some calls wait until their deadline.
            CallError::Deadline(_) => true,
            _ => false,
        };
        assert!(expected, "{outcome:?}");
    }
    let unknown = failed().count();
    let ran = failed().filter(|outcome| ran.contains_key(&outcome.call)).count();
    row(
        "non-idempotent calls, with kills",
        "0 ran twice, 0 misreported",
        format!(
            "0 ran twice, 0 misreported; {unknown} may have run, of which {ran} did; {figures}"
        ),
        format!("{} calls, {kills} kills -9, {transport}", outcomes.len()),
    );
}

/// The datagram loss rate, in thousandths.
const LOSS_PERMILLE: u64 = 50;
const SEED: u64 = 17;

/// All datagrams between three servers and a client pass through a lossy relay, and one of the
/// servers is killed every two seconds. One call in five goes to a method that is loaded to 150% of
/// its capacity, so that some calls are rejected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_calls_report_execution_correctly_under_kills_loss_and_overload() {
    let (_dir, site) = site();
    let (calls, rate) = (by_profile(2000, 2000, 100_000), by_profile(500, 500, 1000));
    let names = ["s1", "s2", "s3"];
    let mut relay = Relay::new();
    let mut servers: Vec<(Process, _)> = Vec::new();
    for name in names {
        let home = home();
        let at = (home, relay.door(name, home).await.unwrap());
        servers.push((site.serve_among(&[], name, at.0, Some(at.1)).await, at));
    }
    let home = home();
    let door = relay.door("client", home).await.unwrap();
    let node = site.node("client").listen(home).advertise(door).start().await.unwrap();
    site.sees(&node, &names).await;

    relay.lose(LOSS_PERMILLE, SEED);
    let narrow = (rate / 5).max(1);
    // 24 is three servers with eight slots each.
    let wait = Duration::from_secs(24 * 3 / 2) / narrow as u32;
    let loads = [
        Load::start(&site, &node, rate - narrow, Work::AddSlowly(5 * MS), 3 * SECOND),
        Load::start(&site, &node, narrow, Work::AddNarrowly(wait), 3 * SECOND),
    ];
    let (start, mut kills) = (Instant::now(), 0);
    let time = Duration::from_millis(calls * 1000 / rate) + 100 * MS;
    while KILL_INTERVAL * (kills + 1) <= time {
        kills += 1;
        sleep_until(start + KILL_INTERVAL * kills).await;
        let (victim, at) = servers.remove(0);
        let name = victim.name().to_owned();
        victim.kill().await;
        servers.push((site.serve_among(&[], &name, at.0, Some(at.1)).await, at));
    }
    sleep_until(start + time).await;
    let mut outcomes = Vec::new();
    for load in loads {
        outcomes.extend(load.stop().await);
    }
    for (server, _) in servers {
        server.kill().await;
    }
    site.judge(&outcomes);
    let ran = executions(&site.books());
    assert!(ran.values().all(|times| *times == 1), "a call ran twice: {ran:?}");
    let told = |executed| {
        let errors = outcomes.iter().filter(|outcome| outcome.result.is_err());
        errors.filter(move |o| o.result.as_ref().is_err_and(|error| error.executed() == executed))
    };
    let done = outcomes.iter().filter(|outcome| outcome.result.is_ok()).count();
    let (refused, unknown) = (told(Executed::No).count(), told(Executed::Unknown).count());
    let of_these = told(Executed::Unknown).filter(|o| ran.contains_key(&o.call)).count();
    let sent = relay.passed() + relay.lost();
    row(
        "the same, with kills and loss",
        "0 ran twice, 0 misreported",
        format!(
            "0 ran twice, 0 misreported; {done} succeeded, {refused} did not run, {unknown} may \
             have run, of which {of_these} did; {}",
            Figures::of(outcomes.iter().map(|outcome| outcome.elapsed)),
        ),
        format!(
            "{} calls, {kills} kills -9, {} of {sent} datagrams lost (seed {SEED})",
            outcomes.len(),
            relay.lost(),
        ),
    );
    // Each of the three outcomes occurred, so each was checked.
    assert!(done > 0 && refused > 0 && unknown > 0, "{done} {refused} {unknown}");
    assert!(outcomes.len() as u64 >= calls && relay.strangers() == 0);
}

/// With eight slots and 20 ms per call, the capacity is 400 calls per second. The offered load is
/// twice that.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_under_double_load_rejects_calls_as_overloaded_without_running_them() {
    const WORK: Work = Work::AddNarrowly(Duration::from_millis(20));
    let (_dir, site) = site();
    let time = Duration::from_secs(by_profile(2, 2, 15));
    let server = site.serve("s1").await;
    let node = site.node("client").start().await.unwrap();
    site.sees(&node, &["s1"]).await;

    // There are as many callers as slots plus queue capacity, so that no call is rejected.
    let start = Instant::now();
    let most = Traffic::start(&site, &node, 24, WORK, 10 * SECOND);
    sleep(time).await;
    let peak = most.stop().await.concat();
    let rate = |outcomes: &[Outcome], start: Instant| {
        outcomes.iter().filter(|outcome| outcome.result.is_ok()).count() as f64
            / start.elapsed().as_secs_f64()
    };
    let peak_rate = rate(&peak, start);
    assert!(peak.iter().all(|outcome| outcome.result.is_ok()), "{peak:#?}");

    let start = Instant::now();
    let load = Load::start(&site, &node, 800, WORK, 10 * SECOND);
    sleep(time).await;
    let outcomes = load.stop().await;
    let goodput = rate(&outcomes, start);
    server.kill().await;
    let elapsed = |ok: bool| {
        let those = outcomes.iter().filter(|outcome| outcome.result.is_ok() == ok);
        Figures::of(those.map(|outcome| outcome.elapsed))
    };
    row(
        "overload at twice the capacity, in a real process",
        "rejected calls do not run; goodput and latency are measured without a bound",
        format!(
            "{:.0} % of {peak_rate:.0}/s; succeeded: {}; rejected: {}",
            goodput / peak_rate * 100.0,
            elapsed(true),
            elapsed(false),
        ),
        format!("{} calls at 800/s", outcomes.len()),
    );
    let mut refused = 0;
    for error in outcomes.iter().filter_map(|outcome| outcome.result.as_ref().err()) {
        assert_matches!(error, CallError::Overloaded { .. }, "{error:#}");
        assert_eq!(error.executed(), Executed::No, "{error:#}");
        refused += 1;
    }
    assert!(refused > 0, "none of {} calls was rejected", outcomes.len());
    site.judge(&[peak, outcomes].concat());
}
