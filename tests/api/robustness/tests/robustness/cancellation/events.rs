//! Events and shared state.

use futures_util::FutureExt as _;
use nebula::extend::NodeExt as _;
use nebula::extend::bridging::Endpoint;
use nebula::extend::events::{Delivery, OpaqueEvents};
use nebula::shared::{Counter, Key, Map, Presence, Register, Set};
use tokio::time::sleep;

use super::{Case, row};
use crate::world::{SECOND, Sold, World, until};

const SALES: Key<Counter> = Key::new("sales");
const ONLINE: Key<Presence<u64, u64>> = Key::new("online");

/// Checks that `db` has no subscriber for [`Sold`] once the receiver's idle timeout has passed.
async fn assert_unsubscribed(w: &World) {
    sleep(32 * SECOND).await;
    assert_eq!(w.db.publish(Sold(0)).await.unwrap().nodes, 0);
}

pub(super) fn rows() -> Vec<Case> {
    vec![
        row("Endpoint::probe Endpoint::drain_with", async |w, cut| {
            let (web, db) = (Endpoint::new(&w.web), Endpoint::new(&w.db));
            cut.run(web.probe(w.db.id())).await;
            assert!(cut.next(async || web.drain_with(&db, SECOND).await).await);
        }),
        row("Subscribe", async |w, cut| {
            w.db.publish(Sold(0)).await.unwrap();
            cut.run(w.web.subscribe::<Sold>().lossless()).await;
            assert_unsubscribed(w).await;
            let mut sold = w.web.subscribe::<Sold>().await.unwrap();
            w.db.publish(Sold(1)).await.unwrap();
            assert_eq!(sold.next().await.unwrap().unwrap().0, 1);
        }),
        row("OpaqueEvents::observe", async |w, cut| {
            w.db.publish(Sold(0)).await.unwrap();
            let events = OpaqueEvents::new(&w.web, "Sold").unwrap();
            cut.run(events.observe(|_| {})).await;
            assert_unsubscribed(w).await;
        }),
        row("Subscribe", async |w, cut| {
            // The world checks that the receiver's idle timeout does not hold the port.
            cut.run(w.web.subscribe::<Sold>()).await;
        }),
        row("StartWorker", async |w, cut| {
            w.web.publish(Sold(0)).await.unwrap();
            cut.run(w.web.subscribe::<Sold>().group("billing").each(async |_| {})).await;
            sleep(SECOND).await;
            for publisher in [&w.web, &w.db] {
                assert_eq!(publisher.publish(Sold(1)).acknowledged().await.unwrap().groups, 1);
            }
        }),
        row("Publish Publishing", async |w, cut| {
            let mut local = w.db.subscribe::<Sold>().await.unwrap();
            let mut remote = w.web.subscribe::<Sold>().await.unwrap();
            cut.run(w.db.publish(Sold(1)).acknowledged()).await;
            w.db.publish(Sold(2)).acknowledged().await.unwrap();
            let first = local.next().await.unwrap().unwrap().0;
            assert_eq!(remote.next().await.unwrap().unwrap().0, first);
        }),
        row(
            "Subscription Subscription::next EventWatch::next EventWatch::try_next",
            async |w, cut| {
                w.db.publish(Sold(0)).await.unwrap();
                let mut sold = w.web.subscribe::<Sold>().await.unwrap();
                let mut tap = w.web.diagnostics().watch_events("Sold", None);
                let publish = async {
                    sleep(2 * SECOND).await;
                    w.db.publish(Sold(1)).await.unwrap();
                };
                let read = cut.next(async || sold.next().await);
                let ((), read, tapped) =
                    tokio::join!(publish, read, cut.next(async || tap.next().await));
                assert_eq!((read.unwrap().unwrap().0, tapped.unwrap().value), (1, 1.into()));
            },
        ),
        row(
            "OpaqueEvents::start_publishing OpaqueEvents::republish \
             OpaqueEvents::delivered OpaqueEvents::evicted_keys OpaqueEvents::ask_workers \
             OpaqueEvents::replay",
            async |w, cut| {
                let events = OpaqueEvents::new(&w.web, "Sold").unwrap();
                let (mut event, _observer) = w.observe_sale(&events).await;
                let mut sold = w.db.subscribe::<Sold>().await.unwrap();
                cut.run(events.start_publishing()).await;
                event.run += 1;
                cut.next(async || events.republish(&event, Delivery::New, SECOND).await)
                    .await
                    .unwrap();
                cut.next(async || events.delivered().await).await;
                assert_eq!(cut.next(async || events.evicted_keys().await).await, [(w.db.id(), 0)]);
                w.db.subscribe::<Sold>().group("books").each(|_| async {}).await.unwrap();
                let replies = cut.next(async || events.ask_workers("books", &[1]).await).await;
                assert_eq!(Vec::from_iter(replies.is_idempotent.into_values()), [Some(false)]);
                cut.next(async || events.replay("books", &event, SECOND).await).await.unwrap();
                assert_eq!(sold.next().await.unwrap().unwrap().0, 1);
                assert!(sold.next().now_or_never().is_none());
            },
        ),
        row(
            "Counter::synced Map::synced Set::synced Register::synced Presence::synced",
            async |w, cut| {
                w.db.shared(SALES).add(1).unwrap();
                let map = w.web.shared(Key::<Map<u64, u64>>::new("map"));
                let set = w.web.shared(Key::<Set<u64>>::new("set"));
                let register = w.web.shared(Key::<Register<u64>>::new("register"));
                cut.run(map.synced()).await;
                cut.run(set.synced()).await;
                cut.run(register.synced()).await;
                cut.next(async || w.web.shared(ONLINE).synced().await).await.unwrap();
                cut.next(async || w.web.shared(SALES).synced().await).await.unwrap();
                assert_eq!(w.web.shared(SALES).get(), 1);
            },
        ),
        row("ReplicatedWrite::on Tracked::on Watch Watch::next", async |w, cut| {
            let (sales, mut changes) = (w.db.shared(SALES), w.web.shared(SALES).watch());
            cut.run(sales.add(1).unwrap().on(2)).await;
            while cut.next(async || changes.next().await).await != Some(1) {}
            let tracked = w.db.shared(ONLINE).track(1, 1).unwrap();
            cut.run(tracked.on(2)).await;
            until("the entry is replicated", || w.web.shared(ONLINE).contains(1)).await;
        }),
        row("Dht::flush Dht::lookup Dht::lookup_fresh", async |w, cut| {
            let _held = w.db.dht().publish("key").unwrap();
            cut.next(async || w.db.dht().flush().await).await.unwrap();
            cut.run(w.web.dht().lookup("key")).await;
            cut.run(w.web.dht().lookup_fresh("key")).await;
            assert_eq!(w.web.dht().lookup("key").await.unwrap()[0].node, w.db.id());
        }),
        row("Node::reclaim_writer_ids", async |w, cut| {
            w.db.shared(SALES).add(1).unwrap();
            w.web.shared(SALES).synced().await.unwrap();
            sleep(SECOND).await;
            cut.run(w.web.reclaim_writer_ids()).await;
            sleep(5 * SECOND).await;
            assert_eq!(w.web.reclaim_writer_ids().await, Ok(0));
        }),
        row("Node::persist_shared", async |w, cut| {
            let dir = tempfile::tempdir().unwrap();
            cut.run(w.db.persist_shared(dir.path())).await;
            sleep(SECOND).await;
            w.db.shared(SALES).add(1).unwrap();
            w.db.shutdown().await.unwrap();
            w.web.persist_shared(dir.path()).await.unwrap();
            assert_eq!(w.web.shared(SALES).get(), 1);
            w.web.shutdown().await.unwrap();
        }),
    ]
}
