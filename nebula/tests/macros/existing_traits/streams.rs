//! Streams that are boxed, or behind aliases.

use std::assert_matches;
use std::error::Error;
use std::io;
use std::pin::Pin;
use std::sync::Arc;

use async_trait::async_trait;
use futures_util::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use nebula::__private::Service as _;
use nebula::Service;
use nebula::prelude::*;
use nebula::testing::TestRealm;

use super::pair;

type Fallible<T> = Result<T, Box<dyn Error>>;
type AppResult<T> = Result<T, String>;
type Numbers = BoxStream<'static, u8>;
type Rows<'a> = Pin<Box<dyn Stream<Item = anyhow::Result<u8>> + Send + 'a>>;
type Opened = anyhow::Result<Rows<'static>>;

#[service(global)]
trait Aliased {
    #[api]
    async fn opaque(&self, count: u8) -> AppResult<impl Stream<Item = u8>> {
        if count == 0 { Err("none".into()) } else { Ok(stream::iter(0..count)) }
    }
    #[api(idle = "1s")]
    async fn numbers(&self) -> Numbers {
        Box::pin(stream::iter([1, 2]))
    }
    #[api]
    async fn unsendable(&self, text: &str) -> Fallible<impl Stream<Item = Fallible<u8>>> {
        Ok(stream::iter(text.split(',')).map(|number| Ok(number.parse()?)))
    }
    #[api]
    fn direct(&self) -> impl Stream<Item = u8> {
        stream::iter([3])
    }
}

#[service(global, transparent)]
#[async_trait]
trait Table {
    #[api]
    async fn open(&self, exists: bool) -> Opened;
    #[api]
    async fn scan<'a>(&'a self, from: &'a u8) -> anyhow::Result<Rows<'a>>;
    #[api]
    fn watch(&self) -> BoxStream<'_, io::Result<u8>>;
    #[api]
    async fn sum(&self, parts: BoxStream<'static, io::Result<u8>>) -> io::Result<u8>;
}

struct Memory(Vec<u8>);

impl Aliased for Memory {}

#[async_trait]
impl Table for Memory {
    async fn open(&self, exists: bool) -> Opened {
        anyhow::ensure!(exists, "no table");
        Ok(stream::iter([Ok(1), Err(anyhow::anyhow!("bad row")), Ok(2)]).boxed())
    }

    async fn scan<'a>(&'a self, from: &'a u8) -> anyhow::Result<Rows<'a>> {
        Ok(stream::iter(self.0.iter().filter(move |row| *row >= from).map(|row| Ok(*row))).boxed())
    }

    fn watch(&self) -> BoxStream<'_, io::Result<u8>> {
        stream::iter(&self.0).map(|row| Ok(*row)).boxed()
    }

    async fn sum(&self, parts: BoxStream<'static, io::Result<u8>>) -> io::Result<u8> {
        parts.try_fold(0, async |sum, part| Ok(sum + part)).await
    }
}

async fn texts<E: ToString>(items: impl Stream<Item = Result<u8, E>>) -> Vec<String> {
    items.map(|item| item.map_or_else(|error| error.to_string(), |n| n.to_string())).collect().await
}

#[tokio::test(start_paused = true)]
async fn streams_are_found_behind_aliases() {
    let nodes = pair::<AliasedClient>(Memory(Vec::new())).await;
    for client in [&nodes.server, &nodes.caller].map(AliasedClient::new) {
        assert_eq!(texts(client.opaque(2).await.unwrap()).await, ["0", "1"]);
        assert_eq!(client.opaque(0).await.unwrap_err(), CallError::App("none".to_owned()));
        assert_eq!(texts(client.numbers().await.unwrap()).await, ["1", "2"]);
        let parsed = texts(client.unsendable("1,x").await.unwrap()).await;
        assert_eq!(parsed, ["1", "invalid digit found in string"]);
        assert_eq!(texts(client.direct().await.unwrap()).await, ["3"]);
    }
}

#[tokio::test(start_paused = true)]
async fn transparent_client_returns_the_declared_streams() {
    let memory: Arc<dyn Table> = Arc::new(Memory(vec![1, 2, 3]));
    let nodes = pair(Arc::clone(&memory)).await;
    let client: Arc<dyn Table> = Arc::new(TableClient::new(&nodes.caller));
    for table in [&memory, &client] {
        assert_eq!(texts(table.open(true).await.unwrap()).await, ["1", "bad row", "2"]);
        assert_eq!(table.open(false).await.err().unwrap().to_string(), "no table");
        assert_eq!(texts(table.scan(&2).await.unwrap()).await, ["2", "3"]);
        assert_eq!(texts(table.watch()).await, ["1", "2", "3"]);
        assert_eq!(table.sum(stream::iter([Ok(1), Ok(2)]).boxed()).await.unwrap(), 3);
        let broken = stream::iter([Ok(1), Err(io::Error::other("torn"))]).boxed();
        assert!(table.sum(broken).await.unwrap_err().to_string().contains("torn"));
    }
    nodes.server.shutdown().await.unwrap();
    let lost: Vec<_> = client.watch().collect().await;
    assert_matches!(&lost[..], [Err(error)] if CallError::find(error).is_some(), "{lost:?}");
}

#[test]
fn boxed_stream_has_the_signature_of_an_opaque_one() {
    let [.., watch, sum] = TableClient::INFO.methods() else { panic!("expected four methods") };
    assert_eq!(watch.signature(), "()->impl Stream<Item=io::Result<u8>>");
    assert_eq!(sum.signature(), "(Incoming<u8>)->io::Result<u8>");
}

#[tokio::test(start_paused = true)]
async fn dropping_an_aliased_stream_cancels_its_handler() {
    #[service(global)]
    trait Endless {
        #[api]
        async fn numbers(&self) -> Numbers;
    }
    impl Endless for tokio::sync::watch::Sender<()> {
        async fn numbers(&self) -> Numbers {
            let alive = self.subscribe();
            stream::repeat_with(move || u8::from(alive.has_changed().is_ok())).boxed()
        }
    }
    let streams = tokio::sync::watch::Sender::new(());
    let nodes = pair(streams.clone()).await;
    let mut numbers = EndlessClient::new(&nodes.caller).numbers().await.unwrap();
    assert_eq!((numbers.next().await, streams.receiver_count()), (Some(Ok(1)), 1));
    drop(numbers);
    tokio::time::timeout(std::time::Duration::from_secs(5), streams.closed()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn keyed_service_takes_borrowed_arguments_and_returns_foreign_errors_and_streams() {
    #[service(global, keyed)]
    #[async_trait]
    trait Log {
        #[api]
        async fn append(&mut self, rows: &[u8]) -> Fallible<usize>;
        #[api]
        async fn read(&self) -> Rows<'_>;
    }
    #[async_trait]
    impl Log for Memory {
        async fn append(&mut self, rows: &[u8]) -> Fallible<usize> {
            self.0.push(*rows.first().ok_or("no rows")?);
            Ok(self.0.len())
        }
        async fn read(&self) -> Rows<'_> {
            stream::iter(&self.0).map(|row| Ok(*row)).boxed()
        }
        async fn on_leave(&mut self, _: nebula::keyed::LeaveReason) {}
    }
    let _: Box<dyn Log> = Box::new(Memory(Vec::new()));
    let logs = Service::keyed(|_: String| async { Ok::<_, String>(Memory(Vec::new())) });
    let node = TestRealm::new().node("a").start().await.unwrap();
    node.serve(logs).await.unwrap();
    let log = LogClient::new(&node).key("a");
    assert_eq!(log.append(&[7]).await.unwrap(), 1);
    assert_eq!(log.append(&[]).await.unwrap_err().to_string(), "no rows");
    assert_eq!(texts(log.read().await.unwrap()).await, ["7"]);
}
