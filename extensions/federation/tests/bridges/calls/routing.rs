//! A bridge tells errors from values without knowing their types.

use futures_util::future::join_all;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use nebula::prelude::*;
use tokio::time::sleep;

use crate::fixture::{SECOND, World, offered};

type Fallible<T> = Result<T, String>;

#[service(global, timeout = "1s")]
trait Quotes {
    #[api]
    async fn latest(&self) -> Fallible<u32>;
    #[api]
    async fn history(&self) -> impl Stream<Item = Fallible<u32>>;
    /// `true` is encoded like the start of an `Err`.
    #[api]
    async fn is_odd_one(&self) -> bool;
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Provider {
    Healthy,
    Errs,
}

impl Quotes for Provider {
    async fn latest(&self) -> Fallible<u32> {
        match self {
            Self::Healthy => sleep(SECOND / 10).await,
            Self::Errs => return Err("no database".to_owned()),
        }
        Ok(7)
    }

    async fn history(&self) -> impl Stream<Item = Fallible<u32>> {
        stream::iter([Ok(6)]).chain(self.latest().into_stream())
    }

    async fn is_odd_one(&self) -> bool {
        *self != Self::Healthy
    }
}

/// Calls `odd_one` and two healthy providers through bridges, 20 times per second. Returns how many
/// of 100 calls return `true`, from 10 s on.
async fn percent(odd_one: Provider, call: impl AsyncFn(&QuotesClient) -> bool) -> usize {
    let mut world = World::new();
    for (name, provider) in [("a", odd_one), ("b", Provider::Healthy), ("c", Provider::Healthy)] {
        world.node("hq", name).serve(provider).start().await.unwrap();
    }
    let till = world.start("shop", "till").await;
    let hq = world.bridge("hq", "hq-1").export(["Quotes"]).start().await.unwrap();
    world.bridge("shop", "shop-1").import(["Quotes@hq"]).start().await.unwrap();
    offered(hq.inner(), "Quotes", 3).await;
    offered(&till, "Quotes@hq", 1).await;
    let quotes = QuotesClient::new(&till);
    let calls = (0..300).map(|number| sleep(SECOND / 20 * number).then(|()| call(&quotes)));
    join_all(calls).await[200..].iter().filter(|it| **it).count()
}

#[tokio::test(start_paused = true)]
async fn bridge_recognizes_errors_behind_an_alias() {
    let call = async |quotes: &QuotesClient| quotes.latest().await.is_ok();
    let read = async |quotes: &QuotesClient| {
        let Ok(items) = quotes.history().await else { return false };
        items.all(async |item| item.is_ok()).await
    };
    let served = [percent(Provider::Errs, call).await, percent(Provider::Errs, read).await];
    assert!(served.iter().all(|it| *it >= 98), "{served:?} %");
}

#[tokio::test(start_paused = true)]
async fn bridge_does_not_mistake_a_value_for_an_error() {
    let share = percent(Provider::Errs, async |quotes| quotes.is_odd_one().await.unwrap()).await;
    assert!((20..50).contains(&share), "{share} %");
}
