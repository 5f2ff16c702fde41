//! `StoredCall` in CBOR, as a program or a jobs table keeps it.

use std::collections::BTreeSet;
use std::fs;

use macula::MemoryNetwork;
use nebula::call::StoredCall;
use nebula::codec::{self, Format};
use nebula::prelude::*;
use nebula::testing::run;
use nebula_federation::Bridge;
use stored::shop::{Office, carts, routed_clients};
use stored::{HOUR, Log, PATIENCE, SECOND, sample};
use tokio::time::sleep;

use crate::fixture::{Disk, Worker, lone_node, start_replicas, with_shop_releases};

fn stored_call(release: &str, name: &str) -> StoredCall {
    codec::decode(&fs::read(sample(release, name)).unwrap(), Format::Cbor).unwrap()
}

#[tokio::test]
async fn calls_keep_their_arguments_headers_and_actors() {
    for release in with_shop_releases(&["0.1.0"]) {
        let office = Office::default();
        let node = lone_node("new").tag("post").serve(office.clone()).serve(carts(&office.log));
        let node = node.start().await.unwrap();

        for (method, timeout) in [("send", 7), ("remind", 15)] {
            let call = stored_call(&release, &format!("{method}.cbor"));
            assert_eq!((call.method(), call.timeout()), (method, timeout * SECOND));
            call.make(&node, PATIENCE).await.unwrap();
        }
        assert_eq!(office.log.lines(), ["ada of acme", "ada is reminded"]);
        node.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn calls_keep_their_limits_and_the_origin_of_their_timeout() {
    #[service(global)]
    trait Tasks {
        #[api(idempotent, timeout = "3h")]
        async fn export(&self) {}
    }
    struct Patient;
    impl Tasks for Patient {}

    let [run, export] = ["run.cbor", "export.cbor"].map(|name| stored_call("0.1.1", name));
    assert!(run.is_fallible() && !export.is_fallible());
    assert_eq!(run.clone().with_default_timeout(9 * SECOND).timeout(), 9 * SECOND);
    assert_eq!(export.clone().with_default_timeout(9 * SECOND).timeout(), 2 * HOUR);

    let later = lone_node("later").start().await.unwrap();
    let limits = nebula::extend::jobs::limits_on(&later, &run);
    assert_eq!((limits.method, limits.service), (Some(4), Some(8)));
    later.serve(Patient).await.unwrap();
    assert_eq!(nebula::extend::jobs::timeout_on(&later, &export), 3 * HOUR);
    later.shutdown().await.unwrap();

    let log = Log::default();
    let node = lone_node("new").serve(Worker(log.clone())).start().await.unwrap();
    let job = nebula::extend::jobs::JobAttempt { id: 7, attempt: 2, max_attempts: 5 };
    nebula::extend::jobs::make_attempt(&node, &run, PATIENCE, job, None).await.0.unwrap();
    export.make(&node, PATIENCE).await.unwrap();
    assert_eq!(log.lines(), ["stored 2/5", "export"]);
    node.shutdown().await.unwrap();
}

#[test]
fn calls_keep_their_routing() {
    for release in with_shop_releases(&["0.1.4"]) {
        run(1, async |mut cluster| {
            let nodes = start_replicas(&mut cluster, &["a-1", "b-1", "c-1"], |node| node).await;
            let mut chosen = BTreeSet::new();
            for (file, client) in routed_clients(&nodes[0]) {
                let error = stored_call(&release, &file).make(&nodes[0], SECOND).await.unwrap_err();

                let expected = client.host().await.unwrap();
                let is_expected =
                    matches!(&error, CallError::App(name) if name.contains(&expected));
                assert!(is_expected, "{release}/{file}: {error:?} instead of {expected}");
                chosen.insert(expected);
            }
            assert_eq!(chosen.len(), 3, "without its options, each call would stay on `a-1`");
        });
    }
}

#[tokio::test(start_paused = true)]
async fn call_keeps_near_only() {
    let network = MemoryNetwork::new(1);
    let node = |realm: &str, name: &str, host: u8| {
        let node = Node::builder(name).realm(realm).cookie(format!("the secret of {realm}"));
        node.memory(network.clone(), ([10, 0, 0, host], 7000).into()).random_seed(host.into())
    };
    let office = node("hq", "office", 1).serve(Disk).start().await.unwrap();
    let shop = node("shop", "shop", 2).start().await.unwrap();

    let inner = node("hq", "hq-1", 3).seed("10.0.0.1:7000");
    let exporter = Bridge::builder("hq", inner, node("world", "hq-1", 4));
    let _exporter = exporter.export(["Files"]).start().await.unwrap();
    let inner = node("shop", "shop-1", 5).seed("10.0.0.2:7000");
    let outer = node("world", "shop-1", 6).seed("10.0.0.4:7000");
    let importer = Bridge::builder("shop", inner, outer);
    let _importer = importer.import(["Files@hq"]).start().await.unwrap();
    sleep(5 * SECOND).await;

    for (name, crosses) in [("far.cbor", true), ("near.cbor", false)] {
        let call = stored_call("0.1.3", name);
        assert_eq!(call.make(&shop, SECOND).await.is_ok(), crosses, "{name}");
        call.make(&office, SECOND).await.unwrap();
    }
}
