//! Plugin removal and service shutdown.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use nebula::config::Schema;
use nebula::plugin::{Around, Hooks, Host, Plugin, Refusal};
use nebula::{Children, Service};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use crate::services::fixture::{Notes, Plain, Site, SumsClient};

#[derive(Deserialize, PartialEq, Serialize)]
struct Rounding {
    decimals: u32,
}

/// Records its configuration at the end of each call.
struct Round {
    notes: Notes,
    go: Arc<Semaphore>,
    decimals: u32,
    fails: bool,
}

impl Round {
    fn note(&self, host: &Host) {
        let config = host.config::<Rounding>();
        self.notes.note(config.map_or("none".into(), |config| config.decimals.to_string()));
    }
}

impl Plugin for Round {
    const HOOKS: Hooks = Hooks::AROUND.and(Hooks::START).and(Hooks::STOP);

    fn name(&self) -> Cow<'static, str> {
        "round".into()
    }

    fn config(&self) -> Option<Schema> {
        Some(Schema::new(Rounding { decimals: self.decimals }))
    }

    async fn start(&self, _: &Host) -> nebula::Result<Children> {
        if self.fails { Err(nebula::Error::msg("no disk")) } else { Ok(Children::new()) }
    }

    async fn stop(&self, host: &Host) -> nebula::Result<()> {
        self.note(host);
        Ok(())
    }

    async fn around(&self, mut call: Around<'_>) -> Result<(), Refusal> {
        call.next().await?;
        if let Ok(permit) = self.go.acquire().await {
            permit.forget();
        }
        self.note(call.host());
        Ok(())
    }
}

/// Calls in flight still go through a removed plugin, with its last configuration.
#[tokio::test(start_paused = true)]
async fn removed_plugin_keeps_its_configuration_for_running_calls() {
    let mut site = Site::new();
    let node = site.node("server").await;
    let (notes, go) = (Notes::default(), Arc::new(Semaphore::new(0)));
    let round =
        |decimals, fails| Round { notes: notes.clone(), go: Arc::clone(&go), decimals, fails };
    let service = Service::new(Plain::new()).plugin(round(2, false));
    let service = node.serve(service).await.unwrap();
    let client = SumsClient::new(&node);
    let call = || {
        let client = client.clone();
        tokio::spawn(async move { client.add(1.0, 2.0).await })
    };
    let begun = || tokio::time::sleep(Duration::from_millis(100));
    let goes_on = async |call: tokio::task::JoinHandle<Result<f64, _>>| {
        go.add_permits(1);
        let _: f64 = call.await.unwrap().map_err(|_: nebula::CallError| ()).unwrap();
        notes.take()
    };
    service.reconfigure("plugins.round.decimals = 3").await.unwrap();
    // This replacement fails, so the current configuration stays.
    service.replace_plugin(round(9, true)).await.unwrap_err();
    let under_way = call();
    begun().await;
    service.reconfigure("plugins.round.decimals = 4").await.unwrap();
    assert_eq!(goes_on(under_way).await, ["4"]);

    let under_way = call();
    begun().await;
    let goes_on_later = async |call| {
        begun().await;
        goes_on(call).await
    };
    let (replaced, seen) =
        tokio::join!(service.replace_plugin(round(5, false)), goes_on_later(under_way));
    replaced.unwrap();
    assert_eq!([seen, notes.take()].concat(), ["4", "4"], "the call, and then the stop hook");
    service.reconfigure("plugins.round.decimals = 6").await.unwrap();

    let under_way = call();
    begun().await;
    let (removed, seen) = tokio::join!(service.remove_plugin("round"), goes_on_later(under_way));
    removed.unwrap();
    assert_eq!([seen, notes.take()].concat(), ["6", "6"], "the call, and then the stop hook");
}

/// The extensions of a service are dropped before its name is released.
#[tokio::test(start_paused = true)]
async fn extensions_of_a_stopped_service_are_dropped_before_its_name_is_free() {
    struct Last(Notes, nebula::Node);
    impl Drop for Last {
        fn drop(&mut self) {
            self.0.note(self.1.service("Sums").map_or("free", |_| "taken"));
        }
    }
    let node = Site::new().node("server").await;
    let notes = Notes::default();
    let service = node.serve(Plain::new()).await.unwrap();
    service.extensions().insert(Last(notes.clone(), node.clone()));
    service.stop().await.unwrap();
    assert_eq!(notes.take(), ["taken"]);
}

/// A configuration watch closes when the service stops, even if the service handle still exists.
#[tokio::test(start_paused = true)]
async fn configuration_watch_ends_with_the_service() {
    let node = Site::new().node("server").await;
    let service = Service::new(Plain::new()).config(Rounding { decimals: 2 });
    let service = node.serve(service).await.unwrap();
    let mut watched = service.watch_config::<Rounding>().unwrap();
    service.reconfigure("decimals = 3").await.unwrap();
    service.stop().await.unwrap();
    let second = Duration::from_secs(1);
    let last = tokio::time::timeout(second, watched.changed()).await.unwrap();
    assert_eq!(last.unwrap().decimals, 3, "a change before the stop is still delivered");
    assert!(tokio::time::timeout(second, watched.changed()).await.unwrap().is_none());
    assert_eq!(watched.current().decimals, 3);
    drop(service);
}

/// The configuration passed to `add_plugin_with` survives a reset, and is removed with the plugin.
#[tokio::test(start_paused = true)]
async fn reset_keeps_the_configuration_that_a_plugin_was_added_with() {
    let node = Site::new().node("server").await;
    let service = node.serve(Plain::new()).await.unwrap();
    let (notes, go) = (Notes::default(), Arc::new(Semaphore::new(0)));
    let round = || Round { notes: notes.clone(), go: Arc::clone(&go), decimals: 2, fails: false };
    let decimals = || service.plugin_config::<Rounding>("round").unwrap().decimals;
    service.add_plugin_with(round(), "decimals = 3").await.unwrap();
    service.reconfigure("plugins.round.decimals = 4").await.unwrap();
    assert_eq!(decimals(), 4);
    service.reset_config().await.unwrap();
    assert_eq!(decimals(), 3);
    service.remove_plugin("round").await.unwrap();
    service.add_plugin(round()).await.unwrap();
    assert_eq!(decimals(), 2);
    service.remove_plugin("round").await.unwrap();
    let refused = service.add_plugin_with(round(), "decimals = -1").await.unwrap_err();
    assert!(refused.to_string().contains("the startup values"), "{refused}");
}
