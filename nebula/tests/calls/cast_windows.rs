//! Each provider has its own window of casts, and the wait for a credit is bounded.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use futures_util::future::join_all;
use nebula::call::Executed;
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, ms, run};
use nebula::{Options, Service, Share};
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const WINDOW: usize = 32;
const HUNG_MS: u64 = 3_600_000;

#[service(global)]
trait Visits {
    #[api]
    async fn record(&self);
    /// Takes three times its timeout.
    #[api(max_concurrent = 1)]
    async fn export(&self, cx: &Context);
}

#[service(global, keyed)]
trait Visitor {
    #[api]
    async fn greet(&mut self);
}

#[derive(Clone, Default)]
struct Store {
    work_ms: Arc<AtomicU64>,
    started: Arc<AtomicUsize>,
}

impl Visits for Store {
    async fn record(&self) {
        self.started.fetch_add(1, SeqCst);
        sleep(ms(self.work_ms.load(SeqCst))).await;
    }

    async fn export(&self, cx: &Context) {
        for _ in 0..5 {
            cx.extend(3 * SECOND).unwrap();
            sleep(3 * SECOND).await;
        }
    }
}

impl Visitor for Store {
    async fn greet(&mut self) {
        self.record().await;
    }
}

struct Site {
    web: TestNode,
    servers: Vec<(TestNode, Store)>,
}

impl Site {
    /// Starts a provider `db-N` for each duration of a cast, and a sender that has called them all.
    async fn start(cluster: &mut Cluster, work_ms: &[u64]) -> Self {
        let mut servers = Vec::new();
        for number in 0..work_ms.len() {
            let store = Store::default();
            let tag = if number == 0 { "first" } else { "other" };
            let node = cluster.node(format!("db-{number}")).tag(tag).start().await;
            let actor = store.clone();
            let load = move |_: String| std::future::ready(Ok::<_, String>(actor.clone()));
            node.serve(Service::keyed(load)).await.unwrap();
            node.serve(Service::new::<VisitsClient>(store.clone()).open_to_leaves()).await.unwrap();
            servers.push((node, store));
        }
        let web = cluster.node("web").start().await;
        cluster.settle().await;
        assert!(VisitsClient::new(&web).record().all().await.unwrap().is_complete());
        for ((_, store), work_ms) in servers.iter().zip(work_ms) {
            store.work_ms.store(*work_ms, SeqCst);
            store.started.store(0, SeqCst);
        }
        Self { web, servers }
    }

    async fn started(&self) -> Vec<usize> {
        sleep(ms(100)).await;
        self.servers.iter().map(|(_, store)| store.started.load(SeqCst)).collect()
    }
}

/// Returns the result of a cast, and how long it has waited.
async fn timed<T>(cast: impl IntoFuture<Output = T>) -> (T, Duration) {
    let began = Instant::now();
    (cast.await, began.elapsed())
}

#[test]
fn sticky_casts_wait_only_for_their_own_provider() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, &[2000, 1, 1]).await;
        let visits = VisitsClient::new(&site.web);
        let casts = join_all(
            (0..300).map(|user| visits.record().policy(Policy::sticky(user)).cast().into_future()),
        );
        let (results, early) = tokio::join!(casts, site.started());
        assert!(results.iter().all(Result::is_ok));

        let all = site.started().await;
        assert_eq!(early, [WINDOW, all[1], all[2]]);
        assert!(all[0] > 2 * WINDOW && all.iter().sum::<usize>() == 300, "{all:?}");
    });
}

#[test]
fn cast_that_may_go_elsewhere_skips_a_full_provider() {
    let variants: [fn(Options) -> Options; 3] = [
        |options| options.policy(Policy::RoundRobin),
        |options| options.share(Share::new(sel!(&first), 0.5).unwrap()),
        |options| options.prefer(sel!(&first)),
    ];
    for variant in variants {
        run(1, async |mut cluster| {
            let site = Site::start(&mut cluster, &[HUNG_MS, 1]).await;
            let visits = VisitsClient::new(&site.web).with(variant);
            let began = Instant::now();
            for _ in 0..300 {
                visits.record().cast().await.unwrap();
            }
            assert!(began.elapsed() < SECOND, "{:?}", began.elapsed());
            assert_eq!(site.started().await, [WINDOW, 300 - WINDOW]);
        });
    }
}

#[test]
fn casts_with_a_preference_fill_the_window_of_each_provider() {
    let elsewhere: fn(Options) -> Options = |options| options.on(sel!(&other));
    let variants = [
        (elsewhere, 3 * WINDOW),
        (|options| options.policy(Policy::Closest), 4 * WINDOW),
        (|options| options.prefer(sel!(&other)), 4 * WINDOW),
    ];
    for (variant, in_flight) in variants {
        run(1, async |mut cluster| {
            let site = Site::start(&mut cluster, &[HUNG_MS; 4]).await;
            let visits = VisitsClient::new(&site.servers[0].0).with(variant);
            while timeout(SECOND, visits.record().cast()).await.is_ok() {}
            assert_eq!(site.started().await.iter().sum::<usize>(), in_flight);
        });
    }
}

#[test]
fn casts_leave_a_local_provider_only_when_it_has_no_credit() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, &[HUNG_MS; 3]).await;
        let visits = VisitsClient::new(&site.servers[0].0);
        for _ in 0..WINDOW {
            visits.record().cast().await.unwrap();
        }
        assert_eq!(site.started().await, [WINDOW, 0, 0]);

        while timeout(SECOND, visits.record().cast()).await.is_ok() {}
        assert_eq!(site.started().await, [WINDOW; 3]);
    });
}

#[test]
fn paused_local_service_does_not_limit_the_casts_to_others() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, &[HUNG_MS; 3]).await;
        let node = &site.servers[0].0;
        node.service("Visits").unwrap().pause("test").await.unwrap();
        while timeout(SECOND, VisitsClient::new(node).record().cast()).await.is_ok() {}
        assert_eq!(site.started().await, [0, WINDOW, WINDOW]);
    });
}

#[test]
fn full_window_is_no_reason_to_exceed_a_share_or_to_skip_the_first_replica() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, &[100, 1]).await;
        let visits = VisitsClient::new(&site.web);
        for _ in 0..100 {
            visits.record().share(Share::new(sel!(&other), 0.0).unwrap()).cast().await.unwrap();
            visits.record().among(["db-0", "db-1"]).cast().await.unwrap();
        }
        assert_eq!(site.started().await, [200, 0]);
    });
}

#[test]
fn waiting_casts_leave_a_provider_that_becomes_unresponsive() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, &[1, 1]).await;
        let visits = VisitsClient::new(&site.web);
        cluster.kill(&site.servers[0].0);
        let casts = (0..400).map(|user| timed(visits.record().policy(Policy::sticky(user)).cast()));
        for (result, waited) in join_all(casts).await {
            assert!(result.is_ok() && waited < SECOND, "{result:?} after {waited:?}");
        }
        assert_eq!(site.started().await, [0, 400]);
    });
}

#[test]
fn hung_actors_on_one_node_delay_no_cast_to_another() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, &[0, 0]).await;
        let visitors = VisitorClient::new(&site.web);
        let mut keys = [Vec::new(), Vec::new()];
        for key in 0..200 {
            let host = visitors.key(key).greet().reply().await.unwrap().node.id;
            keys[usize::from(host != site.servers[0].0.id())].push(key);
        }

        site.servers[0].1.work_ms.store(HUNG_MS, SeqCst);
        for key in keys[0][..64].repeat(WINDOW) {
            visitors.key(key).greet().cast().await.unwrap();
        }
        timeout(ms(100), visitors.key(keys[0][64]).greet().cast()).await.unwrap_err();
        timeout(ms(100), visitors.key(keys[1][0]).greet().cast()).await.unwrap().unwrap();
    });
}

async fn start_leaf(cluster: &mut Cluster) -> TestNode {
    cluster.node("hub").tag("nebula.hub").start().await;
    cluster.settle().await;
    cluster.node("leaf").with(|node| node.via_hub(true)).start().await
}

#[test]
fn hung_provider_behind_a_hub_costs_only_its_own_credits() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, &[HUNG_MS, 100, 100]).await;
        let leaf = start_leaf(&mut cluster).await;
        let visits = VisitsClient::new(&leaf);
        let began = Instant::now();
        for _ in 0..200 {
            visits.record().policy(Policy::RoundRobin).cast().await.unwrap();
        }
        assert!(began.elapsed() < 3 * SECOND, "{:?}", began.elapsed());
        let started = site.started().await;
        assert_eq!((started[0], started.iter().sum()), (WINDOW, 200));
    });
}

#[test]
fn each_provider_behind_a_hub_grants_its_own_window() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, &[HUNG_MS; 3]).await;
        let leaf = start_leaf(&mut cluster).await;
        let visits = VisitsClient::new(&leaf);
        while timeout(SECOND, visits.record().cast()).await.is_ok() {}
        assert_eq!(site.started().await, [WINDOW; 3]);
    });
}

#[test]
fn hub_paces_the_casts_of_a_leaf_to_its_quota() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, &[1]).await;
        let leaf = start_leaf(&mut cluster).await;
        let visits = VisitsClient::new(&leaf);
        let began = Instant::now();
        for number in 1..=2000 {
            visits.record().cast().await.unwrap();
            if number % 500 == 0 {
                visits.record().await.expect("casts must leave quota for calls");
            }
        }

        // The default quota is 200 calls per second.
        assert!((8 * SECOND..12 * SECOND).contains(&began.elapsed()), "{:?}", began.elapsed());
        assert_eq!((site.started().await, leaf.cast_counts().failed), (vec![2004], 0));
    });
}

#[test]
fn casts_to_a_hung_receiver_wait_for_one_timeout() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, &[HUNG_MS]).await;
        for node in [&site.web, &site.servers[0].0] {
            let visits = VisitsClient::new(node);
            let casts = (0..300).map(async |number| {
                sleep(ms(20 * number)).await;
                timed(visits.record().cast()).await
            });
            let (results, waits): (Vec<_>, Vec<_>) = join_all(casts).await.into_iter().unzip();
            assert!(waits.iter().all(|wait| *wait < ms(5200)), "{:?}", waits.iter().max());

            let errors = Vec::from_iter(results.into_iter().filter_map(Result::err));
            assert!(errors.iter().all(|error| error.executed() == Executed::No));
            assert!(errors.iter().any(|error| matches!(error, CallError::Overloaded { .. })));
            assert!(errors[0].to_string().contains("did not run"), "{}", errors[0]);
            assert_eq!(site.started().await, [300 - errors.len()]);
            site.servers[0].1.started.store(0, SeqCst);
        }
    });
}

#[test]
fn one_slow_message_fails_no_waiting_cast() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, &[HUNG_MS]).await;
        let visits = VisitsClient::new(&site.web);
        visits.record().cast().max_in_flight(1).await.unwrap();
        assert_eq!(site.started().await, [1]);

        site.servers[0].1.work_ms.store(1000, SeqCst);
        let casts = (0..20).map(|_| visits.record().cast().max_in_flight(1).into_future());
        assert_eq!(join_all(casts).await, vec![Ok(()); 20]);
    });
}

#[test]
fn waiting_cast_runs_its_failover_closure_once() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, &[200, 200]).await;
        let visits = VisitsClient::new(&site.web);
        for _ in 0..100 {
            let mut names = ["db-0", "db-1"].into_iter();
            let next = move |nodes: nebula::nodes::Nodes| nodes.by_name(names.next()?);
            visits.record().pick(next).cast().await.unwrap();
        }
        assert_eq!(site.started().await, [100, 0]);
    });
}

#[test]
fn waiting_casts_pick_again_if_their_node_stops_or_crashes() {
    for is_crash in [false, true] {
        run(1, async |mut cluster| {
            let site = Site::start(&mut cluster, &[200, 200]).await;
            let visits = VisitsClient::new(&site.web);
            let casts = (0..300).map(|_| {
                let mut names = ["db-0", "db-1"].into_iter();
                let next =
                    move |nodes: nebula::nodes::Nodes| names.find_map(|name| nodes.by_name(name));
                visits.record().pick(next).cast().into_future()
            });

            let stop = async {
                sleep(ms(300)).await;
                if is_crash {
                    cluster.kill(&site.servers[0].0);
                } else {
                    cluster.shutdown(&site.servers[0].0).await.unwrap();
                }
            };
            let ((results, waited), ()) = tokio::join!(timed(join_all(casts)), stop);
            assert_eq!(results, vec![Ok(()); 300]);
            assert!(waited < 4 * SECOND, "{waited:?}");
            // The first provider has doubled its window after the first round.
            assert_eq!(site.started().await, [3 * WINDOW, 300 - 3 * WINDOW]);
        });
    }
}

#[test]
fn one_crash_fails_no_cast_that_waits_in_an_explicit_window() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, &[200, 200, 200]).await;
        let visits = VisitsClient::new(&site.web);
        let casts = (0..300)
            .map(async |_| visits.record().prefer(sel!(&first)).cast().max_in_flight(16).await);

        let crash = async {
            sleep(ms(500)).await;
            cluster.kill(&site.servers[0].0);
        };
        let (results, ()) = tokio::join!(join_all(casts), crash);
        assert_eq!(results.iter().find(|result| result.is_err()), None);
    });
}

#[test]
fn waiting_casts_sleep_while_the_record_of_a_new_node_is_missing() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, &[200]).await;
        cluster.everywhere().delay(ms(40)).loss(0.15);
        let visits = VisitsClient::new(&site.web);
        let casts = (0..1000).map(|_| visits.record().cast().into_future());
        let newcomers = async {
            let mut nodes = Vec::new();
            for number in 0..6 {
                nodes.push(cluster.node(format!("new-{number}")).start().await);
            }
            nodes
        };
        let partial_view = timeout(6 * SECOND, async {
            while site.web.mesh().view().is_complete() {
                sleep(ms(1)).await;
            }
        });

        // A cast that spins keeps the virtual time from advancing, so the test would hang.
        let (results, _nodes, seen) = tokio::join!(join_all(casts), newcomers, partial_view);
        seen.expect("the packet loss must delay a record");
        assert_eq!(results.into_iter().find_map(Result::err), None);
    });
}

#[test]
fn casts_with_pick_wait_only_for_the_picked_node() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, &[HUNG_MS, 1]).await;
        let cast = async |selector| {
            let visits = VisitsClient::new(&site.web).with(|options| options.on(selector));
            visits.record().pick(|nodes| nodes.iter().next()).cast().await
        };
        for _ in 0..WINDOW {
            cast(sel!(&first)).await.unwrap();
        }
        timeout(ms(50), cast(sel!(&other))).await.unwrap().unwrap();
    });
}

#[test]
fn casts_that_wait_for_a_hung_provider_drain_into_one_that_joins() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, &[HUNG_MS]).await;
        let visits = VisitsClient::new(&site.web);
        let casts = (0..400).map(|_| visits.record().cast().into_future());
        let newcomer = async {
            sleep(ms(500)).await;
            let store = Store { work_ms: Arc::new(1000.into()), ..Store::default() };
            let node = cluster.node("db-new").start().await;
            node.serve(Service::new::<VisitsClient>(store)).await.unwrap();
            node
        };
        let (results, _node) = tokio::join!(join_all(casts), newcomer);
        assert_eq!(results.into_iter().find_map(Result::err), None);
    });
}

#[test]
fn timeout_and_no_wait_bound_the_wait_for_any_window() {
    for is_local in [false, true] {
        run(1, async |mut cluster| {
            let site = Site::start(&mut cluster, &[HUNG_MS]).await;
            let node = if is_local { &site.servers[0].0 } else { &site.web };
            let cast = async |window, options: fn(Options) -> Options| {
                let visits = VisitsClient::new(node).with(options);
                match window {
                    "provider" => visits.record().cast().await,
                    "explicit" => visits.record().cast().max_in_flight(4).await,
                    _ => VisitorClient::new(node).with(options).key("ada").greet().cast().await,
                }
            };
            for (window, credits) in [("explicit", 4), ("provider", WINDOW - 4), ("actor", WINDOW)]
            {
                for _ in 0..credits {
                    cast(window, Options::no_wait).await.unwrap();
                }

                let (result, waited) = timed(cast(window, Options::no_wait)).await;
                let error = result.unwrap_err();
                assert_matches!(error, CallError::Overloaded { .. }, "{window}: {error}");
                assert_eq!((error.executed(), waited), (Executed::No, Duration::ZERO));

                let (result, waited) = timed(cast(window, |it| it.timeout(ms(250)))).await;
                let error = result.unwrap_err();
                assert_matches!(error, CallError::Deadline(_), "{window}: {error}");
                assert_eq!((error.executed(), waited), (Executed::No, ms(250)));
            }
        });
    }
}

#[test]
fn concurrent_bulk_sender_waits_while_its_provider_makes_progress() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, &[900]).await;
        let visits = VisitsClient::new(&site.web);
        let results = join_all((0..400).map(|_| visits.record().cast().into_future())).await;
        assert!(results.iter().all(Result::is_ok));
        sleep(SECOND).await;
        assert_eq!(site.web.cast_counts().answered, 400);
    });
}

#[test]
fn casts_wait_for_a_handler_that_extends_its_deadline() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, &[0]).await;
        let visits = VisitsClient::new(&site.web);
        let results = join_all((0..3).map(|_| visits.export().cast().into_future())).await;
        assert_eq!(results, [Ok(()), Ok(()), Ok(())]);
        sleep(31 * SECOND).await;
        assert_eq!(site.web.cast_counts().answered, 3);
    });
}

#[test]
fn dropped_waiters_keep_no_slot_and_a_shutdown_ends_the_others() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, &[1000]).await;
        let visits = VisitsClient::new(&site.web);
        let burst = |count| join_all((0..count).map(|_| visits.record().cast().into_future()));
        timeout(ms(1500), burst(200)).await.unwrap_err();
        sleep(SECOND).await;
        timeout(ms(50), burst(WINDOW)).await.unwrap();

        // These would take over 30 s.
        let ((results, waited), _) = tokio::join!(timed(burst(8000)), cluster.shutdown(&site.web));
        assert!(waited < 30 * SECOND, "{waited:?}");
        let errors = Vec::from_iter(results.into_iter().filter_map(Result::err));
        assert!(errors.len() > 1000, "{}", errors.len());
        assert!(errors.iter().all(|error| error.executed() == Executed::No));
    });
}
