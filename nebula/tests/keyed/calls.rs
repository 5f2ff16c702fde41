//! Calls to actors: sequential execution, keys and errors.

use std::assert_matches;

use futures_util::future::join_all;
use macula::rpc::{DeadlineBudget, Request, RpcError};
use nebula::call::Executed;
use nebula::call::KEY_HEADER;
use nebula::keyed::Key;
use nebula::plugin::{Around, Plugin, Refusal};
use nebula::prelude::*;
use nebula::stream::Incoming;
use nebula::testing::ms;
use nebula::{CallError, Service, ServiceError, plugin, stream};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::keyed::fixture::{CounterClient, Database, SECOND, home, run, start};

#[test]
fn calls_run_sequentially_per_key_and_concurrently_across_keys() {
    run(1, async |mut cluster, database| {
        let (_nodes, shop) = start(&mut cluster, &database, &["a", "b", "c"]).await;
        let counters = CounterClient::new(&shop);
        let keys: Vec<_> = (0..12).map(|key| counters.key(key)).collect();
        join_all(keys.iter().map(|counter| counter.get().into_future())).await;
        let began = Instant::now();
        let five = async |counter: &CounterClient<_>| {
            join_all([500, 10, 200, 0, 290].map(|time| counter.add(time).into_future())).await
        };
        for counts in join_all(keys.iter().map(five)).await {
            assert_eq!(counts, [1, 2, 3, 4, 5].map(Ok));
        }
        assert!((SECOND..2 * SECOND).contains(&began.elapsed()), "{:?}", began.elapsed());
        assert_eq!(database.books().made.len(), 12);
        let mut homes: Vec<_> = (0..12).map(|key| home(&cluster, &key.to_string()).id()).collect();
        homes.sort();
        homes.dedup();
        assert_eq!(homes.len(), 3);
    });
}

#[test]
fn activation_sends_no_message_when_membership_is_stable() {
    run(2, async |mut cluster, database| {
        let (nodes, shop) = start(&mut cluster, &database, &["a", "b", "c"]).await;
        let questions = || -> u64 {
            let calls = nodes.iter().flat_map(|node| node.mesh().served_calls());
            calls
                .filter(|it| it.service == "nebula.keys.Counter" && it.method == "message")
                .map(|it| it.counts.ended)
                .sum()
        };
        for key in 0..100 {
            CounterClient::new(&shop).key(key).get().await.unwrap();
        }
        assert_eq!(questions(), 0);
    });
}

#[test]
fn call_by_name_with_the_key_header_goes_directly_to_the_actor() {
    run(3, async |mut cluster, database| {
        let (nodes, shop) = start(&mut cluster, &database, &["a", "b", "c"]).await;
        for key in ["ada", "bob", "eve", "zoë", "tom"] {
            CounterClient::new(&shop).key(key).note().await.unwrap();
            for (count, caller) in (2..).zip(nodes.iter().chain([&shop])) {
                let call = caller.call_raw("Counter", "note", json!([])).header(KEY_HEADER, key);
                assert_eq!(call.await, Ok(json!(count)));
            }
        }
        let calls = nodes.iter().flat_map(|node| node.mesh().served_calls());
        assert_eq!(calls.map(|it| it.counts.failed + it.counts.refused).sum::<u64>(), 0);
        assert!(shop.cluster().describe("Counter").await.unwrap().keyed);
    });
}

/// The same contract without `keyed`.
#[service(global, name = "Counter")]
trait UnkeyedCounter {
    #[api]
    async fn note(&self) -> u64;
}

#[test]
fn call_reaches_the_actor_when_it_is_sent_to_another_node_first() {
    run(4, async |mut cluster, database| {
        let (nodes, shop) = start(&mut cluster, &database, &["a", "b"]).await;
        CounterClient::new(&shop).key("ada").note().await.unwrap();
        let other = nodes.iter().find(|node| node.id() != home(&cluster, "ada").id()).unwrap();
        let unkeyed =
            UnkeyedCounterClient::new(&shop).with(|options| options.header(KEY_HEADER, "ada"));
        let refused = unkeyed.note().to(other.id()).timeout(SECOND).await.unwrap_err();
        assert_eq!(refused.executed(), Executed::No, "{refused:#}");
        assert_eq!(unkeyed.note().await, Ok(2));
        assert_eq!(database.books().made, ["ada"]);
    });
}

#[test]
fn call_is_denied_with_advice_when_its_key_is_missing_empty_or_too_long() {
    run(5, async |mut cluster, database| {
        let (_nodes, shop) = start(&mut cluster, &database, &["a", "b"]).await;
        let without = UnkeyedCounterClient::new(&shop).note().await.unwrap_err();
        let status = without.denial().unwrap();
        assert_eq!((status.code(), status.http()), ("key_required", 400));
        assert!(without.to_string().contains("the `nebula-key` header"), "{without}");
        let counters = CounterClient::new(&shop);
        for key in [String::new(), "x".repeat(257)] {
            let typed = counters.key(&key).get().await.unwrap_err();
            assert_eq!(typed.denial().unwrap().code(), "invalid_key");
            assert!(typed.to_string().contains("`: the call was rejected before it"), "{typed}");
            let raw = shop.call_raw("Counter", "get", json!([])).header(KEY_HEADER, &key).await;
            assert_eq!(raw.unwrap_err().denial().unwrap().code(), "invalid_key");
        }
        assert_eq!(counters.key("x".repeat(256)).get().await, Ok(0));
    });
}

#[test]
fn failed_activation_fails_the_call_and_caches_nothing() {
    run(6, async |mut cluster, database| {
        let (nodes, shop) = start(&mut cluster, &database, &["a", "b"]).await;
        for caller in nodes.iter().chain([&shop]) {
            for (key, code) in [("missing", Some("not_found")), ("panics", None)] {
                let error = CounterClient::new(caller).key(key).get().await.unwrap_err();
                assert_eq!(error.denial().map(|status| status.code()), code, "{error:#}");
                assert_eq!(error.executed(), Executed::No);
                assert!(cluster.nodes_with_object("Counter", key).is_empty());
            }
        }
    });
}

#[test]
fn call_is_overloaded_when_the_mailbox_is_full() {
    run(7, async |mut cluster, database| {
        let node = database.start_with(&mut cluster, "a", |service| service.mailbox(64)).await;
        let ada = CounterClient::new(&node).key("ada");
        ada.get().await.unwrap();
        let ended = join_all((0..66).map(|_| ada.add(20).into_future())).await;
        assert!(ended[..65].iter().all(Result::is_ok));
        assert_matches!(ended[65], Err(CallError::Overloaded { .. }), "{:?}", ended[65]);
    });
}

#[test]
fn call_that_times_out_in_the_mailbox_does_not_run_and_keeps_the_actor() {
    run(8, async |mut cluster, database| {
        let (nodes, shop) = start(&mut cluster, &database, &["a"]).await;
        for caller in [&shop, &nodes[0]] {
            let ada = CounterClient::new(caller).key("ada");
            let (slow, late) = (ada.add(3000), ada.note().timeout(SECOND));
            let (slow, late) = tokio::join!(slow.into_future(), late.into_future());
            let late = late.unwrap_err();
            assert_matches!(late, CallError::Deadline(_), "{late:#}");
            assert_eq!(late.executed(), Executed::No);
            assert_eq!(ada.get().await.unwrap(), slow.unwrap());
        }
        assert_eq!(database.books().made, ["ada"]);
    });
}

#[test]
fn call_cycle_between_actors_is_denied() {
    run(9, async |mut cluster, database| {
        let (_nodes, shop) = start(&mut cluster, &database, &["a", "b", "c"]).await;
        let ada = CounterClient::new(&shop).key("ada");
        let visit = async |keys: &str| ada.visit(keys.split(' ').map(Into::into).collect()).await;
        for cycle in ["ada", "bob ada", "bob eve bob", "1 2 3 4 5 6 7 ada"] {
            assert_eq!(visit(cycle).await, Ok(Some("call_cycle".into())), "{cycle}");
        }
        assert_eq!(visit("1 2 3 4 5 6 7 8 9 10").await, Ok(None));
    });
}

#[test]
fn call_that_waits_for_a_busy_actor_is_told_so() {
    run(17, async |mut cluster, database| {
        let (nodes, shop) = start(&mut cluster, &database, &["a"]).await;
        for caller in [&shop, &nodes[0]] {
            let ada = CounterClient::new(caller).key("ada");
            ada.add(8000).timeout(10 * SECOND).cast().await.unwrap();
            let error = ada.note().timeout(5 * SECOND).await.unwrap_err().to_string();
            assert!(error.contains("waiting for its actor"), "{error}");
            sleep(5 * SECOND).await;
        }
    });
}

#[test]
fn chain_of_casts_to_an_actor_outlasts_the_first_deadline() {
    run(18, async |mut cluster, database| {
        let (_nodes, shop) = start(&mut cluster, &database, &["a", "b"]).await;
        CounterClient::new(&shop).key("ada").step(49).await.unwrap();
        sleep(25 * SECOND).await;
        let books = database.books();
        assert_eq!((books.saved["ada"], books.made.len()), (50, 1));
    });
}

#[test]
fn actor_can_cast_to_itself() {
    run(10, async |mut cluster, database| {
        let (_nodes, shop) = start(&mut cluster, &database, &["a", "b"]).await;
        let ada = CounterClient::new(&shop).key("ada");
        ada.add_later().await.unwrap();
        assert_eq!(ada.get().await, Ok(1));
    });
}

#[test]
fn stream_keeps_exclusive_access_while_it_sends_items() {
    run(11, async |mut cluster, database| {
        let (_nodes, shop) = start(&mut cluster, &database, &["a"]).await;
        let ada = CounterClient::new(&shop).key("ada");
        let mut counts = ada.count_to(3).await.unwrap();
        let read = async {
            for count in 1..=3 {
                assert_eq!(counts.next().await, Some(Ok(count)));
            }
            assert_eq!(counts.next().await, None);
        };
        assert_eq!(tokio::join!(ada.note().into_future(), read).0, Ok(4));
    });
}

#[test]
fn node_keeps_its_actors_after_a_malformed_message() {
    run(15, async |mut cluster, database| {
        let (nodes, shop) = start(&mut cluster, &database, &["a"]).await;
        let ada = CounterClient::new(&shop).key("ada");
        ada.note().await.unwrap();
        let record = shop.mesh().record(&nodes[0].id()).unwrap();
        let hidden = record.services.iter().find(|it| it.name == "nebula.keys.Counter").unwrap();
        let bodies = [vec![], vec![0, 9], vec![0, 1, 0xff, 0xff, 0x7f], vec![0; 80_000]];
        let methods = [&hidden.methods[0], &hidden.methods[2]];
        for (method, body) in
            methods.into_iter().flat_map(|it| bodies.clone().map(|body| (it, body)))
        {
            let request = Request {
                method: method.id,
                key: method.key,
                body: body.into(),
                headers: Default::default(),
                term: DeadlineBudget::fixed(Instant::now() + SECOND),
                moved: None,
                sent: None,
                leave_if_silent: false,
                is_paced: false,
            };
            let answer = shop.mesh().call_to(nodes[0].id(), request).await.result;
            assert_matches!(answer, Err(RpcError::Malformed(_)));
        }
        assert_eq!(ada.note().await, Ok(2));
    });
}

#[service(keyed)]
trait Draft {
    #[api]
    async fn write(&mut self, cx: &Context, words: Incoming<String>) -> String;
}

impl Draft for String {
    async fn write(&mut self, _: &Context, mut words: Incoming<String>) -> String {
        while let Some(word) = words.next().await {
            self.push_str(&word);
        }
        self.clone()
    }
}

#[test]
fn each_node_has_its_own_actors_when_the_service_is_not_global() {
    run(16, async |mut cluster, _| {
        let drafts = || Service::keyed(|key: String| async { Ok::<_, String>(key) });
        for name in ["a", "b"] {
            let node = cluster.node(name).serve_fresh(drafts).start().await;
            cluster.settle().await;
            let draft = DraftClient::new(&node).key("Dear");
            let write = |word: &str| draft.write(stream::iter([word.to_owned()])).into_future();
            let written = tokio::join!(write(" Ada"), write(","));
            assert_eq!(written, (Ok("Dear Ada".into()), Ok("Dear Ada,".into())));
        }
    });
}

struct Wrapper;

#[plugin]
impl Plugin for Wrapper {
    async fn around(&self, mut call: Around<'_>) -> Result<(), Refusal> {
        call.next().await
    }
}

#[test]
fn rejection_reports_not_executed_when_a_plugin_wraps_the_call() {
    run(12, async |mut cluster, database| {
        let node = database.start_with(&mut cluster, "a", |it| it.plugin(Wrapper)).await;
        let counters = CounterClient::new(&node);
        assert_eq!(counters.key("ada").add(1).await, Ok(1));
        let error = counters.key("missing").get().await.unwrap_err();
        assert_eq!((error.denial().unwrap().code(), error.executed()), ("not_found", Executed::No));
    });
}

#[tokio::test(start_paused = true)]
async fn local_client_calls_its_single_actor_for_any_key() {
    let counters = CounterClient::local(Database::default().load(Key::detached("ada")));
    let (ada, bob) = (counters.key("ada"), counters.key("bob"));
    let both = tokio::join!(ada.add(100).into_future(), bob.add(1).into_future());
    assert_eq!(both, (Ok(1), Ok(2)));
    assert_matches!(ada.panic().await, Err(CallError::Panicked { .. }));
    assert!(ada.get().await.unwrap_err().to_string().contains("was dropped"));
}

struct Plain;

impl UnkeyedCounter for Plain {
    async fn note(&self) -> u64 {
        0
    }
}

#[test]
fn service_does_not_start_with_invalid_settings() {
    run(13, async |mut cluster, database| {
        let (_nodes, shop) = start(&mut cluster, &database, &["a"]).await;
        let not_keyed = shop.serve(Service::new(Plain).mailbox(1)).await.unwrap_err();
        assert_matches!(not_keyed, ServiceError::NotKeyed("mailbox"), "{not_keyed}");
        let long = shop.serve(database.service().name("n".repeat(117))).await.unwrap_err();
        assert!(long.to_string().contains("1 to 116 bytes"), "{long}");
    });
}

#[test]
fn report_lists_the_busiest_actors_first() {
    run(14, async |mut cluster, database| {
        let (nodes, shop) = start(&mut cluster, &database, &["a"]).await;
        for key in ["bob", "ada", "eve", "ada", "bob", "ada"] {
            CounterClient::new(&shop).key(key).get().await.unwrap();
        }
        let listed = async |key, most| {
            let report = shop.cluster().objects(nodes[0].id(), "Counter", key, most).await;
            let report = report.unwrap().unwrap();
            assert_eq!((report.count, report.max_objects), (3, 100_000));
            report.busiest.into_iter().map(|it| (it.key, it.calls)).collect::<Vec<_>>()
        };
        assert_eq!(listed(None, 2).await, [("ada".into(), 3), ("bob".into(), 2)]);
        assert_eq!(listed(Some("eve"), 2).await, [("eve".into(), 1)]);
        let report = shop.cluster().report(nodes[0].id()).await.unwrap();
        assert_eq!(report.services[0].objects.as_ref().unwrap().busiest[0].key, "ada");
        sleep(20 * SECOND + ms(500)).await;
        assert_eq!(listed(Some("ada"), 1).await, [("ada".into(), 0)]);
        assert_eq!(shop.cluster().objects(nodes[0].id(), "Other", None, 1).await, Ok(None));
    });
}
