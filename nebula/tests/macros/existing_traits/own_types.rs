//! Inherited associated types, aliases that take `Self`, and the user's own streams and wrappers.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use nebula::stream::Stream;
use nebula::{api, service};
use serde::{Deserialize, Serialize};

use super::pair;

trait Fallible {
    type Error;
}

type ShelfOf<D> = <D as Depot>::Shelf;

#[derive(Deserialize, Serialize)]
struct Request<T>(T);

struct ParcelStream(BoxStream<'static, Result<u8, String>>);

impl From<BoxStream<'static, Result<u8, String>>> for ParcelStream {
    fn from(parcels: BoxStream<'static, Result<u8, String>>) -> Self {
        Self(parcels)
    }
}

impl Stream for ParcelStream {
    type Item = Result<u8, String>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(cx)
    }
}

#[service(global, transparent, types = "Error = String, Shelf = u8, ShelfOf<Self> = u8")]
trait Depot: Fallible {
    type Shelf;

    #[api]
    async fn weigh(&self, parcel: Request<u8>) -> Result<u8, <Self as Fallible>::Error>;
    #[api]
    async fn list(&self, shelf: ShelfOf<Self>) -> Result<ParcelStream, Self::Error>;
    #[api]
    fn arrivals(&self) -> ParcelStream;
}

impl Fallible for DepotClient {
    type Error = String;
}

struct Warehouse;

impl Fallible for Warehouse {
    type Error = String;
}

impl Depot for Warehouse {
    type Shelf = u8;

    async fn weigh(&self, parcel: Request<u8>) -> Result<u8, String> {
        Ok(parcel.0 * 2)
    }

    async fn list(&self, shelf: u8) -> Result<ParcelStream, String> {
        if shelf == 1 { Ok(self.arrivals()) } else { Err("no such shelf".into()) }
    }

    fn arrivals(&self) -> ParcelStream {
        stream::iter([Ok(7), Err("damaged".into())]).boxed().into()
    }
}

#[tokio::test]
async fn transparent_client_returns_inherited_errors_and_own_streams() {
    let pair = pair(Warehouse).await;
    let depot = DepotClient::new(&pair.caller);
    assert_eq!(Depot::weigh(&depot, Request(4)).await, Ok(8));
    assert_eq!(Depot::list(&depot, 2).await.err().as_deref(), Some("no such shelf"));
    for parcels in [Depot::list(&depot, 1).await.unwrap(), Depot::arrivals(&depot)] {
        assert_eq!(parcels.collect::<Vec<_>>().await, [Ok(7), Err("damaged".into())]);
    }
}
