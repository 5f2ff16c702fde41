//! Options of calls, streams, events, shared state and locks.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use futures_util::{StreamExt as _, stream};
use nebula::Share;
use nebula::call::{StoredCall, rolling_upload, scatter_each};
use nebula::extend::bridging::Endpoint;
use nebula::extend::events::Delivery;
use nebula::extend::events::OpaqueEvents;
use nebula::prelude::*;
use nebula::shared::{Counter, Key, Presence};
use nebula::stream::Streaming;
use nebula::testing::ms;
use serde_json::json;
use tokio::time::sleep;

use super::{Case, Extreme, Outcome, WORKS, row};
use crate::world::{MINUTE, SECOND, ShopClient, Sold, World};

const TIMES_OUT: [&str; 2] = ["timed out", WORKS];

/// Runs a test with a remote and with a local client. Both must have the same kind of outcome.
async fn on_both(w: &World, test: impl AsyncFn(ShopClient) -> Outcome) -> Outcome {
    let local = test(ShopClient::new(&w.db)).await;
    let remote = test(w.shop.clone()).await;
    assert_eq!(local.is_ok(), remote.is_ok());
    remote
}

async fn read_all<T, E: std::fmt::Display>(mut items: Streaming<T, E>) -> Outcome {
    while let Some(item) = items.next().await {
        item?;
    }
    Ok(())
}

pub(super) fn rows() -> Vec<Case> {
    vec![
        row("Call::timeout Options::timeout", TIMES_OUT, async |w, x| {
            on_both(w, async |shop| {
                let results = [
                    shop.work(1).timeout(x.time()).hedge().await,
                    shop.with(|options| options.timeout(x.time())).work(1).await,
                    shop.sum(stream::iter([1])).timeout(x.time()).await,
                ];
                assert!(results.iter().all(|it| it.is_ok() == (x == Extreme::Max)), "{results:?}");
                let _ = shop.work(1).timeout(x.time()).all().await;
                let _ = shop.work(1).timeout(x.time()).cast().await;
                Ok(shop.work(1).timeout(x.time()).await.map(drop)?)
            })
            .await
        }),
        row("Call::hedge_after Quorum::hedge_after", [WORKS; 2], async |w, x| {
            on_both(w, async |shop| {
                shop.work(1).hedge_after(x.time()).await?;
                shop.work(1).quorum(nebula::call::at_least(1)).hedge_after(x.time()).await?;
                Ok(())
            })
            .await
        }),
        row("RawCall::timeout", TIMES_OUT, async |w, x| {
            Ok(w.web.call_raw("Shop", "work", json!([1])).timeout(x.time()).await.map(drop)?)
        }),
        row(
            "StoredCall::with_default_timeout StoredCall::make make_attempt",
            TIMES_OUT,
            async |w, x| {
                let call = StoredCall::try_from(w.shop.work(1))?.with_default_timeout(x.time());
                let job = nebula::extend::jobs::JobAttempt { id: 1, attempt: 1, max_attempts: 1 };
                let (result, _) =
                    nebula::extend::jobs::make_attempt(&w.web, &call, x.time(), job, None).await;
                assert_eq!(result.is_ok(), x == Extreme::Max);
                Ok(call.make(&w.web, x.time()).await?)
            },
        ),
        row("Call::idle Options::idle RawCall::idle", TIMES_OUT, async |w, x| {
            let raw = w.web.call_raw("Shop", "count", json!([2])).idle(x.time()).stream().await?;
            assert_eq!(read_all(raw).await.is_ok(), x == Extreme::Max);
            on_both(w, async |shop| {
                let _ = shop.with(|options| options.idle(x.time())).sum(stream::iter([1])).await;
                read_all(shop.count(2).idle(x.time()).await?).await
            })
            .await
        }),
        row("Call::max_extensions Options::max_extensions", ["extension", WORKS], async |w, x| {
            on_both(w, async |shop| {
                let client = shop.with(|options| options.max_extensions(x.u32()));
                assert_eq!(client.extend(SECOND).await.is_ok(), x == Extreme::Max);
                Ok(shop.extend(SECOND).max_extensions(x.u32()).await.map(drop)?)
            })
            .await
        }),
        row("Context::extend Context::detached", ["microsecond", WORKS], async |w, x| {
            assert_eq!(Context::detached(x.time()).remaining().is_zero(), x == Extreme::Zero);
            on_both(w, async |shop| Ok(shop.extend(x.time()).await.map(drop)?)).await
        }),
        row("Cast::max_in_flight", [WORKS; 2], async |w, x| {
            Ok(w.shop.work(1).cast().max_in_flight(x.size()).await?)
        }),
        row(
            "All::rolling Multicast::rolling Rolling::max_failures",
            ["batch", WORKS],
            async |w, x| {
                let _ = w.shop.work(1).all().rolling(1).max_failures(x.size()).await?;
                let raw = w.web.call_raw("Shop", "work", json!([1])).multicast().rolling(x.size());
                assert_eq!(raw.await.is_ok(), x == Extreme::Max);
                Ok(w.shop.work(1).all().rolling(x.size()).await.map(drop)?)
            },
        ),
        row("rolling_upload", ["batch", WORKS], async |w, x| {
            let replies =
                rolling_upload(x.size(), || w.shop.sum(nebula::stream::iter([1, 2]))).await?;
            assert_eq!(Vec::from_iter(replies.ok()), [&3]);
            Ok(())
        }),
        row("Rolling::pause", [WORKS; 2], async |w, x| {
            let targets = w.shop.work(1).available_nodes().into_iter().cycle().take(2);
            let rolling =
                nebula::call::scatter(targets, |_| w.shop.work(1)).rolling(1).pause(x.time());
            let result = rolling.stop_on(tokio::time::sleep(ms(1000))).await;
            assert_eq!(result.is_ok(), x == Extreme::Zero);
            Ok(())
        }),
        row("scatter_each", [WORKS; 2], async |w, x| {
            let results: Vec<_> = scatter_each(0..3, x.size(), |_| w.shop.work(1)).collect().await;
            assert_eq!(results.iter().filter(|(_, result)| result.is_ok()).count(), 3);
            Ok(())
        }),
        row("Options::straggler_budget", [WORKS; 2], async |w, x| {
            let shop = w.shop.with(|options| options.straggler_budget(x.size()));
            Ok(shop.work(1).quorum(at_least(1)).await.map(drop)?)
        }),
        row("at_least", ["use `at_least(1)`", "quorum"], async |w, x| {
            let _ = w.shop.work(1).agreed(at_least(x.size())).await;
            Ok(w.shop.work(1).quorum(at_least(x.size())).await.map(drop)?)
        }),
        row("Share::new", [WORKS, "share"], async |w, x| {
            let share = Share::new(node("db"), x.f64())?;
            Ok(w.shop.with(|options| options.share(share)).work(1).await.map(drop)?)
        }),
        row("Gauge::set Gauge::add", [WORKS; 2], async |w, x| {
            let gauge = w.db.gauge("free")?;
            gauge.set(x.f64());
            gauge.add(x.f64());
            sleep(2 * SECOND).await;
            Ok(())
        }),
        row("file_from", [WORKS; 2], async |_, x| {
            let file = tempfile::NamedTempFile::new()?;
            std::fs::write(&file, "content")?;
            let mut chunks = nebula::stream::file_from(&file, x.u64()).await?;
            assert_eq!(chunks.next().await.transpose()?.is_some(), x == Extreme::Zero);
            Ok(())
        }),
        row("Subscribe::buffer JoinGroup::concurrency", [WORKS; 2], async |w, x| {
            let mut lossy = w.web.subscribe::<Sold>().buffer(x.size()).await?;
            let mut lossless = w.web.subscribe::<Sold>().buffer(x.size()).lossless().await?;
            let group = w.web.subscribe::<Sold>().group("billing");
            group.concurrency(x.u32()).each(async |_| {}).await?;
            assert_eq!(w.db.publish(Sold(1)).acknowledged().await?.groups, 1);
            assert_eq!((lossy.next().await.unwrap()?.0, lossless.next().await.unwrap()?.0), (1, 1));
            Ok(())
        }),
        row("Publish::timeout", TIMES_OUT, async |w, x| {
            let _sold = w.web.subscribe::<Sold>().await?;
            Ok(w.db.publish(Sold(1)).wait().acknowledged().timeout(x.time()).await.map(drop)?)
        }),
        row("Endpoint::drain_with", [WORKS; 2], async |w, x| {
            Endpoint::new(&w.web).drain_with(&Endpoint::new(&w.db), x.time()).await;
            Ok(())
        }),
        row("Publish::at_least", [WORKS, "subscri"], async |w, x| {
            Ok(w.db.publish(Sold(1)).at_least(x.size()).await.map(drop)?)
        }),
        row("OpaqueEvents::republish OpaqueEvents::replay", [WORKS; 2], async |w, x| {
            let events = OpaqueEvents::new(&w.web, "Sold")?;
            let (mut event, _observer) = w.observe_sale(&events).await;
            event.run += 1;
            let mut sold = w.db.subscribe::<Sold>().await?;
            events.republish(&event, Delivery::New, x.time()).await?;
            assert_eq!(sold.next().await.unwrap()?.0, 1);
            events.replay("books", &event, x.time()).await?;
            events.skip_to(event.run, event.number + 1, x.u64());
            events.skip_to(event.run, event.number + 1, x.u64());
            event.number += 1;
            events.republish(&event, Delivery::New, x.time()).await?;
            while sold.next().await.unwrap().is_err() {}
            Ok(())
        }),
        row("ReplicatedWrite::on Tracked::on", [WORKS, "nodes"], async |w, x| {
            let tracked = w.db.shared(Key::<Presence<u64, u64>>::new("online")).track(1, 1)?;
            assert_eq!(tracked.on(x.size()).await.is_ok(), x == Extreme::Zero);
            Ok(w.db.shared(Key::<Counter>::new("sales")).add(1)?.on(x.size()).await?)
        }),
        row("Acquire::timeout", TIMES_OUT, async |w, x| {
            w.voter().await;
            Ok(w.web.lock("invoices").timeout(x.time()).await.map(drop)?)
        }),
        row("RunningVoter::ready", ["not ready", WORKS], async |w, x| {
            Ok(nebula_voter::Voter::in_memory().start_on(&w.db).await?.ready(x.time()).await?)
        }),
        row("Node::every", [WORKS; 2], async |w, x| {
            w.voter().await;
            let runs = Arc::new(AtomicU32::new(0));
            let counter = Arc::clone(&runs);
            let job = w.web.every("report", x.time(), move |_| {
                counter.fetch_add(1, Ordering::Relaxed);
                async {}
            });
            w.web.cluster().watch_leader("report").changed().await;
            tokio::time::timeout(MINUTE, async {
                while runs.load(Ordering::Relaxed) == 0 {
                    sleep(ms(10)).await;
                }
            })
            .await?;
            sleep(ms(100)).await;
            job.stop();
            assert!(runs.load(Ordering::Relaxed) <= x.pick(120, 1));
            Ok(())
        }),
    ]
}
