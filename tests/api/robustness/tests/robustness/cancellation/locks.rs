//! Locks, singletons and voters.

use nebula::Service;
use nebula_voter::{Voter, VoterState, Voters};
use tokio::time::sleep;

use super::{Case, row};
use crate::world::{MINUTE, PingClient, SECOND, Tiny, World};

/// Checks that no lock is held or queued for.
async fn assert_free(w: &World) {
    sleep(3 * SECOND).await;
    assert_eq!(w.db.cluster().held_locks().await.unwrap(), []);
}

pub(super) fn rows() -> Vec<Case> {
    vec![
        row("Acquire Acquire::try_now", async |w, cut| {
            w.voter().await;
            cut.run(w.web.lock("first")).await;
            // With an open session, the request is sent immediately.
            let other = w.web.lock("other").await.unwrap();
            cut.run(w.web.lock("second")).await;
            cut.run(w.web.lock("third").try_now()).await;
            let held = w.db.lock("queued").await.unwrap();
            let release = async {
                sleep(SECOND).await;
                held.release().await;
            };
            tokio::join!(release, cut.run(w.web.lock("queued")));
            other.release().await;
            assert_free(w).await;
        }),
        row("Lock::lost Lock::hold Lock::release", async |w, cut| {
            w.voter().await;
            let lock = w.web.lock("invoices").await.unwrap();
            cut.run(lock.lost()).await;
            cut.run(lock.hold(sleep(SECOND))).await;
            assert!(lock.is_held());
            cut.run(lock.release()).await;
            assert_free(w).await;
        }),
        row(
            "ClusterHandle::leader ClusterHandle::held_locks LeaderWatch::changed Voters::status \
             RunningVoter::ready",
            async |w, cut| {
                let voter = Voter::in_memory().start_on(&w.db).await.unwrap();
                cut.next(async || voter.ready(MINUTE).await).await.unwrap();
                let _lock = w.db.lock("invoices").await.unwrap();
                let cluster = w.web.cluster();
                cut.next(async || cluster.leader("invoices").await).await.unwrap().unwrap();
                assert_eq!(cut.next(async || cluster.held_locks().await).await.unwrap().len(), 1);
                let mut leader = cluster.watch_leader("invoices");
                cut.next(async || leader.changed().await).await.unwrap().unwrap();
                assert_eq!(cut.next(async || Voters::of(&w.web).status().await).await.len(), 1);
            },
        ),
        row("Node::serve", async |w, cut| {
            w.voter().await;
            cut.run(w.db.serve(Service::new(Tiny).singleton())).await;
            PingClient::new(&w.web).ping().wait_for_provider().await.unwrap();
        }),
        row("Voter::start_on", async |w, cut| {
            cut.run(Voter::in_memory().start_on(&w.db)).await;
            w.web.lock("invoices").timeout(MINUTE).await.unwrap().release().await;
            assert!(w.db.service("nebula.voter").unwrap().accepts_calls());
        }),
        row(
            "Voters::set Voters::replace RunningVoter::set_voters RunningVoter::replace",
            async |w, cut| {
                let voter = w.voter().await;
                let voters = Voters::of(&w.web);
                Voter::in_memory().among(["db", "web"]).start_on(&w.web).await.unwrap();
                w.cluster.settle().await;
                let lock = w.web.lock("invoices").await.unwrap();
                cut.run(voters.set(["db", "web"])).await;
                cut.run(voter.set_voters(["db"])).await;
                cut.run(voters.replace("db", "db")).await;
                cut.run(voter.replace("web", "web")).await;
                voters.set(["db", "web"]).await.unwrap();
                assert!(lock.is_held());
            },
        ),
        row("Voters::recover", async |w, cut| {
            let lost = w.cluster.node("lost").start().await;
            let voter = || Voter::in_memory().among(["db", "lost"]);
            voter().start_on(&lost).await.unwrap();
            voter().start_on(&w.db).await.unwrap().ready(MINUTE).await.unwrap();
            w.cluster.shutdown(&lost).await.unwrap();
            sleep(5 * SECOND).await;
            let voters = Voters::of(&w.web);
            cut.run(voters.recover()).await;
            sleep(3 * SECOND).await;
            if !voters.status().await.iter().any(|voter| voter.state == VoterState::Leads) {
                voters.recover().await.unwrap();
            }
            w.web.lock("invoices").timeout(MINUTE).await.unwrap().release().await;
        }),
    ]
}
