//! Five processes, two of which are killed, suspended or partitioned during multicast calls: `all`,
//! `first`, a majority quorum, and a quorum of four.
//!
//! The handlers wait at a gate, so the order of events is deterministic: all five handlers start,
//! then two servers fail, and then the first reply arrives. No test depends on timing.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use e2e::{Draw, Five, Mark, PATIENCE, Relay, Site, row, until};
use nebula::call::{Entry, Executed, FirstError, NoTarget, QuorumError, Replies, Reply, Votes};
use nebula::prelude::*;
use tempfile::TempDir;
use tokio::join;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The timeout of calls that are expected to time out. A node that is unresponsive for this long is
/// not yet declared dead.
const SHORT_TIMEOUT: Duration = Duration::from_secs(2);

/// The seed for shuffling the pairs. The resulting order determines which pairs the longer
/// scenarios use.
const SEED: u64 = 5;

/// Two of the five servers.
type Pair = [&'static str; 2];

/// Returns all ten pairs, in an order that depends on the seed.
fn pairs() -> Vec<Pair> {
    let mut draw = Draw(SEED);
    let firsts = Five::NAMES.iter().enumerate();
    let mut pairs: Vec<Pair> = firsts
        .flat_map(|(at, first)| Five::NAMES[at + 1..].iter().map(|second| [*first, *second]))
        .collect();
    assert_eq!(pairs.len(), 10);
    for left in (1..pairs.len()).rev() {
        pairs.swap(left, draw.below(left as u64 + 1) as usize);
    }
    pairs
}

async fn five(relay: Option<Relay>) -> (TempDir, Five) {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path(), env!("CARGO_BIN_EXE_e2e")).subcommand("node");
    let five = Five::start(site, relay).await;
    (dir, five)
}

/// One in-flight call of each kind, all waiting at their gates.
struct Calls {
    numbers: [u64; 4],
    /// The timeout of the calls that may have to wait for all nodes.
    time: Duration,
    all: JoinHandle<Result<Replies<u64>, NoTarget>>,
    first: JoinHandle<Result<Reply<u64>, FirstError<u64>>>,
    most: JoinHandle<Result<Votes<u64>, QuorumError<u64>>>,
    four: JoinHandle<Result<Votes<u64>, QuorumError<u64>>>,
}

impl Calls {
    /// Makes the calls, and waits until each has begun on each server. First waits for the cluster
    /// to converge, because on a busy machine a recovering server may have been declared dead.
    async fn begin(five: &Five, time: Duration) -> Self {
        five.converges().await;
        let numbers = [(); 4].map(|()| five.site().call());
        let [all, first, most, four] = numbers;
        let clients = [(); 4].map(|()| five.replica());
        let [for_all, for_first, for_most, for_four] = clients;
        let calls = Self {
            numbers,
            time,
            all: tokio::spawn(async move { for_all.put(all).timeout(time).all().await }),
            first: tokio::spawn(
                async move { for_first.put(first).timeout(PATIENCE).first().await },
            ),
            most: tokio::spawn(async move {
                for_most.put(most).timeout(PATIENCE).quorum(majority()).await
            }),
            four: tokio::spawn(async move {
                for_four.put(four).timeout(time).quorum(at_least(4)).await
            }),
        };
        until("each call begins on each server", async || {
            numbers.iter().all(|call| five.marks_of_all(Mark::Began, *call) == 5)
        })
        .await;
        calls
    }

    /// Releases the handlers, now that two servers are gone. The `first` and majority calls
    /// complete immediately, with the replies of the other three.
    async fn without(&mut self, five: &Five, pair: Pair) {
        self.release(five);
        let [_, first, most, _] = self.numbers;
        let answer = (&mut self.first).await.unwrap().unwrap();
        assert_eq!(answer.value, first * 2);
        assert!(!pair.contains(&&*answer.node.name), "{pair:?} cannot have replied: {answer:?}");
        expect_written(five, first, &answer.node.name);
        let votes = (&mut self.most).await.unwrap().unwrap();
        assert_eq!(voters(five, &votes, most), Five::others(&pair).into_iter().collect());
        // A process exit is detected immediately.
        let failures = votes.failures().iter();
        assert!(failures.clone().all(|entry| pair.contains(&&*entry.node.name)), "{votes:?}");
    }

    /// Checks the `all` and quorum-of-four calls after two processes have exited. The `all` call
    /// completes as soon as the remaining servers have replied. The quorum of four fails as soon as
    /// it cannot be reached.
    async fn lost(self, five: &Five, pair: Pair) {
        let [all, _, _, four] = self.numbers;
        let replies = self.all.await.unwrap().unwrap();
        let not_reached = match self.four.await.unwrap() {
            Err(QuorumError::NotReached(replies)) => replies,
            other => panic!("{pair:?}: {other:?}"),
        };
        for (call, replies) in [(all, &replies), (four, &not_reached)] {
            let asked: Vec<_> = replies.iter().map(|entry| &*entry.node.name).collect();
            assert_eq!(asked, Five::NAMES);
            for Entry { node, result, elapsed } in replies {
                let is_lost = pair.contains(&&*node.name);
                match result {
                    Ok(value) => {
                        assert_eq!((is_lost, *value), (false, call * 2), "{node}");
                        expect_written(five, call, &node.name);
                    }
                    Err(CallError::Disconnected(_)) if is_lost => {
                        assert!(*elapsed < self.time, "{node} after {elapsed:?}");
                    }
                    // The quorum was no longer waiting for this node.
                    Err(CallError::Cancelled(_)) if !is_lost && call == four => {}
                    Err(error) => panic!("{node}: {error:#}"),
                }
            }
        }
    }

    /// Releases the handlers.
    fn release(&self, five: &Five) {
        for number in self.numbers {
            five.gate().open(&Five::NAMES, number);
        }
    }

    /// Checks the `all` and quorum-of-four calls when two servers stay unresponsive until the
    /// deadline. The `all` call completes at the deadline, and the quorum of four fails.
    async fn expect_unresponsive_pair(self, five: &Five, pair: Pair) {
        let [all, _, _, four] = self.numbers;
        let replies = self.all.await.unwrap().unwrap();
        expect_missing_replies(five, &replies, all, pair, self.time);
        match self.four.await.unwrap() {
            Err(QuorumError::Deadline(replies)) => {
                expect_missing_replies(five, &replies, four, pair, self.time)
            }
            other => panic!("{pair:?}: {other:?}"),
        }
    }

    /// Checks the `all` and quorum-of-four calls when all five servers reply.
    async fn expect_all_replies(self, five: &Five) {
        let [all, _, _, four] = self.numbers;
        let replies = self.all.await.unwrap().unwrap();
        answered(five, &replies, all, &Five::NAMES);
        let votes = self.four.await.unwrap().unwrap();
        assert_eq!((voters(five, &votes, four).len(), votes.required()), (4, 4));
    }
}

/// Checks that a server with a successful reply has written the value.
fn expect_written(five: &Five, call: u64, name: &str) {
    assert_eq!(five.marks(name, Mark::Ended, call), 1, "{name} replied to call {call}");
}

/// Returns the names of the nodes in a quorum.
fn voters<'a>(five: &Five, votes: &'a Votes<u64>, call: u64) -> BTreeSet<&'a str> {
    assert_eq!(votes.successes().len(), votes.required());
    for vote in votes.successes() {
        assert_eq!(vote.value, call * 2);
        expect_written(five, call, &vote.node.name);
    }
    let voters: BTreeSet<_> = votes.successes().iter().map(|vote| &*vote.node.name).collect();
    assert_eq!(voters.len(), votes.required(), "each node must have one vote: {votes:?}");
    voters
}

/// Checks that exactly these nodes replied, in this order.
fn answered(five: &Five, replies: &Replies<u64>, call: u64, names: &[&str]) {
    let called = || {
        replies.iter().filter(|entry| !replies.missing().iter().any(|it| *it == *entry.node.name))
    };
    assert_eq!(Vec::from_iter(called().map(|entry| &*entry.node.name)), names);
    for entry in called() {
        assert_eq!(entry.result, Ok(call * 2));
        expect_written(five, call, &entry.node.name);
    }
}

/// Checks that each of the five is listed once, always in the same order, and that the pair did not
/// reply.
fn expect_missing_replies(
    five: &Five,
    replies: &Replies<u64>,
    call: u64,
    pair: Pair,
    time: Duration,
) {
    let asked: Vec<_> = replies.iter().map(|entry| &*entry.node.name).collect();
    assert_eq!(asked, Five::NAMES);
    for Entry { node, result, elapsed } in replies {
        match result {
            Ok(value) => {
                assert_eq!((pair.contains(&&*node.name), *value), (false, call * 2), "{node}");
                expect_written(five, call, &node.name);
            }
            Err(error) => {
                assert_matches!(error, CallError::Deadline(_), "{node}: {error:#}");
                assert_eq!(error.executed(), Executed::Unknown, "{node}: {error:#}");
                assert!(pair.contains(&&*node.name), "{node}: {error:#}");
                assert!(*elapsed >= time, "{node} after {elapsed:?}");
            }
        }
    }
}

/// Waits until the client sees only these servers as available. Checks that only they are called,
/// and that larger quorums are rejected before any request is sent. `most` is whether they are a
/// majority of the five.
async fn assert_only_available_servers_are_called(five: &Five, there: &[&str], most: bool) {
    let replica = five.replica().with(|options| options.timeout(PATIENCE));

    let mut refused = vec![five.site().call()];
    let start = Instant::now();
    let result =
        known(five, there, async || replica.put(refused[0]).quorum(at_least(4)).await).await;
    println!("a quorum of 4 of {} was rejected after {:?}", there.len(), start.elapsed());
    assert_rejected(result, there.len(), 4);
    let call = five.site().call();
    five.gate().open(&Five::NAMES, call);
    let start = Instant::now();
    match known(five, there, async || replica.put(call).quorum(majority()).await).await {
        Ok(votes) if most => {
            assert_eq!(voters(five, &votes, call), there.iter().copied().collect());
        }
        result => {
            assert!(!most, "{result:?}");
            println!("a majority of 5 was rejected after {:?}", start.elapsed());
            assert_rejected(result, there.len(), 3);
            refused.push(call);
        }
    }
    // This call acts as a barrier: any earlier request would have started before it.
    let call = five.site().call();
    five.gate().open(&Five::NAMES, call);
    answered(five, &replica.put(call).all().await.unwrap(), call, there);
    for call in refused {
        assert_eq!(five.marks_of_all(Mark::Began, call), 0, "a rejected call was sent anyway");
    }
}

/// Runs `quorum` once the client sees exactly the servers in `there`, and returns its result. On a
/// busy machine a server may be declared dead for a while; the call is then retried.
async fn known(
    five: &Five,
    there: &[&str],
    quorum: impl AsyncFn() -> Result<Votes<u64>, QuorumError<u64>>,
) -> Result<Votes<u64>, QuorumError<u64>> {
    for _ in 0..100 {
        five.sees(there).await;
        match quorum().await {
            Err(QuorumError::NoTarget(why)) if !why.to_string().contains(&live(there.len())) => {}
            result => return result,
        }
    }
    panic!("the membership of {there:?} keeps flapping");
}

/// The part of a rejected quorum's message that counts the live nodes.
fn live(count: usize) -> String {
    let verb = if count == 1 { "is" } else { "are" };
    format!("rejected before any call was sent: {count} {verb} live; ")
}

fn assert_rejected(result: Result<Votes<u64>, QuorumError<u64>>, count: usize, needed: usize) {
    let expected = format!("quorum of {needed} {}", live(count));
    match result {
        Err(QuorumError::NoTarget(why)) if why.to_string().starts_with(&expected) => {}
        other => panic!("{needed} of {count}: {other:?}"),
    }
}

/// Checks that the cluster has recovered: all five servers reply to a call, and earlier calls had
/// no side effects beyond those in their results.
async fn assert_recovered(five: &Five) {
    five.converges().await;
    let call = five.site().call();
    five.gate().open(&Five::NAMES, call);
    let replica = five.replica().with(|options| options.timeout(PATIENCE));
    answered(five, &replica.put(call).all().await.unwrap(), call, &Five::NAMES);
    for (name, call) in Five::NAMES.iter().flat_map(|name| (1..=call).map(move |call| (name, call)))
    {
        let [began, ended, dropped] =
            [Mark::Began, Mark::Ended, Mark::Dropped].map(|mark| five.marks(name, mark, call));
        assert!(began <= 1 && ended + dropped <= began, "{name}: {call}");
    }
}

async fn killed(pair: Pair) {
    let (_dir, mut five) = five(None).await;
    let mut calls = Calls::begin(&five, SHORT_TIMEOUT).await;
    for name in pair {
        five.kill(name).await;
    }
    calls.without(&five, pair).await;
    calls.lost(&five, pair).await;
    assert_only_available_servers_are_called(&five, &Five::others(&pair), true).await;
    for name in pair {
        five.restart(name).await;
    }
    assert_recovered(&five).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fan_out_results_are_correct_when_two_of_five_servers_are_killed() {
    let pairs = pairs();
    join!(killed(pairs[0]), killed(pairs[1]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fan_out_results_are_correct_when_any_two_of_five_servers_are_frozen() {
    let (_dir, five) = five(None).await;
    for (number, pair) in pairs().into_iter().enumerate() {
        // For two of the pairs, the calls finish before the suspended servers resume.
        let short = number < 2;
        let mut calls = Calls::begin(&five, if short { SHORT_TIMEOUT } else { PATIENCE }).await;
        let frozen = join!(five.server(pair[0]).freeze(), five.server(pair[1]).freeze());
        calls.without(&five, pair).await;
        if short {
            calls.expect_unresponsive_pair(&five, pair).await;
            join!(frozen.0.thaw(), frozen.1.thaw());
        } else {
            join!(frozen.0.thaw(), frozen.1.thaw());
            calls.expect_all_replies(&five).await;
        }
    }
    assert_recovered(&five).await;
    let nodes = five.client().nodes();
    let late = nodes.iter().map(|node| five.client().mesh().peer(&node.id()).late_replies);
    row(
        "the same, while two of five processes are suspended",
        "each vote comes from a distinct node that executed the call",
        format!(
            "0 violations; {} replies arrived after their calls had returned",
            late.sum::<u64>()
        ),
        "40 calls to all, the first, a majority and four, over all 10 pairs",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn fan_out_results_are_correct_when_any_two_of_five_servers_are_partitioned() {
    let (_dir, five) = five(Some(Relay::new())).await;
    for (number, pair) in pairs().into_iter().enumerate() {
        let mut others = Five::others(&pair);
        others.push(Five::CLIENT);
        let short = number < 2;
        let mut calls = Calls::begin(&five, if short { SHORT_TIMEOUT } else { PATIENCE }).await;
        five.relay().part(&pair, &others);
        calls.without(&five, pair).await;
        if short {
            calls.expect_unresponsive_pair(&five, pair).await;
            five.relay().heal();
        } else {
            five.relay().heal();
            calls.expect_all_replies(&five).await;
        }

        // One-way partition: the pair's outbound datagrams are dropped.
        let mut calls = Calls::begin(&five, PATIENCE).await;
        five.relay().cut(&pair, &others);
        calls.without(&five, pair).await;
        five.relay().heal();
        calls.expect_all_replies(&five).await;

        // One-way partition: the pair's inbound datagrams are dropped.
        let calls = Calls::begin(&five, PATIENCE).await;
        five.relay().cut(&others, &pair);
        calls.release(&five);
        calls.expect_all_replies(&five).await;
        five.relay().heal();
    }
    assert_recovered(&five).await;
    row(
        "the same, while two of five processes are partitioned, in one or both directions",
        "each vote comes from a distinct node that executed the call",
        "0 violations",
        "120 calls to all, the first, a majority and four, over all 10 pairs",
    );
    assert!(five.relay().stopped() > 0);
    assert_eq!(five.relay().strangers(), 0, "all datagrams must come from known nodes");
}

/// `with_three` puts the client on the majority side (three servers) rather than with the pair.
async fn long_partition(pair: Pair, with_three: bool) {
    let (_dir, five) = five(Some(Relay::new())).await;
    let three = Five::others(&pair);
    let (there, lost) = if with_three { (&three[..], &pair[..]) } else { (&pair[..], &three[..]) };
    five.relay().part(&[there, &[Five::CLIENT]].concat(), lost);
    assert_only_available_servers_are_called(&five, there, with_three).await;
    five.relay().heal();
    assert_recovered(&five).await;
    assert_eq!(five.relay().strangers(), 0, "all datagrams must come from known nodes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn majority_is_reached_only_on_the_larger_side_of_a_partition() {
    let pairs = pairs();
    join!(long_partition(pairs[2], true), long_partition(pairs[3], false));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_replica_of_a_quorum_is_written_if_stragglers_finish() {
    let (_dir, five) = five(None).await;
    for slow in Five::NAMES {
        for finish in [true, false] {
            let (replica, call) =
                (five.replica().with(|o| o.timeout(PATIENCE)), five.site().call());
            let four = Five::others(&[slow]);
            let quorum = tokio::spawn(async move {
                if finish {
                    replica.put_through(call).quorum(at_least(4)).await
                } else {
                    replica.put(call).quorum(at_least(4)).await
                }
            });
            let began = async || five.marks_of_all(Mark::Began, call) == 5;
            until("the call begins on each server", began).await;
            five.gate().open(&four, call);
            let votes = quorum.await.unwrap().unwrap();
            assert_eq!(voters(&five, &votes, call), four.into_iter().collect());

            let marks = || {
                let marks = [Mark::Ended, Mark::Dropped];
                marks.map(|mark| five.marks(slow, mark, call))
            };
            if finish {
                five.converges().await;
                assert_eq!(marks(), [0, 0], "{slow} should still be running");
                five.gate().open(&[slow], call);
                until("the slow replica is written", async || marks() == [1, 0]).await;
            } else {
                until("the slow replica is cancelled", async || marks() == [0, 1]).await;
                five.gate().open(&[slow], call);
                five.converges().await;
                assert_eq!(marks(), [0, 1], "{slow} should have been cancelled");
            }
        }
    }
}
