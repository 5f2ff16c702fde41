//! Tests the `RateLimit` plugin.

use std::time::Duration;

use nebula::call::Executed;
use nebula::plugins::{RateLimit, RateLimitConfig};

use crate::services::plugins::local_and_remote::{Fixture, refused, retry_after};

const MILLI: Duration = Duration::from_millis(1);

#[tokio::test(start_paused = true)]
async fn rate_limit_admits_a_burst_and_then_calls_at_the_rate() {
    let both = Fixture::start(|service| service.plugin(RateLimit::per_second(4).burst(3))).await;
    for client in both.each() {
        tokio::time::sleep(Duration::from_secs(10)).await;
        for _ in 0..3 {
            assert_eq!(client.add(1.0, 2.0).await.unwrap(), 3.0);
        }
        let refused = client.add(1.0, 2.0).await;
        assert_eq!(refused.as_ref().unwrap_err().executed(), Executed::No);
        let wait = retry_after(refused);
        assert!(wait <= 250 * MILLI && wait > 200 * MILLI, "{wait:?}");
        both.notes.take();
        tokio::time::sleep(wait - MILLI * 10).await;
        retry_after(client.add(1.0, 2.0).await);
        tokio::time::sleep(MILLI * 10).await;
        client.add(1.0, 2.0).await.unwrap();
        assert_eq!(both.notes.take(), ["add"], "the others did not run");
    }
}

#[tokio::test(start_paused = true)]
async fn rate_limit_is_shared_by_all_callers_unless_configured_per_caller() {
    let one = RateLimit::per_second(1);
    let both = Fixture::start(|service| service.plugin(one)).await;
    both.near.add(1.0, 2.0).await.unwrap();
    retry_after(both.far.add(1.0, 2.0).await);

    let each = RateLimit::per_second(1).per_caller();
    let both = Fixture::start(|service| service.plugin(each)).await;
    for client in both.each() {
        client.add(1.0, 2.0).await.unwrap();
        retry_after(client.add(1.0, 2.0).await);
    }
}

#[tokio::test(start_paused = true)]
async fn rate_limit_can_change_while_the_service_runs() {
    let both = Fixture::start(|service| service.plugin(RateLimit::per_second(1))).await;
    both.near.add(1.0, 2.0).await.unwrap();
    retry_after(both.near.add(1.0, 2.0).await);
    both.service.reconfigure("plugins.rate_limit.per_second = 100").await.unwrap();
    let config = both.service.plugin_config::<RateLimitConfig>("rate_limit").unwrap();
    let expected = RateLimitConfig { per_second: 100.0, burst: None, per_caller: false };
    assert_eq!(*config, expected);
    assert!(retry_after(both.near.add(1.0, 2.0).await) <= 10 * MILLI);
    tokio::time::sleep(20 * MILLI).await;
    for client in both.each() {
        client.add(1.0, 2.0).await.unwrap();
    }
    for (change, why) in [
        ("plugins.rate_limit.per_second = 0", "must be between 0.001 and 1000000"),
        ("plugins.rate_limit.burst = 0", "must be between 1 and 1000000"),
        ("plugins.rate_limit.per_second = 'many'", "expected"),
    ] {
        let refused = both.service.reconfigure(change).await.unwrap_err().to_string();
        assert!(refused.contains(why), "{refused}");
    }
    let config = both.service.plugin_config::<RateLimitConfig>("rate_limit").unwrap();
    assert_eq!(*config, expected, "nothing was changed");
}

#[tokio::test(start_paused = true)]
async fn service_with_an_invalid_rate_limit_does_not_start() {
    let refused = refused(|service| service.plugin(RateLimit::per_second(-1))).await;
    assert!(refused.contains("`plugins.rate_limit.per_second`"), "{refused}");
}
