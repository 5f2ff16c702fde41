//! The reason of a failed call stays out of an HTTP response, but reaches the log and the span.

use axum::response::IntoResponse as _;
use nebula::Status;
use nebula::prelude::*;
use nebula::testing::Cluster;
use test_support::CapturedLog;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::format::FmtSpan;

#[service(global)]
trait Stock {
    #[api]
    async fn left(&self) -> u32;
}

#[tokio::test(start_paused = true)]
async fn reason_of_a_503_is_on_each_span_and_in_a_rate_limited_log() {
    test_support::isolate!();
    let log = CapturedLog::default();
    let subscriber = tracing_subscriber::fmt().with_writer(log.clone()).with_ansi(false);
    subscriber.with_max_level(LevelFilter::DEBUG).with_span_events(FmtSpan::CLOSE).init();
    let mut cluster = Cluster::new(1);
    let stock = StockClient::new(&*cluster.node("web").start().await);
    let respond = async || {
        let status = Status::from(stock.left().no_wait().await.unwrap_err());
        assert_eq!(status.into_response().status(), 503);
    };

    for _ in 0..100 {
        respond().await;
    }
    let lines = log.lines("withheld from the caller");
    assert!(lines.len() == 10 && lines[0].contains("`Stock.left`"), "{lines:?}");
    let spans = log.lines("otel.status_description");
    assert!(spans.len() == 100 && spans[0].contains("`Stock.left`"), "{spans:?}");

    tokio::time::sleep(std::time::Duration::from_secs(10)).await;
    respond().await;
    assert_eq!(log.lines("suppressed=90").len(), 1);
}
