//! Tests the `ConcurrencyLimit` plugin.

use std::assert_matches;
use std::time::Duration;

use nebula::call::Executed;
use nebula::plugin;
use nebula::plugin::{Around, Plugin, Refusal};
use nebula::plugins::ConcurrencyLimit;
use nebula::prelude::*;

use crate::services::fixture::SumsClient;
use crate::services::plugins::local_and_remote::{Fixture, refused, retry_after};

const SECOND: Duration = Duration::from_secs(1);

/// Starts a call that runs until it times out, and waits until it has begun.
async fn begin(client: &SumsClient) -> tokio::task::JoinHandle<()> {
    let client = client.clone();
    let call = tokio::spawn(async move {
        let _ = client.wait().timeout(20 * SECOND).await;
    });
    tokio::time::sleep(SECOND / 10).await;
    call
}

/// Retries a call until it is admitted, because a remote handler is dropped a moment after its call
/// has timed out.
async fn passes(client: &SumsClient) {
    for _ in 0..1000 {
        if client.add(1.0, 2.0).await.is_ok() {
            return;
        }
        tokio::time::sleep(SECOND / 1000).await;
    }
    panic!("a permit was not released");
}

#[tokio::test(start_paused = true)]
async fn calls_over_the_concurrency_limit_are_rejected() {
    let both = Fixture::start(|service| service.plugin(ConcurrencyLimit::new(2))).await;
    for client in both.each() {
        let [first, second] = [begin(client).await, begin(client).await];
        let refused = client.add(1.0, 2.0).await;
        assert_eq!(refused.as_ref().unwrap_err().executed(), Executed::No);
        assert_eq!(retry_after(refused), SECOND / 100);
        first.await.unwrap();
        passes(client).await;
        second.await.unwrap();
        tokio::time::sleep(SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn method_can_have_its_own_concurrency_limit() {
    let limit = ConcurrencyLimit::new(100).method("wait", 1);
    let both = Fixture::start(|service| service.plugin(limit)).await;
    for client in both.each() {
        let call = begin(client).await;
        retry_after(client.wait().timeout(SECOND).await);
        client.add(1.0, 2.0).await.unwrap();
        call.await.unwrap();
        tokio::time::sleep(SECOND).await;
    }
    let unknown = refused(|service| service.plugin(ConcurrencyLimit::new(1).method("ad", 1))).await;
    assert!(
        unknown.contains("unknown method `ad` in `Sums`; its methods are `add`, "),
        "{unknown}"
    );
}

/// A plugin below the limiter that rejects some calls and panics in others.
struct Below;

#[plugin]
impl Plugin for Below {
    async fn around(&self, mut call: Around<'_>) -> Result<(), Refusal> {
        match call.args::<(f64, f64)>().map(|args| args.0) {
            Some(7.0) => Err(Refusal::denied("seven")),
            Some(8.0) => panic!("eight"),
            _ => call.next().await,
        }
    }
}

#[tokio::test(start_paused = true)]
async fn concurrency_limit_admits_the_next_call_after_a_success_error_panic_or_timeout() {
    let both =
        Fixture::start(|service| service.plugin(ConcurrencyLimit::new(1)).plugin(Below)).await;
    for client in both.each() {
        client.add(1.0, 2.0).await.unwrap();
        assert!(client.divide(1.0, 0.0).await.is_err());
        assert_matches!(client.add(7.0, 0.0).await, Err(CallError::Denied(_)));
        // The plugin has panicked, and the method has not run.
        assert_matches!(client.add(8.0, 0.0).await, Err(CallError::Denied(_)));
        assert_matches!(client.fail().await, Err(CallError::Panicked { .. }));
        let late = client.wait().timeout(SECOND).await;
        assert_matches!(late, Err(CallError::Deadline(_)));
        passes(client).await;
    }
}

#[tokio::test(start_paused = true)]
async fn concurrency_limit_can_change_while_calls_run() {
    let both = Fixture::start(|service| service.plugin(ConcurrencyLimit::new(9))).await;
    for client in both.each() {
        let calls = [begin(client).await, begin(client).await];
        both.service.reconfigure("plugins.concurrency_limit.limit = 2").await.unwrap();
        retry_after(client.add(1.0, 2.0).await);
        both.service.reconfigure("plugins.concurrency_limit.limit = 3").await.unwrap();
        client.add(1.0, 2.0).await.unwrap();
        both.service.reconfigure("plugins.concurrency_limit.methods.add = 1").await.unwrap();
        let refused = both.service.reconfigure("plugins.concurrency_limit.methods.ad = 1").await;
        assert!(refused.unwrap_err().to_string().contains("unknown method `ad`"));
        client.add(1.0, 2.0).await.unwrap();
        for call in calls {
            call.await.unwrap();
        }
        both.service.reset_config().await.unwrap();
        tokio::time::sleep(SECOND).await;
    }
    let refused = both.service.reconfigure("plugins.concurrency_limit.limit = 0").await;
    assert!(refused.unwrap_err().to_string().contains("must be at least 1"));
}
