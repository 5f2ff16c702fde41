//! The fixes that the compiler suggests when a call is used as a future.

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use nebula::prelude::*;
use tracing::Instrument as _;

#[service]
trait Numbers {
    #[api]
    async fn double(&self, number: u8) -> u8 {
        2 * number
    }
}

impl Numbers for () {}

#[tokio::test]
async fn call_works_with_combinators_after_into_future() {
    let numbers = NumbersClient::local(());
    let calls = || (1..3).map(|number| numbers.double(number).into_future());
    assert_eq!(join_all(calls()).await, [Ok(2), Ok(4)]);
    assert_eq!(stream::iter(calls()).buffer_unordered(2).count().await, 2);
    let traced = numbers.double(1).into_future().instrument(tracing::info_span!("double"));
    assert_eq!(traced.await, Ok(2));
    let owned = numbers.clone();
    assert_eq!(tokio::spawn(async move { owned.double(3).await }).await.unwrap(), Ok(6));
}
