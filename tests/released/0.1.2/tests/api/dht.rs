//! The distributed hash table.

use nebula::dht::{Dht, DhtError, Provider, Providers, Publication, Record};
use nebula::testing::run;
use released_93d7a749::{SECOND, Shelf, StockClient, sorted, until};

#[test]
fn lookup_finds_the_live_publications() {
    run(1, async |mut cluster| {
        let first = cluster.node("db-1").tag("db").serve(Shelf(Some(1))).start().await;
        let second = cluster.node("db-2").tag("db").serve(Shelf(Some(2))).start().await;
        let web = cluster.node("web").start().await;
        cluster.settle().await;
        let record = Record::new("file/7").metadata("ssd").ttl(30 * SECOND);
        let publication: Publication = first.dht().publish(record).unwrap();
        let _other = second.dht().publish(String::from("file/7")).unwrap();
        for node in [&first, &second] {
            node.dht().flush().await.unwrap();
        }
        cluster.settle().await;

        let dht: Dht = web.dht();
        let providers: Providers = dht.lookup("file/7").await.unwrap();
        assert!(providers.is_complete() && !providers.is_truncated());
        let found = providers.iter().map(|it: &Provider| (&*it.name, it.node, &*it.metadata));
        assert_eq!(sorted(found), [("db-1", first.id(), &b"ssd"[..]), ("db-2", second.id(), b"")]);
        assert!(dht.lookup("file/8").await.unwrap().is_empty());

        drop(publication);
        until("the withdrawal", async || dht.lookup_fresh("file/7").await.unwrap().len() == 1)
            .await;
        let providers = dht.lookup_fresh("file/7").await.unwrap();
        assert_eq!(StockClient::new(&web).count().among(&providers).await, Ok(Some(2)));
    });
}

#[test]
fn invalid_records_have_typed_errors() {
    run(1, async |mut cluster| {
        let node = cluster.node("db").start().await;
        let error = |record: Record| node.dht().publish(record).unwrap_err();
        assert_eq!(error("".into()), DhtError::KeyLength(0));
        assert_eq!(error("nebula.mine".into()), DhtError::ReservedKey);
        assert_eq!(error(Record::new("a").ttl(0 * SECOND)), DhtError::Ttl(0 * SECOND));
        let large = Record::new("a").metadata(vec![0; 1 << 20]);
        assert_eq!(error(large), DhtError::MetadataLength(1 << 20));
        assert!(nebula::Error::from(DhtError::Leaf).find::<DhtError>().is_some());
    });
}
