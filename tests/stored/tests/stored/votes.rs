//! `votes`, the write-ahead log of a Raft voter.

use std::time::Instant;

use nebula::Service;
use nebula::keyed::Key;
use nebula::lock::Leader;
use nebula::prelude::*;
use nebula::testing::{TestRealm, run};
use nebula_voter::{RunningVoter, Voter, VoterState, Voters};
use stored::shop::rare_job;
use stored::{Log, PATIENCE, SECOND, Samples, until};

/// Starts the voter `db-1`, which must be the only member of its Raft group.
async fn start_sole_voter(realm: &TestRealm, files: &Samples, dir: &str) -> (Node, RunningVoter) {
    let node = realm.node("db-1").start().await.unwrap();
    let voter = Voter::new(files.path(dir)).start_on(&node).await.unwrap();
    voter.ready(PATIENCE).await.unwrap();
    assert_eq!(voter.voters(), ["db-1"]);
    (node, voter)
}

/// Returns the stored holder of the lock `invoices`, after checking that the lock passes on with a
/// greater fencing token, because that holder is gone.
pub async fn take_over_lock(node: &Node) -> Leader {
    let holder = node.cluster().leader("invoices").await.unwrap().expect("the lock is forgotten");
    let next = node.lock("invoices").timeout(PATIENCE).await.unwrap();
    assert!(next.token() > holder.token);
    next.release().await;
    holder
}

/// Checks that these periodic jobs have had their run, so that only a new one runs now.
pub async fn assert_jobs_have_run(node: &Node, names: &[&'static str]) {
    let log = Log::default();
    for &name in names {
        rare_job(node, name, &log);
        let is_local = |leader: Leader| leader.node == node.name();
        until(name, async || node.cluster().leader(name).await.unwrap().is_some_and(is_local))
            .await;
    }

    rare_job(node, "new", &log);
    log.wait_for("new").await;
    assert_eq!(log.lines(), ["new"]);
}

#[tokio::test]
async fn log_that_begins_with_a_snapshot_keeps_its_lock() {
    let files = Samples::copy("0.1.0-beta");
    let (node, _voter) = start_sole_voter(&TestRealm::new(), &files, "").await;
    assert_eq!(take_over_lock(&node).await.to_string(), files.read("holder"));
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn log_without_a_snapshot_keeps_its_lock() {
    let files = Samples::copy("0.1.1");
    let (node, _voter) = start_sole_voter(&TestRealm::new(), &files, "voter").await;
    let holder = take_over_lock(&node).await;
    assert_eq!(holder.node, "web-1");
    assert_eq!(Ok(holder.token.get()), files.read("token").parse());
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn recovered_voter_keeps_its_lock_the_runs_of_jobs_and_its_expulsions() {
    let (realm, files) = (TestRealm::new(), Samples::copy("0.1.0"));
    let (node, voter) = start_sole_voter(&realm, &files, "voter-kept").await;
    assert_eq!(take_over_lock(&node).await.to_string(), files.read("holder"));
    assert_jobs_have_run(&node, &["in the snapshot", "in the log"]).await;

    let expelled = realm.node("db-2").start().await.unwrap();
    Voter::new(files.path("voter-given-up")).start_on(&expelled).await.unwrap();
    let has_stopped = async || {
        let status = Voters::of(&node).status().await;
        let mut expelled = status.iter().filter(|voter| voter.name == "db-2");
        expelled.any(|voter| voter.state == VoterState::NoVote && voter.problem.is_some())
    };
    until("the expelled voter to stop", has_stopped).await;
    assert_eq!(voter.voters(), ["db-1"]);
    expelled.shutdown().await.unwrap();
    node.shutdown().await.unwrap();
}

/// The duplicate has the log of a sole voter, so only its disqualification keeps it from leading.
#[test]
fn disqualified_voters_stay_stopped() {
    let files = Samples::copy("0.1.4");
    for (dir, name, may_vote) in [
        ("voter-original", "db", true),
        ("voter-duplicate", "db", false),
        ("voter-expelled", "db-2", false),
    ] {
        run(1, async |mut cluster| {
            let node = cluster.node(name).start().await;
            let voter = Voter::new(files.path(dir)).start_on(&node).await.unwrap();
            assert_eq!(voter.ready(20 * SECOND).await.is_ok(), may_vote, "{dir}");

            // Otherwise the last voter of three could expel the two others.
            if !may_vote {
                assert!(Voters::of(&node).recover().await.is_err(), "{dir}");
            }
        });
    }
}

#[test]
fn disqualifications_keep_their_reasons() {
    for (name, reason) in [
        ("votes-expelled", "was expelled"),
        ("votes-duplicate", "copy of the data directory of db"),
    ] {
        let files = Samples::copy("formats");
        files.duplicate(name, "votes");
        run(4, async |mut cluster| {
            let node = cluster.node("restarted").start().await;
            let voter = Voter::new(files.dir()).start_on(&node).await.unwrap();
            let error = voter.ready(SECOND).await.unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        });
    }
}

#[service(global, keyed)]
trait Cart {
    #[api(timeout = "60s")]
    async fn token(&self) -> u64;
}

impl Cart for Key {
    async fn token(&self) -> u64 {
        Key::token(self).get()
    }
}

/// Starts the sole voter as the arbiter of a keyed service, and returns the token of an actor.
async fn first_token(files: &Samples, dir: &str) -> u64 {
    // The name of a lease includes the realm.
    let node = TestRealm::new().node("db-1").realm("shop").runtime_dir(files.path("run"));
    let node = node.arbiter("voters").start().await.unwrap();
    Voter::new(files.path(dir)).start_on(&node).await.unwrap().ready(PATIENCE).await.unwrap();
    node.serve(Service::keyed(async |key: Key| Ok::<_, String>(key))).await.unwrap();

    let token = CartClient::new(&node).key("ada").token().await.unwrap();
    node.shutdown().await.unwrap();
    token
}

#[tokio::test]
async fn token_of_an_actor_is_above_those_of_stored_locks() {
    let files = Samples::copy("0.1.1");
    assert!(first_token(&files, "voter").await > files.read("token").parse().unwrap());
}

#[tokio::test]
#[ignore = "slow"]
async fn stored_holder_of_a_lease_must_expire() {
    let files = Samples::copy("formats/voter-leases");
    let began = Instant::now();
    first_token(&files, "").await;
    assert!(began.elapsed() > 6 * SECOND, "{:?}", began.elapsed());
}
