//! Settings of services, actors and plugins, and the attributes of contracts.

use futures_util::{StreamExt as _, stream};
use nebula::keyed::Key;
use nebula::plugin::{Host, Plugin};
use nebula::plugins::{Cache, ConcurrencyLimit, RateLimit, Timeout};
use nebula::prelude::*;
use nebula::testing::ms;
use nebula::{Children, Restart, Service};
use tokio::time::sleep;

use super::{Case, Extreme, Outcome, WORKS, row};
use crate::world::{MINUTE, Page, SECOND, ShopClient, Slow, Store, VisitsClient, World, pages};

fn store() -> Service {
    Service::new(Store::default()).name("own")
}

/// Serves a [`store`], calls it, and stops it during a stream.
async fn run_service(w: &World, service: Service) -> Outcome {
    let service = w.db.serve(service).await?;
    let own = ShopClient::named(&w.web, "own")?;
    own.work(1).wait_for_provider().await?;
    own.work(1).await?;
    let mut numbers = own.count(10).await?;
    numbers.next().await.unwrap()?;
    let (stopped, _) = tokio::join!(service.stop(), numbers.count());
    Ok(stopped?)
}

/// Sets one key of a plugin's configuration.
async fn configure(w: &World, plugin: impl Plugin, key: &str, value: i64) -> Outcome {
    let patch = format!("plugins.{}.{key} = {value}", plugin.name());
    run_service(w, store().plugin(plugin).start_with(&*patch)).await
}

/// Serves a keyed service, and makes concurrent calls to two actors.
async fn run_actors(w: &World, service: Service) -> Outcome {
    w.db.serve(service).await?;
    w.web.wait_for_services(["Visits"], MINUTE).await?;
    let visits = VisitsClient::new(&w.web);
    let (home, help) = (visits.key("home"), visits.key("help"));
    let (first, second) = tokio::join!(home.visit(), home.visit());
    first.and(second)?;
    sleep(2 * SECOND).await;
    Ok(help.visit().await.map(drop)?)
}

/// A plugin with a task that fails once, and then takes a moment to stop.
struct Flaky(Extreme);

#[nebula::plugin]
impl Plugin for Flaky {
    async fn start(&self, _: &Host) -> nebula::Result<Children> {
        let mut is_first = true;
        let children = Children::new().child("task", Restart::OnFailure, move |stop| {
            let fails = std::mem::take(&mut is_first);
            async move {
                if fails {
                    return Err("first run");
                }
                stop.cancelled().await;
                sleep(ms(10)).await;
                Ok(())
            }
        });
        Ok(children.grace(self.0.time()))
    }
}

/// The smallest and the largest values that the macros accept. Others do not compile.
#[service(global, max_concurrent = 4294967295, queue = 4294967295, timeout = "24h")]
trait Bounds {
    #[api(timeout = "1ms", idle = "1ms", max_extensions = 0, max_concurrent = 1, queue = 0)]
    async fn least(&self, numbers: Incoming<u64>) -> usize;
    #[api(idle = "24h", max_extensions = 1000, max_concurrent = 4294967295, queue = 4294967295)]
    async fn most(&self, numbers: Incoming<u64>) -> usize;
}

struct Counting;

impl Bounds for Counting {
    async fn least(&self, numbers: Incoming<u64>) -> usize {
        numbers.count().await
    }

    async fn most(&self, numbers: Incoming<u64>) -> usize {
        numbers.count().await
    }
}

pub(super) fn rows() -> Vec<Case> {
    vec![
        row("Record::ttl", ["must be 1 s to 24 h"; 2], async |w, x| {
            Ok(w.db.dht().publish(nebula::dht::Record::new("key").ttl(x.time())).map(drop)?)
        }),
        row("[attributes]", [WORKS; 2], async |w, x| {
            w.db.serve(Counting).await?;
            let (bounds, numbers) = (BoundsClient::new(&w.db), stream::iter([1, 2]));
            let count = match x {
                Extreme::Zero => bounds.least(numbers).await?,
                Extreme::Max => bounds.most(numbers).await?,
            };
            assert_eq!(count, 2);
            Ok(())
        }),
        row("Service::grace", ["aborted open streams", WORKS], async |w, x| {
            run_service(w, store().plugin(Slow).grace(x.time())).await
        }),
        row("Service::start_limit", ["timed out", WORKS], async |w, x| {
            run_service(w, store().plugin(Slow).start_limit(x.time())).await
        }),
        row("ServiceHandle::drain", ["drain", WORKS], async |w, x| {
            w.shop.work(500).cast().await?;
            sleep(ms(100)).await;
            Ok(w.db.service("Shop").unwrap().drain(x.time()).await?)
        }),
        row("Children::grace", [WORKS; 2], async |w, x| {
            let service = w.db.serve(store().plugin(Flaky(x))).await?;
            sleep(ms(500)).await;
            let status = service.status();
            service.stop().await?;
            if status.accepts_calls() { Ok(()) } else { Err(status.into()) }
        }),
        row("Service::max_objects Service::idle_after", [WORKS; 2], async |w, x| {
            run_actors(w, pages().max_objects(x.size()).idle_after(x.time())).await
        }),
        row("Service::mailbox", ["overloaded", WORKS], async |w, x| {
            run_actors(w, pages().mailbox(x.size())).await
        }),
        row("Key::after Key::every", [WORKS; 2], async |w, x| {
            let load = move |key: Key| async move {
                key.after(x.time(), Page::tick);
                key.every(x.time(), Page::tick);
                nebula::Result::<_>::Ok(Page::default())
            };
            let service = w.db.serve(Service::keyed(load)).await?;
            let page = VisitsClient::new(&w.db).key("home");
            page.visit().await?;
            sleep(ms(100)).await;
            assert!(x.pick(20..=130, 2..=2).contains(&page.visit().await?));
            Ok(service.stop().await?)
        }),
        row("Cache::ttl CacheConfig::ttl_ms", ["`plugins.cache.ttl_ms`"; 2], async |w, x| {
            run_service(w, store().plugin(Cache::ttl(x.time()).method("work"))).await
        }),
        row("Cache::capacity CacheConfig::capacity", ["between 1 and"; 2], async |w, x| {
            run_service(w, store().plugin(Cache::ttl(MINUTE).capacity(x.u32()))).await
        }),
        row("Cache::max_bytes CacheConfig::max_bytes", ["between"; 2], async |w, x| {
            run_service(w, store().plugin(Cache::ttl(MINUTE).max_bytes(x.u64()))).await
        }),
        row(
            "ConcurrencyLimit::new ConcurrencyLimitConfig::limit",
            ["limit", WORKS],
            async |w, x| run_service(w, store().plugin(ConcurrencyLimit::new(x.u32()))).await,
        ),
        row("ConcurrencyLimit::method", ["methods.work", WORKS], async |w, x| {
            run_service(w, store().plugin(ConcurrencyLimit::new(100).method("work", x.u32()))).await
        }),
        row(
            "RateLimit::per_second RateLimitConfig::per_second",
            ["per_second"; 2],
            async |w, x| run_service(w, store().plugin(RateLimit::per_second(x.f64()))).await,
        ),
        row("RateLimit::burst RateLimitConfig::burst", ["burst"; 2], async |w, x| {
            run_service(w, store().plugin(RateLimit::per_second(100).burst(x.u32()))).await
        }),
        row("Timeout::new", ["between"; 2], async |w, x| {
            run_service(w, store().plugin(Timeout::new(x.time()))).await
        }),
        row("Timeout::method", ["methods.work"; 2], async |w, x| {
            run_service(w, store().plugin(Timeout::new(MINUTE).method("work", x.time()))).await
        }),
        row("TimeoutConfig::limit_ms", ["limit_ms"; 2], async |w, x| {
            configure(w, Timeout::new(MINUTE), "limit_ms", x.pick(0, i64::MAX)).await
        }),
    ]
}
