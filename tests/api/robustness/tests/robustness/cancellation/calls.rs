//! Calls, streams and queries.

use std::task::Waker;

use futures_util::{StreamExt, stream};
use macula::rpc::admission::{Admission, Flow, Gate};
use macula::rpc::{
    CallControl, CompletionQueue, DeadlineBudget, RequestTemplate, run_blocking_method,
};
use nebula::call::{StoredCall, scatter_each};
use nebula::extend::NodeExt as _;
use nebula::plugin::{Around, Plugin, Refusal};
use nebula::prelude::*;
use nebula::testing::ms;
use nebula::{Service, stream as files};
use nebula_federation::Bridge;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::{Case, Cut, row};
use crate::world::{
    MINUTE, SECOND, Shop as _, ShopClient, Store, VisitsClient, World, address, pages,
};

/// Drops a call whose handler takes a second, and checks that the handler is dropped too.
async fn cancels<T>(w: &World, cut: &Cut, call: impl IntoFuture<Output = T>) {
    cut.run(call).await;
    sleep(ms(100)).await;
    assert_eq!((w.running(), w.db.mesh().serving()), (0, 0));
}

/// Drops the rest of the plugin chain.
struct Impatient(Cut);

#[nebula::plugin]
impl Plugin for Impatient {
    async fn around(&self, mut call: Around<'_>) -> Result<(), Refusal> {
        let patience = ms(self.0.step.into());
        timeout(patience, call.next()).await.unwrap_or_else(|_| Err(Refusal::denied("too slow")))
    }
}

pub(super) fn rows() -> Vec<Case> {
    vec![
        row("Call Unicast Hedged CallWithMetadata", async |w, cut| {
            cancels(w, &cut, w.shop.work(1000)).await;
            cancels(w, &cut, ShopClient::new(&w.db).work(1000)).await;
            cancels(w, &cut, w.shop.work(1000).hedge()).await;
            cancels(w, &cut, w.shop.work(1000).reply()).await;
        }),
        row(
            "CacheBuilder CoherentCache::get CoherentCache::invalidate CoherentCache::invalidate_all",
            async |w, cut| {
                let load = async |id: u32| {
                    tokio::time::sleep(crate::world::SECOND).await;
                    Ok::<_, String>(id)
                };
                cut.run(w.db.cache("dropped", load)).await;
                let cache = w.db.cache("flags", load).await.unwrap();
                assert_eq!(cut.next(async || cache.get(&7).await).await, Ok(7));
                cut.next(async || cache.invalidate(&7).await).await.unwrap();
                cut.next(async || cache.invalidate_all().await).await.unwrap();
            },
        ),
        row(
            "All All::stream All::until_complete First Quorum Agreed Rolling Rolling::stream",
            async |w, cut| {
                let work = || w.shop.work(1000);
                cancels(w, &cut, work().all()).await;
                cancels(w, &cut, work().all().stream().count()).await;
                cancels(w, &cut, work().all().until_complete()).await;
                cancels(w, &cut, work().first()).await;
                cancels(w, &cut, work().quorum(at_least(1))).await;
                cancels(w, &cut, work().agreed(at_least(1))).await;
                cancels(w, &cut, work().all().rolling(1)).await;
                let rolling =
                    async { work().all().rolling(1).stream().await.unwrap().count().await };
                cancels(w, &cut, rolling).await;
                let mut replies = work().all().stream();
                assert!(cut.next(async || replies.next().await).await.is_some());
            },
        ),
        row(
            "RawCall RawCall::reply RawCall::stream Multicast::all Multicast::stream \
             Multicast::first Multicast::quorum",
            async |w, cut| {
                let work = || w.web.call_raw("Shop", "work", json!([1000]));
                cancels(w, &cut, work()).await;
                cancels(w, &cut, work().reply()).await;
                cancels(w, &cut, w.web.call_raw("Shop", "count", json!([1000])).stream()).await;
                cancels(w, &cut, work().multicast().all()).await;
                cancels(w, &cut, work().multicast().stream().count()).await;
                cancels(w, &cut, work().multicast().first()).await;
                cancels(w, &cut, work().multicast().quorum(at_least(1))).await;
            },
        ),
        row(
            "scatter_each Votes::stragglers Call::missing_nodes RawCall::missing_nodes",
            async |w, cut| {
                cancels(w, &cut, scatter_each(0..3, 2, |_| w.shop.work(1000)).count()).await;
                cancels(w, &cut, w.shop.work(1000).missing_nodes()).await;
                cancels(w, &cut, w.web.call_raw("Shop", "work", json!([1000])).missing_nodes())
                    .await;
                let votes = w.shop.work(1).quorum(at_least(1)).await.unwrap();
                cancels(w, &cut, votes.stragglers().count()).await;
            },
        ),
        // A bridge drops this future when its caller cancels.
        row("Forwarder::forward", async |w, cut| {
            let exporter = w.bridge().start().await.unwrap();
            let outer = w.lone_builder("world", 4).seed(address(2).to_string());
            let importer = Bridge::builder("branch", w.lone_builder("branch", 3), outer);
            let importer = importer.import(["Shop@hq"]).start().await.unwrap();
            let caller = w.lone_builder("branch", 5).seed(address(3).to_string());
            let shop = ShopClient::new(&w.keep(caller.start().await.unwrap()));
            shop.work(1).wait_for_provider().await.unwrap();
            cancels(w, &cut, timeout(ms(cut.step.into()), shop.work(1000))).await;
            importer.shutdown().await.unwrap();
            exporter.shutdown().await.unwrap();
        }),
        row("StoredCall::make make_attempt", async |w, cut| {
            let call = StoredCall::try_from(w.shop.work(1000)).unwrap();
            cancels(w, &cut, call.make(&w.web, MINUTE)).await;
            let job = nebula::extend::jobs::JobAttempt { id: 1, attempt: 1, max_attempts: 1 };
            cancels(w, &cut, nebula::extend::jobs::make_attempt(&w.web, &call, MINUTE, job, None))
                .await;
        }),
        row("Cast", async |w, cut| {
            w.shop.work(50).cast().max_in_flight(1).await.unwrap();
            cut.run(w.shop.work(50).cast().max_in_flight(1)).await;
            // The window has not lost its only slot.
            w.shop.work(50).cast().max_in_flight(1).await.unwrap();
        }),
        row("Call Cluster::end_object", async |w, cut| {
            w.db.serve(pages()).await.unwrap();
            w.web.wait_for_services(["Visits"], MINUTE).await.unwrap();
            let page = VisitsClient::new(&w.web).key("home");
            cut.run(page.visit()).await;
            assert!(page.visit().await.unwrap() <= 2);
            cut.run(w.cluster.end_object("Visits", "home")).await;
            page.visit().await.unwrap();
        }),
        row("Mesh::call_to ResponseFuture", async |w, cut| {
            let mut request = w.serve_untyped(Gate::new(1, 0));
            request.term = DeadlineBudget::fixed(Instant::now() + MINUTE);
            let (mesh, db) = (w.web.mesh(), w.db.id());
            cancels(w, &cut, mesh.call_to(db, request.clone())).await;
            cancels(
                w,
                &cut,
                mesh.call_vectored(
                    db,
                    request.clone(),
                    Vec::new(),
                    Some((Instant::now(), Waker::noop())),
                ),
            )
            .await;
            cancels(w, &cut, mesh.open_vectored(db, request, Vec::new(), None)).await;
        }),
        row("ResponseFuture", async |w, cut| {
            w.shop.work(1).await.unwrap();
            let mut request = w.serve_untyped(Gate::new(1, 0));
            request.term = DeadlineBudget::fixed(Instant::now() + MINUTE);
            let mut template = RequestTemplate::new(request, Instant::now(), usize::MAX).unwrap();
            let queue = CompletionQueue::new(1);
            let sent = w.web.mesh().send_queued(&w.db.id(), &mut template, &queue, 0).unwrap();
            cancels(w, &cut, sent).await;
        }),
        row("Mesh::call_vectored Mesh::open_vectored", async |w, cut| {
            let mut request = w.serve_untyped(Gate::new(1, 0));
            request.term = DeadlineBudget::fixed(Instant::now() + MINUTE);
            let (mesh, db, tail) = (w.web.mesh(), w.db.id(), vec![vec![0; 20_000].into()]);
            cancels(w, &cut, mesh.call_vectored(db, request.clone(), tail.clone(), None)).await;
            cancels(w, &cut, mesh.open_vectored(db, request, tail, None)).await;
        }),
        row("Streaming Streaming::next", async |w, cut| {
            cancels(w, &cut, async { w.shop.count(1000).await.unwrap().count().await }).await;
            let mut numbers = w.shop.count(3).await.unwrap();
            for expected in 0..3 {
                let number = cut.next(async || numbers.next().await).await;
                assert_eq!(number.unwrap().unwrap(), expected);
            }
        }),
        row("Incoming Incoming::next Incoming::try_next ItemWriter::finish", async |w, cut| {
            let numbers = || stream::iter(1..=4).then(async |n| Store::default().work(n).await);
            cancels(w, &cut, w.shop.sum(numbers())).await;
            assert_eq!(w.shop.sum(numbers()).await.unwrap(), 10);
        }),
        row("Around::next", async |w, cut| {
            let service = Service::new(Store::default()).name("impatient");
            let service = w.web.serve(service.plugin(Impatient(cut))).await.unwrap();
            ShopClient::named(&w.web, "impatient").unwrap().work(1000).await.unwrap_err();
            service.drain(ms(100)).await.unwrap();
        }),
        row("file file_from", async |_, cut| {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, "content").unwrap();
            cut.run(files::file(&file)).await;
            let mut chunks = cut.next(async || files::file_from(&file, 3).await).await.unwrap();
            assert_eq!(cut.next(async || chunks.next().await).await.unwrap().unwrap(), "tent");
        }),
        row("from_reader", async |_, cut| {
            let mut chunks = files::from_reader(&b"content"[..]);
            assert_eq!(cut.next(async || chunks.next().await).await.unwrap().unwrap(), "content");
        }),
        row("Gate::idle CallControl::expired Context::cancelled", async |_, cut| {
            let gate = Gate::new(1, 0);
            let Admission::Admitted(permit) = gate.admit(|| (Flow::default(), SECOND)) else {
                panic!("the gate is free")
            };
            cut.run(gate.idle()).await;
            drop(permit);
            gate.idle().await;
            let control = CallControl::new(DeadlineBudget::fixed(Instant::now() + SECOND));
            cut.next(async || control.expired().await).await;
            let context = Context::detached(SECOND);
            cut.next(async || context.cancelled().await).await;
        }),
        row("Context::closing", async |_, cut| {
            cut.run(Context::detached(SECOND).closing()).await;
        }),
        row("run_blocking_method", async |_, cut| {
            cut.next(async || run_blocking_method(1, sleep(SECOND)).await).await;
        }),
        row(
            "Mesh::flush Mesh::answering Mesh::probe Mesh::refresh ClusterHandle::refresh \
             Node::wait_for_services Node::wait_for_nodes Node::until_signal Cluster::settle \
             Mesh::until_idle Mesh::sync_directory Mesh::first_to_answer \
             ClusterHandle::refresh_nodes",
            async |w, cut| {
                let (mesh, db) = (w.web.mesh(), w.db.id());
                cut.run(mesh.until_idle()).await;
                w.shop.work(100).cast().await.unwrap();
                cut.run(mesh.flush(db)).await;
                cut.run(mesh.probe(db)).await;
                cut.run(w.cluster.settle()).await;
                cut.run(w.web.wait_for_services(["Absent"], SECOND)).await;
                cut.run(w.web.wait_for_nodes(3, SECOND)).await;
                cut.run(w.web.until_signal()).await;
                cut.run(mesh.sync_directory(tokio::time::Instant::now() + SECOND, |_| true)).await;
                cut.run(w.web.cluster().refresh(SECOND)).await;
                assert_eq!(
                    cut.next(async || w.web.cluster().refresh_nodes(SECOND).await).await,
                    []
                );
                assert_eq!(cut.next(async || mesh.answering(&[db], SECOND).await).await, [db]);
                let winner = cut.next(async || mesh.first_to_answer(&[db], SECOND).await).await;
                assert_eq!(winner, Some(db));
                assert_eq!(cut.next(async || mesh.refresh(SECOND).await).await, []);
            },
        ),
        row(
            "ClusterHandle::report Diagnostics::route_view ClusterHandle::history \
             ClusterHandle::forget Diagnostics::figures ClusterHandle::objects \
             ClusterHandle::describe ClusterHandle::describe_event Diagnostics::samples \
             roster",
            async |w, cut| {
                let (cluster, db) = (w.web.cluster(), w.db.id());
                cancels(w, &cut, w.web.diagnostics().route_view(db, "Shop", "work", None)).await;
                cancels(w, &cut, cluster.history()).await;
                cancels(w, &cut, w.web.diagnostics().samples(db, None, None)).await;
                cancels(w, &cut, cluster.forget("gone")).await;
                cancels(
                    w,
                    &cut,
                    nebula::extend::inspect::roster(&w.web, "Shop", &nebula::Selector::any()),
                )
                .await;
                cancels(w, &cut, w.web.diagnostics().figures(db, MINUTE)).await;
                cancels(w, &cut, cluster.objects(db, "Visits", None, 1)).await;
                cancels(w, &cut, cluster.describe_event("Sold")).await;
                cut.next(async || cluster.describe("Shop").await).await.unwrap();
                cut.next(async || cluster.report(db).await).await.unwrap();
            },
        ),
        row("Mesh::labels_changed_since", async |w, cut| {
            let (mesh, revision) = (w.web.mesh(), w.web.mesh().label_revision());
            let change = async {
                sleep(SECOND).await;
                w.db.label("model", "llama").unwrap()
            };
            let (_held, ()) =
                tokio::join!(change, cut.next(async || mesh.labels_changed_since(revision).await));
            assert!(mesh.label_revision() > revision);
        }),
        row("DiscoveryWatch::changed Events::next", async |w, cut| {
            let mut services = w.web.cluster().watch(|cluster| cluster.services());
            let mut events = w.web.events();
            services.changed().await.unwrap();
            let change = async {
                sleep(SECOND).await;
                w.web.serve(pages()).await.unwrap();
            };
            tokio::join!(
                change,
                async { cut.next(async || services.changed().await).await.unwrap() },
                async { cut.next(async || events.next().await).await.unwrap() },
            );
        }),
    ]
}
