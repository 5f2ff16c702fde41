//! New forms and options of `#[service]` and `#[event]`.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::stream::{self, BoxStream, StreamExt as _};
use nebula::call::Executed;
use nebula::testing::run;
use nebula::{Stream, api, service};

trait Backend {
    type Error;
}

type IdOf<A> = <A as Archive>::Id;

struct Pages(BoxStream<'static, Result<u32, String>>);

impl From<BoxStream<'static, Result<u32, String>>> for Pages {
    fn from(pages: BoxStream<'static, Result<u32, String>>) -> Self {
        Self(pages)
    }
}

impl Stream for Pages {
    type Item = Result<u32, String>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.as_mut().poll_next(cx)
    }
}

#[service(global, transparent, types = "Error = String, Id = u32, IdOf<Self> = u32")]
trait Archive: Backend {
    type Id;

    #[api]
    async fn read(&self, id: IdOf<Self>) -> Result<Pages, Self::Error>;
}

impl Backend for ArchiveClient {
    type Error = String;
}

struct Cellar;

impl Backend for Cellar {
    type Error = String;
}

impl Archive for Cellar {
    type Id = u32;

    async fn read(&self, id: u32) -> Result<Pages, String> {
        if id == 0 { Err("lost".into()) } else { Ok(Pages(stream::iter([Ok(id)]).boxed())) }
    }
}

#[test]
fn transparent_client_has_inherited_types_and_returns_own_streams() {
    run(1, async |mut cluster| {
        cluster.node("cellar").serve_as::<ArchiveClient>(Cellar).start().await;
        let web = cluster.node("web").start().await;
        let archive = ArchiveClient::new(&web);
        cluster.settle().await;
        let pages: Pages = Archive::read(&archive, 7).await.unwrap();
        assert_eq!(pages.collect::<Vec<_>>().await, [Ok(7)]);
        assert_eq!(Archive::read(&archive, 0).await.err().unwrap(), "lost");
    });
}

/// Declares a module with a service and an event, whose type has one field of this name.
macro_rules! version {
    ($name:ident, $field:ident) => {
        mod $name {
            use nebula::prelude::*;

            #[nebula::event(deny_dropped_fields)]
            #[derive(serde::Deserialize, serde::Serialize)]
            pub struct Order {
                pub $field: Option<u32>,
            }

            #[service(global, deny_dropped_fields)]
            pub trait Orders {
                #[api]
                async fn place(&self, _order: Order) {}
            }

            impl Orders for super::Cellar {}
        }
    };
}

version!(old, rebate);
version!(new, discount);

#[test]
fn message_that_would_lose_a_renamed_field_is_rejected() {
    run(1, async |mut cluster| {
        let server = cluster.node("new").serve_as::<new::OrdersClient>(Cellar).start().await;
        let caller = cluster.node("old").start().await;
        cluster.settle().await;
        let order = || old::Order { rebate: Some(5) };
        let error = old::OrdersClient::new(&caller).place(order()).await.unwrap_err();
        assert_eq!(error.executed(), Executed::No);
        let current = new::Order { discount: Some(5) };
        assert_eq!(new::OrdersClient::new(&caller).place(current).await, Ok(()));

        let mut orders = server.subscribe::<new::Order>().await.unwrap();
        caller.publish(order()).await.unwrap();
        assert!(orders.next().await.unwrap().is_err());
    });
}
