//! Existing traits as services, and errors that are not serializable.

use std::io;
use std::num::ParseIntError;
use std::sync::Arc;

use async_trait::async_trait;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use nebula::RemoteError;
use nebula::prelude::*;
use nebula::testing::run;
use serde::{Deserialize, Serialize};

#[derive(Debug, Deserialize, Serialize, thiserror::Error)]
enum StoreError {
    #[error("cannot read")]
    Io(#[serde(with = "nebula::remote_error::via_io")] io::Error),
    #[error(transparent)]
    Other(#[from] RemoteError),
    #[error("cannot call")]
    Call(#[from] CallError),
}

#[service(global, transparent, client = RemoteWords)]
#[async_trait]
trait Words: std::fmt::Debug + Send + Sync {
    #[api(idempotent)]
    async fn join(&self, words: &[&str], separator: Option<&str>) -> anyhow::Result<String>;
    #[api]
    async fn parse(&self, word: &str) -> Result<u8, StoreError>;
    #[api]
    fn letters(&self, word: String) -> BoxStream<'_, io::Result<char>>;

    async fn twice(&self, word: &str) -> anyhow::Result<String> {
        self.join(&[word, word], None).await
    }
}

#[derive(Debug)]
struct Dictionary;

#[async_trait]
impl Words for Dictionary {
    async fn join(&self, words: &[&str], separator: Option<&str>) -> anyhow::Result<String> {
        anyhow::ensure!(!words.is_empty(), "no words");
        Ok(words.join(separator.unwrap_or_default()))
    }

    async fn parse(&self, word: &str) -> Result<u8, StoreError> {
        if word.is_empty() {
            return Err(StoreError::Io(io::ErrorKind::UnexpectedEof.into()));
        }
        Ok(word.parse::<u8>().map_err(RemoteError::new)?)
    }

    fn letters(&self, word: String) -> BoxStream<'_, io::Result<char>> {
        stream::iter(Vec::from_iter(word.chars().map(Ok))).boxed()
    }
}

#[test]
fn transparent_client_replaces_a_trait_object() {
    run(1, async |mut cluster| {
        let server = cluster.node("server").start().await;
        server.serve(Arc::new(Dictionary) as Arc<dyn Words>).await.unwrap();
        let app = cluster.node("app").start().await;
        cluster.settle().await;
        let words: Arc<dyn Words> = Arc::new(RemoteWords::new(&app));

        assert_eq!(words.join(&["a", "b"], Some("-")).await.unwrap(), "a-b");
        assert_eq!(words.twice("ab").await.unwrap(), "abab");
        assert_eq!(words.letters("ab".into()).map(Result::unwrap).collect::<String>().await, "ab");
        let error = words.join(&[], None).await.unwrap_err();
        assert!(error.to_string() == "no words" && CallError::find(&error).is_none());
        assert!(matches!(words.parse("x").await, Err(StoreError::Other(_))));
        let error: StoreError = RemoteWords::new(&app).parse("").await.unwrap_err().flatten();
        assert!(matches!(error, StoreError::Io(it) if it.kind() == io::ErrorKind::UnexpectedEof));

        cluster.shutdown(&server).await.unwrap();
        cluster.settle().await;
        let error = words.twice("a").await.unwrap_err();
        assert_eq!(CallError::find(&error).unwrap().executed(), Executed::No);
        assert!(matches!(words.parse("7").await, Err(StoreError::Call(_))));
    });
}

#[service(global, types = "Id = u64, Error = io::Error")]
trait Repository<Id: Send + Sync> {
    type Error;

    #[api]
    fn load(&self, id: &Id) -> impl Future<Output = Result<String, Self::Error>>;
    #[api]
    async fn number(&self, text: impl Into<String> + Send) -> Result<u8, ParseIntError>;
    #[api]
    async fn kind(self: Arc<Self>) -> &'static str;
}

struct Files;

impl Repository<u64> for Files {
    type Error = io::Error;

    async fn load(&self, _: &u64) -> io::Result<String> {
        Err(io::ErrorKind::NotFound.into())
    }

    async fn number(&self, text: impl Into<String> + Send) -> Result<u8, ParseIntError> {
        text.into().parse()
    }

    async fn kind(self: Arc<Self>) -> &'static str {
        "files"
    }
}

#[test]
fn generic_trait_is_served_with_concrete_types() {
    run(1, async |mut cluster| {
        cluster.node("server").serve(Files).start().await;
        let app = cluster.node("app").start().await;
        cluster.settle().await;
        let files = RepositoryClient::new(&app);

        let error: io::Error = files.load(&7).await.unwrap_err().into_app();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        assert_eq!(files.number("7").await.unwrap(), 7);
        let error: CallError<RemoteError> = files.number("x").await.unwrap_err();
        assert!(matches!(error, CallError::App(remote) if remote.io_kind().is_none()));
        assert_eq!(files.kind().await, Ok(String::from("files")));
    });
}
