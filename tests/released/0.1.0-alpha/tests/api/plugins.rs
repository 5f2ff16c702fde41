//! Plugins and interceptors that users write, and those that come along.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use nebula::config::{Invalid, Schema};
use nebula::intercept::{ClientMetrics, Interceptor, Made, Outgoing};
use nebula::plugin;
use nebula::plugin::{
    Around, Ended, Finished, Hooks, Host, Inbound, Order, Plugin, Refusal, Updated, WrongType,
};
use nebula::plugins::{
    Authorize, AuthorizeConfig, Cache, CacheConfig, ConcurrencyLimit, ConcurrencyLimitConfig,
    Metrics, RateLimit, RateLimitConfig, Rule, Timeout, TimeoutConfig, TowerPlugin, Tracing,
    TracingConfig, Verbosity, Verdict, Who,
};
use nebula::prelude::*;
use nebula::testing::{Cluster, ms};
use nebula::{Children, Restart, Service, ServiceStatus, Strategy};

use crate::contract::{Book, Entry as Line, LedgerClient};

/// Has every hook, as `#[plugin]` finds them.
#[derive(Clone, Default)]
struct Full(Arc<AtomicU32>);

#[derive(serde::Deserialize, serde::Serialize)]
struct Settings {
    factor: i64,
}

/// What a plugin leaves for the others.
struct Asked(String);

#[plugin]
impl Plugin for Full {
    fn name(&self) -> Cow<'static, str> {
        "full".into()
    }

    fn order(&self) -> Order {
        Order::new().after::<Bare>().after_optional::<Old>().group("all")
    }

    fn config(&self) -> Option<Schema> {
        Some(Schema::checked(Settings { factor: 1 }, |settings| match settings.factor {
            0 => Err(Invalid::new("factor", "it is not zero")),
            1.. => Ok(()),
            _ => Err(Invalid::whole("it is positive")),
        }))
    }

    async fn start(&self, host: &Host) -> nebula::Result<Children> {
        assert_eq!(host.service(), "ledger");
        assert_eq!(host.node().unwrap().id(), host.node_id());
        assert!(host.status().is_some() && host.extensions().is_some());
        assert!(host.watch_config::<Settings>().is_some());
        let runs = self.0.clone();
        let children = Children::new().child("loop", Restart::OnFailure, move |stop| {
            let runs = runs.clone();
            async move {
                runs.fetch_add(1, SeqCst);
                stop.cancelled().await;
                Ok::<(), std::io::Error>(())
            }
        });
        let children = children.child("once", Restart::Never, |_| async {});
        let children = children.strategy(Strategy::OneForOne).intensity(3, ms(5000)).grace(ms(100));
        assert!(children.len() == 2 && !children.is_empty());
        Ok(children)
    }

    async fn stop(&self, _: &Host) -> nebula::Result<()> {
        Ok(())
    }

    async fn ready(&self, _: &Host) -> Result<(), String> {
        Ok(())
    }

    async fn drained(&self, _: &Host) -> Result<(), String> {
        Ok(())
    }

    async fn status_changed(&self, _: &Host, old: &ServiceStatus, new: &ServiceStatus) {
        let _ = (old.running, new.running, new.accepts_calls(), new.is_live());
    }

    async fn updated(&self, _: &Host) -> nebula::Result<Updated> {
        Ok(Updated::Kept)
    }

    fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
        let _ = (
            call.service(),
            call.is_idempotent(),
            call.caller().map(|caller| (caller.id, &caller.name)),
        );
        let _ =
            (call.context().remaining(), call.encoded_args(), call.is_answered(), call.is_error());
        match call.header("tenant") {
            Some("nobody") => return Err(Refusal::denied("nobody may not")),
            Some("busy") => return Err(Refusal::Overloaded { retry_after: ms(10) }),
            Some("away") => return Err(Refusal::Unavailable("away".into())),
            Some("late") => return Err(Refusal::Expired),
            Some("status") => return Err(Status::unauthorized("who are you?").into()),
            tenant => {
                let tenant = tenant.unwrap_or_default().to_owned();
                call.leave(Asked(tenant));
            }
        }
        let factor = call.host().config::<Settings>().unwrap().factor;
        if call.method() == "book"
            && let Some((line,)) = call.args::<(Line,)>()
        {
            line.cents *= factor;
            if line.cents == 99 {
                call.answer(99_u64)
                    .map_err(|WrongType(value)| Refusal::Failed(value.to_string()))?;
            }
        }
        Ok(())
    }

    async fn around(&self, mut call: Around<'_>) -> Result<(), Refusal> {
        call.next().await?;
        if let Some(number) = call.reply::<u64>() {
            *number += 1;
        }
        Ok(())
    }

    fn after(&self, call: &mut Finished<'_>) {
        let _ = (
            call.service(),
            call.method(),
            call.caller(),
            call.elapsed(),
            call.host(),
            call.encoded_reply(),
        );
        assert!(call.context().extension::<Asked>().is_none_or(|asked| asked.0.len() < 99));
        match call.ended() {
            Ended::Replied | Ended::Failed | Ended::Cancelled => {}
            Ended::Refused(refusal) => assert!(!refusal.to_string().is_empty()),
            Ended::Panicked(why) => panic!("{why}"),
            _ => {}
        }
    }
}

/// Says nothing at all.
#[derive(Default)]
struct Bare;
impl Plugin for Bare {}

/// Names its hooks by hand.
#[derive(Default)]
struct Old;
impl Plugin for Old {
    const HOOKS: Hooks = Hooks::BEFORE.and(Hooks::AFTER);
}

/// Needs one that must be listed, and answers in the form of the wire.
struct Upper;

#[derive(serde::Deserialize, serde::Serialize)]
struct Word {
    word: String,
}

#[plugin]
impl Plugin for Upper {
    fn order(&self) -> Order {
        Order::new().after_listed::<Old>()
    }
    fn config(&self) -> Option<Schema> {
        Some(Schema::new(Word { word: "a".into() }))
    }
    fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
        match call.header("encoded") {
            Some(_) => {
                call.answer_encoded(&[0]).map_err(|wrong| Refusal::Failed(wrong.to_string()))
            }
            None => Ok(()),
        }
    }
}

struct Tenant(&'static str);

impl Interceptor for Tenant {
    fn before(&self, call: &mut Outgoing<'_>) -> Result<(), Refusal> {
        let _ = (call.service(), call.method(), call.kind());
        let _: Option<&mut (u64,)> = call.args();
        if call.header("tenant").is_none() {
            call.set_header("tenant", self.0);
        }
        Ok(())
    }

    fn after(&self, call: &Made<'_>) {
        let _ = (
            call.service(),
            call.method(),
            call.kind(),
            call.outcome(),
            call.header("by"),
            call.elapsed(),
        );
    }
}

struct Quiet;
impl Interceptor for Quiet {}

#[tokio::test(start_paused = true)]
async fn hooks_of_all_kinds() {
    let mut cluster = Cluster::new(1);
    let node = cluster.node("a").with(|node| {
        node.intercept(Tenant("acme")).intercept(Quiet).intercept(ClientMetrics::new())
    });
    let node = node.start().await;
    let full = Full::default();
    let service =
        Service::new::<LedgerClient>(Book).plugin(full.clone()).start_on(&node).await.unwrap();
    assert_eq!(service.plugins(), ["full", "Bare"]);
    let ledger = LedgerClient::new(&node).with(|options| options.on(sel!(*)));
    let line = |cents| Line { cents, text: String::new() };
    assert_eq!(ledger.book(line(1)).await, Ok(8));
    assert_eq!(ledger.book(line(99)).await, Ok(99));
    for (tenant, status) in [("nobody", "forbidden"), ("status", "unauthorized")] {
        let refused = ledger.find(1).header("tenant", tenant).await.unwrap_err();
        assert_eq!((refused.denial().unwrap().code(), refused.executed()), (status, Executed::No));
    }
    for tenant in ["busy", "away", "late"] {
        assert!(ledger.find(1).header("tenant", tenant).timeout(ms(50)).await.is_err());
    }
    assert!(service.add_plugin(Old).await.unwrap());
    assert!(service.add_plugin_with(Upper, "word = 'b'").await.unwrap());
    assert_eq!(service.plugins(), ["full", "Upper", "Old", "Bare"]);
    service.replace_plugin(Old).await.unwrap();
    service.restart_plugin("full").await.unwrap();
    service.remove_plugin("Upper").await.unwrap();
    service.stop().await.unwrap();
    assert_eq!(full.0.load(SeqCst), 2);
}

#[tokio::test(start_paused = true)]
async fn those_that_come_along() {
    let mut cluster = Cluster::new(2);
    let node = cluster.node("a").start().await;
    let cache = Cache::ttl(ms(1000))
        .method("look_up")
        .capacity(10)
        .max_bytes(100_000)
        .per_caller()
        .vary("tenant");
    let cache = cache.single_flight();
    let access = Authorize::new()
        .allow_node(node.id())
        .allow_name("a")
        .allow_tag("db")
        .deny_name("b")
        .deny_tag("c");
    let access =
        access.rule(Rule::allow(Who::Anyone).method("look_up")).allow_others().judge_this_node();
    let service = Service::new::<LedgerClient>(Book)
        .plugin(Metrics::new())
        .plugin(Tracing::new().level(Verbosity::Debug))
        .plugin(access)
        .plugin(RateLimit::per_second(500).burst(10).per_caller())
        .plugin(RateLimit::per_second(0.5).burst(100).named("slow"))
        .plugin(ConcurrencyLimit::new(8).method("book", 2))
        .plugin(Timeout::new(ms(1000)).method("book", ms(500)))
        .plugin(cache.clone())
        .plugin(
            TowerPlugin::new("tower", tower_layer::Identity::new())
                .with_args()
                .refuse_with(|_| Refusal::Expired),
        )
        .start_on(&node)
        .await
        .unwrap();
    let ledger = LedgerClient::new(&node).with(|options| options.on(sel!(*)));
    assert!(ledger.find(1).await.unwrap().is_some());
    assert!(ledger.find(1).await.unwrap().is_some());
    assert_eq!((cache.len(), cache.is_empty()), (1, false));
    cache.clear();
    // Their sections, by type and by key: both are what users have written down.
    let RateLimitConfig { per_second, burst, per_caller } =
        (*service.plugin_config::<RateLimitConfig>("rate_limit").unwrap()).clone();
    assert_eq!((per_second, burst, per_caller), (500.0, Some(10), true));
    let ConcurrencyLimitConfig { limit, methods, retry_after_ms: _ } =
        (*service.plugin_config::<ConcurrencyLimitConfig>("concurrency_limit").unwrap()).clone();
    assert_eq!((limit, methods["book"]), (Some(8), 2));
    let TimeoutConfig { limit_ms, methods } =
        (*service.plugin_config::<TimeoutConfig>("timeout").unwrap()).clone();
    assert_eq!((limit_ms, methods["book"]), (Some(1000), 500));
    let TracingConfig { level } =
        (*service.plugin_config::<TracingConfig>("tracing").unwrap()).clone();
    assert_eq!(level, Verbosity::Debug);
    let CacheConfig {
        ttl_ms,
        methods,
        all_idempotent,
        capacity,
        max_bytes,
        per_caller,
        vary,
        single_flight,
    } = (*service.plugin_config::<CacheConfig>("cache").unwrap()).clone();
    assert_eq!(
        (ttl_ms, methods, all_idempotent, capacity),
        (1000, vec!["look_up".to_owned()], false, 10)
    );
    assert_eq!(
        (max_bytes, per_caller, vary, single_flight),
        (100_000, true, vec!["tenant".to_owned()], true)
    );
    let AuthorizeConfig { rules, others, judge_this_node } =
        (*service.plugin_config::<AuthorizeConfig>("access").unwrap()).clone();
    assert_eq!((rules.len(), others, judge_this_node), (6, Verdict::Allow, true));
    service
        .reconfigure(
            "[plugins.rate_limit]\nper_second = 100\nburst = 5\nper_caller = false
             [plugins.concurrency_limit]\nlimit = 4\nretry_after_ms = 10\nmethods = { book = 1 }
             [plugins.timeout]\nlimit_ms = 2000\nmethods = { book = 100 }
             [plugins.tracing]\nlevel = 'info'
             [plugins.cache]\nttl_ms = 50\nall_idempotent = true\nmethods = []\ncapacity = 5
             [plugins.access]\nothers = 'deny'\njudge_this_node = false\nrules = ['allow @a', 'deny &b: book', 'allow *']",
        )
        .await
        .unwrap();
    match Who::name("a") {
        Who::Anyone | Who::Node(_) | Who::Name(_) | Who::Tag(_) => {}
    }
}
