//! Every way a streaming call can terminate, in every phase, for every kind of stream, and for
//! every location of the service. Each side of the call must finish within its time limit, and the
//! error must correctly report whether the method ran.

mod parts;

use std::ops::Range;

use futures_util::FutureExt as _;
use tokio::sync::watch;

use self::parts::*;
use super::*;

const TIMEOUT: Duration = Duration::from_secs(2);
const IDLE: Duration = Duration::from_secs(3);
/// The timeout for calls that are expected to terminate for another reason.
const LONG_TIMEOUT: Duration = Duration::from_secs(100);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Download,
    Upload,
    Bidirectional,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Phase {
    /// The call waits for a concurrency slot.
    Queued,
    /// The handler has neither read nor sent anything.
    Begun,
    /// The handler has read its first item, but has not returned its stream yet.
    Opening,
    Flowing,
    /// All items have been transferred.
    Finishing,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Cause {
    Completes,
    /// The call stalls.
    Stall,
    CallerDrops,
    HandlerReturns,
    HandlerPanics,
    SourceFails,
    SourcePanics,
    ReaderDrops,
    ServerStops,
    ServerKilled,
    CallerStops,
    CallerKilled,
    Partition,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Location {
    Remote,
    Local,
    WithoutNode,
}

impl Cause {
    /// The time limit for each side of the call to finish.
    fn limit(self) -> Duration {
        match self {
            // The idle timer is not reset on each item, so it may take two periods to fire.
            Self::Stall => 2 * IDLE,
            // The grace period, plus the time to leave the cluster.
            Self::ServerStops | Self::CallerStops => 13 * SECOND,
            // The time until an unresponsive node is declared dead.
            Self::ServerKilled | Self::CallerKilled | Self::Partition => 20 * SECOND,
            _ => SECOND,
        }
    }

    /// Returns whether this cause applies to a call of this kind in this phase.
    fn fits(self, kind: Kind, phase: Phase) -> bool {
        let (has_input, has_begun) = (kind != Kind::Download, phase != Phase::Queued);
        match self {
            _ if (kind, phase) == (Kind::Upload, Phase::Opening) => false,
            Self::HandlerReturns | Self::HandlerPanics => has_begun,
            Self::SourceFails | Self::SourcePanics | Self::ReaderDrops => {
                has_input && has_begun && phase != Phase::Finishing
            }
            _ => true,
        }
    }
}

type Ended = Result<u64, CallError<String>>;

/// Drives calls of every kind to every phase, terminates them, and returns the violations.
async fn violations(place: Location, end: Cause) -> Vec<String> {
    let (due, go) = watch::channel(false);
    let mut cases = Vec::new();
    for kind in [Kind::Download, Kind::Upload, Kind::Bidirectional] {
        for phase in [Phase::Queued, Phase::Begun, Phase::Opening, Phase::Flowing, Phase::Finishing]
        {
            for is_spawned in [false, true] {
                if end.fits(kind, phase) && !(is_spawned && phase == Phase::Queued) {
                    let (go, parts, is_read_whole) = (go.clone(), <_>::default(), <_>::default());
                    cases.push(Arc::new(Case {
                        kind,
                        phase,
                        end,
                        is_spawned,
                        go,
                        parts,
                        is_read_whole,
                    }));
                }
            }
        }
    }
    let served = Cases(Arc::new(cases.clone()));
    let mut cluster = Cluster::new(40);
    let server = cluster.node("server").serve_as::<PlainClient>(served.clone());
    let server = server.serve_as::<SpawnedClient>(served.clone());
    let server = server.serve_as::<FullClient>(served.clone()).start().await;
    let caller = cluster.node("caller").start().await;
    cluster.settle().await;
    let node = if place == Location::Remote { &caller } else { &server };
    let (plain, spawned, full) = match place {
        Location::WithoutNode => (
            PlainClient::local(served.clone()),
            SpawnedClient::local(served.clone()),
            FullClient::local(served),
        ),
        _ => (PlainClient::new(node), SpawnedClient::new(node), FullClient::new(node)),
    };

    let occupier = full.clone();
    tokio::spawn(async move { occupier.occupy().timeout(2 * LONG_TIMEOUT).await });
    sleep(SECOND / 10).await;
    let began = Instant::now();
    let calls = Vec::from_iter(cases.iter().cloned().enumerate().map(|(index, case)| {
        let (plain, spawned, full) = (plain.clone(), spawned.clone(), full.clone());
        tokio::spawn(async move {
            let call = match (case.phase, case.is_spawned) {
                (Phase::Queued, _) => call_full(full, index, &case).boxed(),
                (_, true) => call_spawned(spawned, index, &case).boxed(),
                (_, false) => call_plain(plain, index, &case).boxed(),
            };
            (call.await, Instant::now())
        })
    }));
    sleep(SECOND / 2).await;
    assert!(!calls.iter().any(|call| call.is_finished()), "{place:?}, {end:?}");

    let last = Instant::now() + end.limit();
    due.send(true).unwrap();
    match end {
        Cause::CallerDrops => calls.iter().for_each(|call| call.abort()),
        // Handlers that never return make the shutdown fail.
        Cause::ServerStops => drop(cluster.shutdown(&server).await),
        Cause::CallerStops => drop(cluster.shutdown(&caller).await),
        Cause::ServerKilled => cluster.kill(&server),
        Cause::CallerKilled => cluster.kill(&caller),
        Cause::Partition => cluster.partition(&[&server], &[&caller]),
        _ => {}
    }
    tokio::time::sleep_until(last).await;
    let mut violations = Vec::new();
    for (case, call) in cases.iter().zip(calls) {
        let ended = match call.now_or_never() {
            None => Err("the caller is still waiting".to_owned()),
            Some(Err(error)) if error.is_cancelled() => check(case, None, last),
            Some(ended) => match ended.unwrap() {
                (_, at) if end == Cause::Stall && !stall_timeout(case).contains(&(at - began)) => {
                    Err(format!("the wrong timeout expired, after {:?}", at - began))
                }
                (ended, at) if at <= last => check(case, Some(ended), last),
                _ => Err("the caller waited too long".to_owned()),
            },
        };
        let Case { kind, phase, is_spawned, .. } = **case;
        let row = format!("{place:?}, {end:?}, {kind:?}, {phase:?}, spawned: {is_spawned}");
        violations.extend(ended.err().map(|fault| format!("{row}: {fault}")));
    }
    violations
}

/// Returns the time after which a stalled call times out.
fn stall_timeout(case: &Case) -> Range<Duration> {
    let limit = match (case.kind, case.phase) {
        (_, Phase::Queued | Phase::Begun) | (Kind::Download, Phase::Opening) => TIMEOUT,
        (Kind::Upload, Phase::Finishing) => TIMEOUT,
        _ => return IDLE..2 * IDLE + SECOND / 2,
    };
    limit * 9 / 10..limit * 11 / 10
}

/// Compares the caller's result with what actually happened.
fn check(case: &Case, ended: Option<Ended>, last: Instant) -> Result<(), String> {
    let parts = case.parts.lock().unwrap();
    if let Some((part, _)) = parts.iter().find(|(_, at)| at.is_none_or(|at| at > last)) {
        return Err(format!("the {part} did not finish in time; the caller got {ended:?}"));
    }
    let is_sent_whole = case.end == Cause::Completes || case.phase == Phase::Finishing;
    if case.is_read_whole.lock().unwrap().is_some_and(|is_whole| is_whole != is_sent_whole) {
        return Err("the reader misreported how its stream ended".to_owned());
    }
    let (Some(ended), has_run) = (ended, parts.contains_key("handler")) else { return Ok(()) };
    let is_open =
        case.kind != Kind::Upload && matches!(case.phase, Phase::Flowing | Phase::Finishing);
    let says = |text| ended.as_ref().is_err_and(|error| error.to_string().contains(text));
    let is_expected = match (case.end, &ended) {
        (Cause::Completes, ended) => *ended == Ok(ITEMS),
        (Cause::HandlerReturns | Cause::ReaderDrops, Ok(_)) => is_open,
        (Cause::HandlerReturns | Cause::ReaderDrops, Err(CallError::App(_))) => !is_open,
        (Cause::HandlerPanics, Err(CallError::Panicked { .. })) => says("the handler is broken"),
        (Cause::SourceFails | Cause::SourcePanics, Err(CallError::Protocol(_))) => {
            says("the source is broken")
        }
        (Cause::Stall, Err(CallError::Deadline(_))) => has_run || says("while queued"),
        (Cause::ServerStops, ended) if !has_run => matches!(ended, Err(CallError::NoProvider(_))),
        (
            Cause::ServerStops
            | Cause::ServerKilled
            | Cause::CallerStops
            | Cause::CallerKilled
            | Cause::Partition,
            Err(CallError::Disconnected(_)),
        ) => true,
        _ => false,
    };
    let is_true = match ended.as_ref().map_or_else(CallError::executed, |_| Executed::Yes) {
        Executed::Yes => has_run,
        Executed::No => !has_run,
        // `Unknown` is valid only if no reply could have arrived and the caller received no item.
        Executed::Unknown => {
            let is_unanswered =
                case.end.limit() > 10 * SECOND || (case.end == Cause::Stall && has_run);
            is_unanswered && !is_open
        }
    };
    if is_expected && is_true {
        Ok(())
    } else {
        Err(format!("the method has run: {has_run}; the caller got {ended:?}"))
    }
}

async fn assert_table(places: &[Location], ends: &[Cause]) {
    let mut all = Vec::new();
    for (place, end) in places.iter().flat_map(|place| ends.iter().map(move |end| (place, end))) {
        all.extend(violations(*place, *end).await);
    }
    assert!(all.is_empty(), "{}", all.join("\n"));
}

#[tokio::test(start_paused = true)]
async fn each_part_of_a_call_ends_when_one_of_them_does() {
    use Cause::*;
    let ends = [
        Completes,
        Stall,
        CallerDrops,
        HandlerReturns,
        HandlerPanics,
        SourceFails,
        SourcePanics,
        ReaderDrops,
    ];
    assert_table(&[Location::Remote, Location::Local, Location::WithoutNode], &ends).await;
}

#[tokio::test(start_paused = true)]
async fn each_part_of_a_call_ends_when_its_server_stops() {
    assert_table(&[Location::Remote, Location::Local], &[Cause::ServerStops]).await;
}

#[tokio::test(start_paused = true)]
async fn each_part_of_a_call_ends_when_the_other_node_is_lost() {
    let ends = [Cause::ServerKilled, Cause::CallerStops, Cause::CallerKilled, Cause::Partition];
    assert_table(&[Location::Remote], &ends).await;
}
