//! Tests the `Timeout` plugin.

use std::assert_matches;
use std::time::Duration;

use nebula::call::Executed;
use nebula::plugins::Timeout;
use nebula::prelude::*;
use tokio::time::Instant;

use crate::services::plugins::local_and_remote::{Fixture, refused};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn timeout_plugin_stops_a_method_at_its_time_limit() {
    let both = Fixture::start(|service| service.plugin(Timeout::new(2 * SECOND))).await;
    for client in both.each() {
        assert_eq!(client.add(1.0, 2.0).await.unwrap(), 3.0);
        let began = Instant::now();
        let late = client.wait().timeout(10 * SECOND).await.unwrap_err();
        let took = began.elapsed();
        assert!((2 * SECOND..3 * SECOND).contains(&took), "{took:?}");
        assert_matches!(late, CallError::Deadline(_));
        assert_eq!(late.executed(), Executed::Yes);
        let text = late.to_string();
        assert!(
            text.starts_with("`Sums.wait`: the method exceeded the service's time limit on server"),
            "{text}"
        );
        // The caller's own deadline still applies.
        let began = Instant::now();
        let late = client.wait().timeout(SECOND).await.unwrap_err();
        assert_matches!(late, CallError::Deadline(_));
        assert!(began.elapsed() < 2 * SECOND);
        assert!(late.to_string().contains("timed out waiting for a reply"), "{late}");
    }
}

#[tokio::test(start_paused = true)]
async fn time_limit_of_a_single_method_can_be_set_and_reconfigured() {
    let timeout = Timeout::new(60 * SECOND).method("wait", 2 * SECOND);
    let both = Fixture::start(|service| service.plugin(timeout)).await;
    for client in both.each() {
        let took = async || {
            let began = Instant::now();
            client.wait().timeout(20 * SECOND).await.unwrap_err();
            began.elapsed().as_secs()
        };
        assert_eq!(took().await, 2);
        both.service.reconfigure("plugins.timeout.methods.wait = 5000").await.unwrap();
        assert_eq!(took().await, 5);
        both.service.reset_config().await.unwrap();
    }
    for change in ["limit_ms = 0", "methods.wait = 86400001"] {
        let refused = both.service.reconfigure(format!("plugins.timeout.{change}")).await;
        assert!(refused.unwrap_err().to_string().contains("must be between 1 and 86400000"));
    }
    let unknown =
        refused(|service| service.plugin(Timeout::new(60 * SECOND).method("w", SECOND))).await;
    assert!(unknown.contains("unknown method `w`"), "{unknown}");
}
