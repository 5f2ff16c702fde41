//! Error types without serde support, and how a transparent client converts failed calls to errors.

use std::assert_matches;
use std::convert::Infallible;
use std::error::Error;
use std::io::{self, ErrorKind};

use nebula::RemoteError;
use nebula::prelude::*;
use serde::{Deserialize, Serialize};

use super::pair;

type BoxError = Box<dyn Error + Send + Sync>;
type Unsendable<T> = Result<T, Box<dyn Error>>;
type Never = Infallible;

const CHAIN: &str = "cannot save: the disk is full";

#[derive(Debug, thiserror::Error)]
#[error("cannot save")]
pub(super) struct SaveError(#[source] io::Error);

pub(super) fn cannot_save() -> SaveError {
    SaveError(io::Error::new(ErrorKind::StorageFull, "the disk is full"))
}

#[derive(Debug, thiserror::Error, Deserialize, Serialize)]
enum StoreError {
    #[error("io")]
    Io(#[serde(with = "nebula::remote_error")] io::Error),
    #[error(transparent)]
    Other(#[serde(with = "nebula::remote_error")] anyhow::Error),
    #[error(transparent)]
    Parse(RemoteError),
    #[error("remote call failed")]
    Call(#[from] CallError),
}

#[service(global, transparent)]
trait Fails {
    #[api]
    async fn anyhow(&self) -> anyhow::Result<u8> {
        Err(cannot_save().into())
    }
    #[api]
    async fn eyre(&self) -> eyre::Result<u8> {
        Err(cannot_save().into())
    }
    #[api]
    async fn boxed(&self) -> Result<u8, BoxError> {
        Err(Box::new(cannot_save()))
    }
    #[api]
    async fn unsendable(&self) -> Unsendable<u8> {
        Err(Box::new(cannot_save()))
    }
    #[api]
    async fn io(&self) -> io::Result<u8> {
        Err(io::Error::new(ErrorKind::NotFound, cannot_save()))
    }
    #[api]
    async fn nebula(&self) -> nebula::Result<u8> {
        Err(RemoteError::new(cannot_save()).into())
    }
    #[api]
    async fn text(&self) -> Result<u8, String> {
        Err("no".into())
    }
    #[api]
    async fn variant(&self, number: u8) -> Result<u8, StoreError> {
        Err(match number {
            0 => StoreError::Io(ErrorKind::NotFound.into()),
            1 => StoreError::Other(cannot_save().into()),
            _ => StoreError::Parse(RemoteError::new(std::fmt::Error)),
        })
    }
}

#[service(global)]
trait Opaque {
    #[api]
    async fn own(&self) -> Result<u8, SaveError> {
        Err(cannot_save())
    }
    #[api]
    async fn literal(&self) -> Result<u8, &'static str> {
        Err("no")
    }
    #[api]
    async fn sure(&self) -> Result<u8, Never> {
        Ok(7)
    }
}

struct Broken;
impl Fails for Broken {}
impl Opaque for Broken {}

fn chain(error: &(dyn Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |&error| error.source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

async fn assert_own_errors(service: &impl Fails) {
    assert_eq!(format!("{:#}", service.anyhow().await.unwrap_err()), CHAIN);
    assert_eq!(format!("{:#}", service.eyre().await.unwrap_err()), CHAIN);
    assert_eq!(chain(&*service.boxed().await.unwrap_err()), CHAIN);
    assert_eq!(chain(&*service.unsendable().await.unwrap_err()), CHAIN);
    assert_eq!(chain(&service.nebula().await.unwrap_err()), CHAIN);
    assert_eq!(service.text().await.unwrap_err(), "no");
    let io = service.io().await.unwrap_err();
    assert_eq!((io.kind(), chain(&io).as_str()), (ErrorKind::NotFound, CHAIN));
    assert!(CallError::find(&io).is_none());
    let variant = async |number| service.variant(number).await.unwrap_err();
    assert_matches!(variant(0).await, StoreError::Io(io) if io.kind() == ErrorKind::NotFound);
    assert_eq!(chain(&variant(1).await), CHAIN);
    assert_eq!(variant(2).await.to_string(), std::fmt::Error.to_string());
}

#[tokio::test(start_paused = true)]
async fn errors_arrive_with_their_causes_as_in_a_direct_call() {
    let nodes = pair::<FailsClient>(Broken).await;
    assert_own_errors(&Broken).await;
    assert_own_errors(&FailsClient::new(&nodes.server)).await;
    assert_own_errors(&FailsClient::new(&nodes.caller)).await;
}

#[tokio::test(start_paused = true)]
async fn call_has_the_declared_error_if_it_can_be_rebuilt() {
    let nodes = pair::<FailsClient>(Broken).await;
    let client = FailsClient::new(&nodes.caller);
    let error: CallError<anyhow::Error> = client.anyhow().await.unwrap_err();
    assert_eq!(error.executed(), Executed::Yes);
    assert_eq!(format!("{:#}", error.flatten::<anyhow::Error>()), CHAIN);
    let error: CallError<io::Error> = client.io().await.unwrap_err();
    assert_eq!(io::Error::from(error).kind(), ErrorKind::NotFound);
    let _: CallError<RemoteError> = client.unsendable().await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn other_errors_arrive_as_remote_errors() {
    let nodes = pair::<OpaqueClient>(Broken).await;
    let client = OpaqueClient::new(&nodes.caller);
    let error: RemoteError = client.own().await.unwrap_err().split().unwrap();
    assert_eq!(format!("{error:#}"), CHAIN);
    let cause = error.source().unwrap().downcast_ref::<RemoteError>().unwrap();
    assert_eq!((error.io_kind(), cause.io_kind()), (None, Some(ErrorKind::StorageFull)));
    assert_eq!(client.literal().await.unwrap_err().to_string(), "no");
    let sure: Result<u8, CallError<Infallible>> = client.sure().await;
    assert_eq!(sure, Ok(7));
}

#[tokio::test(start_paused = true)]
async fn failed_call_is_found_in_each_error_type() {
    async fn check(service: &impl Fails) {
        let executed = |failure: Option<&CallError>| failure.map(CallError::executed);
        let no = Some(Executed::No);
        let error = service.anyhow().await.unwrap_err().context("outer");
        assert_eq!(executed(CallError::find(&error)), no);
        assert_eq!(executed(error.downcast_ref()), no);
        assert_eq!(executed(CallError::find(&service.eyre().await.unwrap_err())), no);
        assert_eq!(executed(CallError::find(&service.boxed().await.unwrap_err())), no);
        assert_eq!(executed(CallError::find(&service.unsendable().await.unwrap_err())), no);
        assert_eq!(executed(CallError::find(&service.nebula().await.unwrap_err())), no);
        let io = service.io().await.unwrap_err();
        assert_eq!(io.kind(), ErrorKind::NotConnected);
        assert_eq!(executed(CallError::find(&SaveError(io))), no);
        let own = service.variant(0).await.unwrap_err();
        assert_matches!(own, StoreError::Call(_));
        assert_eq!(executed(CallError::find(&anyhow::Error::new(own))), no);
        assert!(service.text().await.unwrap_err().contains("Fails.text"));
    }
    let nodes = pair::<OpaqueClient>(Broken).await;
    check(&FailsClient::new(&nodes.caller).with(nebula::Options::no_wait)).await;
}

/// A failed nested call becomes an application error. Otherwise the caller would read "did not run"
/// as referring to the outer method.
#[tokio::test(start_paused = true)]
async fn failed_call_of_a_handler_is_the_methods_own_error() {
    let nodes = pair::<OpaqueClient>(Broken).await;
    let unserved = FailsClient::new(&nodes.caller).with(nebula::Options::no_wait);
    let relay = FailsClient::local(unserved);
    let error = Fails::anyhow(&relay).await.unwrap_err();
    assert!(error.to_string().contains("Fails.anyhow"), "{error}");
    assert!(CallError::find(&error).is_none());
    assert!(CallError::find(&Fails::io(&relay).await.unwrap_err()).is_none());
    assert!(CallError::find(&Fails::nebula(&relay).await.unwrap_err()).is_none());
}
