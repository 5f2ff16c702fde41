//! Hubs and leaves.

use nebula::sel;
use nebula::testing::ms;
use tokio::time::{Instant, sleep, timeout};

use super::{Case, row};
use crate::world::{SECOND, TillClient};

#[nebula::event(to_leaves)]
#[derive(serde::Deserialize, serde::Serialize)]
struct Price;

pub(super) fn rows() -> Vec<Case> {
    vec![
        row("describe leaf_targets leaf_certificates", async |w, cut| {
            let (hub, leaf) = w.fleet(w.builder(1)).await.unwrap();
            let call = || w.web.call_raw("Till", "print", serde_json::Value::Null).leaves();
            assert_eq!(
                cut.next(async || nebula::extend::inspect::leaf_targets(&call()).await).await.nodes
                    [0]
                .id,
                leaf.id()
            );
            assert_eq!(
                cut.next(async || nebula::extend::inspect::describe(call()).await)
                    .await
                    .unwrap()
                    .methods[0]
                    .name,
                "print"
            );
            let holders = cut.next(async || {
                nebula::extend::inspect::leaf_certificates(&w.web, hub.id(), "till").await
            });
            assert_eq!(holders.await.unwrap(), []);
        }),
        row("ClusterHandle::leaf_subscribers", async |w, cut| {
            let (_hub, leaf) = w.fleet(w.builder(1)).await.unwrap();
            let _prices = leaf.subscribe::<Price>().await.unwrap();
            let found = cut
                .next(async || w.web.cluster().leaf_subscribers::<Price>(sel!(!&eu)).await)
                .await;
            assert_eq!(found.unwrap().attached.len(), 1);
        }),
        row("Batches::call Mesh::serve_multicast", async |w, cut| {
            let (hub, leaf) = w.fleet(w.builder(1)).await.unwrap();
            let serving = || (hub.mesh().serving(), leaf.mesh().serving());
            for till in [TillClient::new(&w.web), TillClient::new(&hub)] {
                cut.run(till.print()).await;
                cut.run(till.print().all()).await;
                // The first polls may only reach the lookup.
                assert!(timeout(ms(100), till.print().all()).await.is_err());
                assert_eq!(leaf.mesh().serving(), 1);
                sleep(ms(100)).await;
                assert_eq!(serving(), (0, 0));
                assert_eq!(till.print().all().await.unwrap().ok().count(), 1);
            }
        }),
        row(
            "ClusterHandle::leaves Mesh::read_clock Mesh::attachment Leaf::disconnected",
            async |w, cut| {
                let (hub, leaf) = w.fleet(w.builder(1)).await.unwrap();
                let leaves = cut.next(async || w.web.cluster().leaves(sel!(!&eu)).await).await;
                assert_eq!(leaves.unwrap().attached.len(), 1);
                let deadline = Instant::now() + SECOND;
                cut.next(async || hub.mesh().read_clock(w.db.id(), deadline).await).await.unwrap();

                let attached = hub.mesh().leaf(&leaf.id()).unwrap();
                assert!(cut.run(attached.disconnected()).await.is_none());
                assert!(cut.run(leaf.mesh().attachment().await.1).await.is_none());
                let (id, detached) = leaf.mesh().attachment().await;
                assert_eq!(id, hub.id());
                hub.shutdown().await.unwrap();
                tokio::join!(attached.disconnected(), detached);

                assert!(cut.run(leaf.mesh().attachment()).await.is_none());
                let next = w.keep(w.builder(3).tag("nebula.hub").start().await.unwrap());
                assert_eq!(leaf.mesh().attachment().await.0, next.id());
            },
        ),
    ]
}
