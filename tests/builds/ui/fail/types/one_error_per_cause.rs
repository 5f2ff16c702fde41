//! Each trait has one mistake, which affects several methods.

use nebula::prelude::*;

struct Opaque;

#[service]
trait Unserializable {
    #[api]
    async fn put(&self, id: u64, value: Opaque);
    #[api]
    async fn put_all(&self, values: Vec<Opaque>);
    #[api]
    async fn get(&self) -> Option<Opaque>;
    #[api]
    async fn take(&self) -> Result<Opaque, String>;
    #[api]
    async fn swap(&self, values: Incoming<Opaque>) -> impl Stream<Item = Opaque>;
}

#[derive(serde::Deserialize, serde::Serialize)]
struct Failure;

type DbResult<T> = Result<T, Failure>;

#[service(transparent)]
trait NoConversion {
    #[api]
    async fn count(&self) -> DbResult<u64>;
    #[api]
    async fn name(&self) -> DbResult<String>;
}

#[service(transparent)]
trait NoResult {
    #[api]
    async fn opened(&self);
    #[api]
    async fn count(&self) -> u64;
}

#[service(transparent)]
trait NoBody {
    #[api]
    async fn count(&self) -> nebula::Result<u64>;
    fn name(&self) -> String;
    fn port(&self) -> u16;
}

trait Fallible {
    type Error;
}

#[service]
trait Inherited: Fallible {
    #[api]
    async fn count(&self) -> Result<u64, Self::Error>;
    #[api]
    async fn report(&self, error: <Self as Fallible>::Error);
}

type ErrorOf<T> = <T as Fallible>::Error;

#[service]
trait Aliased: Fallible {
    #[api]
    async fn count(&self) -> Result<u64, ErrorOf<Self>>;
    #[api]
    async fn report(&self, error: ErrorOf<Self>);
}

mod tonic {
    pub struct Request<T>(T);
    pub struct Response<T>(T);
}

#[service]
trait Grpc {
    #[api]
    async fn name(&self, id: tonic::Request<u64>) -> Result<tonic::Response<String>, String>;
    #[api]
    async fn id(&self, name: tonic::Request<String>) -> Result<tonic::Response<u64>, String>;
}

fn main() {}
