//! A local handler keeps running while its caller is busy with the result of another node.

use std::sync::atomic::Ordering::SeqCst;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use nebula::call::{rolling_upload, scatter, scatter_each};
use nebula::testing::{ms, run};
use tokio::time::sleep;

use super::fixture::*;

/// Every way to call both nodes for a stream of results. Each yields whether a call succeeded.
async fn streams<'a>(
    fleet: &'a Fleet,
    admin: &'a AdminClient,
) -> [(&'static str, BoxStream<'a, bool>); 5] {
    let nodes = fleet.web.nodes();
    let nodes = fleet.nodes.iter().map(|node| nodes.get(node.id()).unwrap());
    let ids = Vec::from_iter(fleet.nodes.iter().map(|node| node.id()));
    let is_ok = |entry: nebula::call::Entry<u64, String>| entry.result.is_ok();
    let rolling = admin.value().all().rolling(2).stream().await.unwrap();
    let upload = rolling_upload(2, || admin.value()).stream().await.unwrap();
    let each = scatter_each(ids, 2, |id| admin.value().to(*id));
    [
        ("all", admin.value().all().stream().map(is_ok).boxed()),
        ("scatter", scatter(nodes, |_| admin.value()).stream().map(is_ok).boxed()),
        ("rolling", rolling.map(is_ok).boxed()),
        ("rolling_upload", upload.map(is_ok).boxed()),
        ("scatter_each", each.map(|(_, result)| result.is_ok()).boxed()),
    ]
}

#[test]
fn local_handler_finishes_or_times_out_while_its_stream_is_not_polled() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1, 2]).await;
        let admin = AdminClient::new(&fleet.nodes[0]).with(|options| options.timeout(ms(500)));
        let mut frozen = Vec::new();
        for (delay_ms, succeeds) in [(200, true), (60_000, false)] {
            fleet.apps[0].delay_ms.store(delay_ms, SeqCst);
            for (name, mut results) in streams(&fleet, &admin).await {
                assert_eq!(results.next().await, Some(true), "{name}");
                sleep(ms(600)).await;
                frozen.extend((fleet.in_flight.now.load(SeqCst) > 0).then_some(name));
                assert_eq!(results.collect::<Vec<_>>().await, [succeeds], "{name}");
            }
        }
        assert!(frozen.is_empty(), "{frozen:?}");
    });
}

#[test]
fn dropping_the_stream_cancels_the_local_handler() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1, 2]).await;
        let admin = AdminClient::new(&fleet.nodes[0]);
        for (_, results) in streams(&fleet, &admin).await {
            fleet.assert_cancels(results.count(), 2).await;
        }
    });
}

#[test]
fn immediate_local_reply_leaves_no_unsent_request_to_time_out() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1, 2]).await;
        let admin = AdminClient::new(&fleet.nodes[0]).with(|options| options.timeout(ms(500)));
        fleet.apps[0].delay_ms.store(0, SeqCst);
        for (name, mut results) in streams(&fleet, &admin).await {
            assert_eq!(results.next().await, Some(true), "{name}");
            sleep(ms(600)).await;
            assert_eq!(results.collect::<Vec<_>>().await, [true], "{name}");
        }
    });
}
