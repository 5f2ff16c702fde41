//! Settings of background jobs, bridges and the gateway.

use axum::body::Body;
use axum::http::Request;
use nebula::Node;
use nebula::testing::ms;
use nebula_federation::{Bridge, BridgeBuilder, Quota};
use nebula_gateway::Gateway;
use nebula_jobs::admin::JobFilter;
use nebula_jobs::testing::MemoryStore;
use nebula_jobs::{Jobs, JobsBuilder};
use tokio::net::TcpListener;
use tokio::time::sleep;
use tower_service::Service as _;

use super::{Case, Extreme, Outcome, WORKS, row};
use crate::world::{MINUTE, SECOND, ShopClient, World, address};

/// Runs a job that succeeds and one that fails.
async fn run_jobs(queue: JobsBuilder, shop: &ShopClient) -> Outcome {
    let jobs = queue.await?;
    let failing = jobs.add(shop.fail()).await?;
    let succeeding = jobs.add(shop.work(1)).await?;
    let runner = jobs.run().await?;
    while jobs.show(succeeding).await?.is_some()
        || jobs.show(failing).await?.is_some_and(|details| details.job.attempts == 0)
    {
        sleep(ms(20)).await;
    }
    Ok(runner.stop().await?)
}

/// Stores jobs with extreme times, and lists them.
async fn add_jobs(jobs: &Jobs, shop: &ShopClient, x: Extreme) -> Outcome {
    jobs.add(shop.work(1)).after(x.time()).unique("key").unique_for(x.time()).await?;
    jobs.add(shop.work(1)).at(x.date()).debounce("key", x.time()).await?;
    jobs.every("report", MINUTE, shop.work(1)).at(x.date()).await?;
    jobs.cron("digest", "@daily", "UTC", shop.work(1)).at(x.date()).await?;
    let mut filter = JobFilter::default();
    assert_eq!(jobs.list(&filter).await?.len(), 4);
    filter.limit = x.u32();
    Ok(jobs.list(&filter).await.map(drop)?)
}

fn queue(node: &Node) -> JobsBuilder {
    MemoryStore::new().connect(node)
}

/// Calls the cluster from another cluster, through `bridge`.
async fn run_bridge(w: &mut World, bridge: BridgeBuilder) -> Outcome {
    let exporter = bridge.start().await?;
    let outer = w.lone_builder("world", 4).seed(address(2).to_string());
    let importer = Bridge::builder("branch", w.lone_builder("branch", 3), outer);
    let importer = importer.import(["Shop@hq"]).start().await?;
    let caller = w.keep(w.lone_builder("branch", 5).seed(address(3).to_string()).start().await?);
    let called = ShopClient::new(&caller).work(1).wait_for_provider().await;
    importer.shutdown().await?;
    exporter.shutdown().await?;
    Ok(called.map(drop)?)
}

pub(super) fn rows() -> Vec<Case> {
    vec![
        row("JobsBuilder::concurrency", ["1 to 4096"; 2], async |w, x| {
            run_jobs(queue(&w.web).concurrency(x.size()), &w.shop).await
        }),
        row("JobsBuilder::method_concurrency", ["at least 1", WORKS], async |w, x| {
            run_jobs(queue(&w.web).method_concurrency("Shop.work", x.size()), &w.shop).await
        }),
        row("JobsBuilder::cluster_concurrency", ["at least 1", WORKS], async |w, x| {
            run_jobs(queue(&w.web).cluster_concurrency("Shop.work", x.size()), &w.shop).await
        }),
        row("JobsBuilder::default_timeout", ["at least 1 ms", WORKS], async |w, x| {
            run_jobs(queue(&w.web).default_timeout(x.time()), &w.shop).await
        }),
        row("JobsBuilder::lease", ["at least 2 s", WORKS], async |w, x| {
            run_jobs(queue(&w.web).lease(x.time()), &w.shop).await
        }),
        row("JobsBuilder::first_pause", ["at least 1 ms", WORKS], async |w, x| {
            run_jobs(queue(&w.web).first_pause(x.time()), &w.shop).await
        }),
        row("JobsBuilder::poll_interval", ["at least 1 ms", WORKS], async |w, x| {
            run_jobs(queue(&w.web).poll_interval(x.time()), &w.shop).await
        }),
        row("JobsBuilder::give_up_after MemoryStore::starting_at", [WORKS; 2], async |w, x| {
            let store = MemoryStore::starting_at(x.date());
            run_jobs(store.connect(&w.web).give_up_after(x.time()), &w.shop).await
        }),
        row("[grace of a node with a runner]", [WORKS; 2], async |w, x| {
            let node = w.keep(w.builder(1).grace(x.time()).start().await?);
            run_jobs(queue(&node), &ShopClient::new(&node)).await
        }),
        row(
            "AddJob::after AddJob::at AddJob::debounce AddJob::unique_for AddRecurring::at \
             JobFilter::limit",
            [WORKS; 2],
            async |w, x| add_jobs(&queue(&w.web).await?, &w.shop, x).await,
        ),
        row(
            "AddJob::attempts AddRecurring::attempts",
            ["greater than zero", WORKS],
            async |w, x| {
                let jobs = queue(&w.web).await?;
                let recurring =
                    jobs.every("report", MINUTE, w.shop.work(1)).attempts(x.u32()).await;
                assert_eq!(recurring.is_ok(), x == Extreme::Max);
                Ok(jobs.add(w.shop.work(1)).attempts(x.u32()).await.map(drop)?)
            },
        ),
        row("Jobs::every", ["at least 100ms", WORKS], async |w, x| {
            let jobs = queue(&w.web).await?;
            jobs.every("report", x.time(), w.shop.work(1)).await?;
            jobs.run().await?;
            sleep(SECOND).await;
            Ok(())
        }),
        row("CurrentJob::snooze", [WORKS; 2], async |w, x| {
            let jobs = queue(&w.web).await?;
            let id = jobs.add(w.shop.snooze(x.time())).await?;
            let runner = jobs.run().await?;
            sleep(ms(200)).await;
            runner.stop().await?;
            assert!(jobs.show(id).await?.is_some());
            Ok(())
        }),
        row("BridgeBuilder::grace Quota::bytes_per_second", [WORKS; 2], async |w, x| {
            let mut quota = Quota::default();
            quota.bytes_per_second = x.u64();
            run_bridge(w, w.bridge().grace(x.time()).quota(quota)).await
        }),
        row("Quota::calls", ["overloaded", WORKS], async |w, x| {
            let mut quota = Quota::default();
            quota.calls = x.u32();
            run_bridge(w, w.bridge().quota(quota)).await
        }),
        row("Gateway::max_body", ["413", WORKS], async |w, x| {
            post(w, Gateway::new(&w.web).max_body(x.size()), "1").await
        }),
        row("[timeout header]", ["400", WORKS], async |w, x| {
            post(w, Gateway::new(&w.web), x.pick("0", "18446744073709549000")).await
        }),
        row("Serve::delay Serve::grace", [WORKS; 2], async |_, x| {
            let serve = async || {
                let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
                nebula_gateway::serve(listener, axum::Router::new(), async {})
            };
            serve().await.grace(x.time()).await;
            let delayed = tokio::time::timeout(10 * SECOND, serve().await.delay(x.time())).await;
            assert_eq!(delayed.is_ok(), x == Extreme::Zero);
            Ok(())
        }),
    ]
}

async fn post(w: &World, gateway: Gateway, timeout: &str) -> Outcome {
    w.shop.work(1).await?;
    let request = Request::post("/Shop/work").header("content-type", "application/json");
    let request = request.header("nebula-timeout", timeout).body(Body::from(r#"{"millis":1}"#))?;
    let status = gateway.expose("Shop", ["work"]).router().call(request).await?.status();
    if status.is_success() { Ok(()) } else { Err(status.into()) }
}

#[cfg(target_os = "linux")]
fn with_runner_settings(queue: JobsBuilder, x: Extreme) -> JobsBuilder {
    let queue = queue.first_pause(x.time()).poll_interval(x.time()).give_up_after(x.time());
    let queue = queue.lease(x.time()).default_timeout(x.time());
    queue.method_concurrency("Shop.work", x.size()).cluster_concurrency("Shop.work", x.size())
}

#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "needs Postgres"]
async fn largest_settings_of_jobs_fit_into_postgres() {
    use nebula::testing::TestRealm;
    use test_support::postgres::Postgres;

    use crate::world::Store;

    let postgres = Postgres::for_test();
    let node = TestRealm::new().node("db").serve(Store::default()).start().await.unwrap();
    let shop = ShopClient::new(&node);
    let test = async {
        let queue = Jobs::connect(&node, postgres.database("runner"));
        run_jobs(with_runner_settings(queue, Extreme::Max), &shop).await?;
        for (database, x) in [("zero", Extreme::Zero), ("max", Extreme::Max)] {
            add_jobs(&Jobs::connect(&node, postgres.database(database)).await?, &shop, x).await?;
        }
        Outcome::Ok(())
    };
    tokio::time::timeout(2 * MINUTE, test).await.unwrap().map_err(|failure| failure.0).unwrap();
    node.shutdown().await.unwrap();
}
