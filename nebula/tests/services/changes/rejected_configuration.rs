//! Calls and watchers never see a configuration that a plugin rejects.

use std::assert_matches;
use std::time::Duration;

use futures_util::FutureExt as _;
use nebula::config::Schema;
use nebula::plugin::{Host, Inbound, Plugin, Refusal, Updated};
use nebula::plugins::Authorize;
use nebula::{CallError, Children, Error, Service};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::services::fixture::{Notes, Plain, Site, SumsClient, until};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Deserialize, PartialEq, Serialize)]
struct Level {
    level: u32,
}

fn level(host: &Host) -> u32 {
    host.config::<Level>().unwrap().level
}

/// Takes a second to reject the level 2 in its hook, or the level 3 in its restart.
struct Pool;

#[nebula::plugin]
impl Plugin for Pool {
    fn config(&self) -> Option<Schema> {
        Some(Schema::new(Level { level: 0 }))
    }

    async fn updated(&self, host: &Host) -> nebula::Result<Updated> {
        sleep(SECOND).await;
        if level(host) == 2 { Err(Error::msg("no route")) } else { Ok(Updated::Restart) }
    }

    async fn start(&self, host: &Host) -> nebula::Result<Children> {
        sleep(SECOND).await;
        if level(host) == 3 { Err(Error::msg("no route")) } else { Ok(Children::new()) }
    }
}

#[tokio::test(start_paused = true)]
async fn rejected_access_rule_admits_no_call() {
    let mut site = Site::new();
    let (server, caller) = (site.node("server").await, site.node("caller").await);
    let service = Service::new(Plain::new()).plugin(Pool).plugin(Authorize::new());
    let service = server.serve(service.start_with("plugins.access.others = 'deny'")).await.unwrap();
    let client = SumsClient::new(&caller);
    until("it is discovered", || !client.whoami().available_nodes().is_empty()).await;
    let open = |level| format!("plugins.access.others = 'allow'\nplugins.Pool.level = {level}");

    for (level, is_unchanged) in [(2, true), (3, false)] {
        let calls = async {
            for _ in 0..40 {
                assert_matches!(client.whoami().await, Err(CallError::Denied(_)));
                sleep(SECOND / 10).await;
            }
        };
        let (result, ()) = tokio::join!(service.reconfigure(open(level)), calls);
        let message = result.unwrap_err().to_string();
        assert_eq!(message.contains("nothing was changed"), is_unchanged, "{message}");
    }

    service.reconfigure(open(1)).await.unwrap();
    client.whoami().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn proposed_configuration_is_visible_only_to_hooks_and_their_tasks() {
    struct Reader(Notes);

    #[nebula::plugin]
    impl Plugin for Reader {
        fn config(&self) -> Option<Schema> {
            Some(Schema::new(Level { level: 0 }))
        }

        async fn updated(&self, host: &Host) -> nebula::Result<Updated> {
            let watched = host.watch_config::<Level>().unwrap().current().level;
            let host = host.clone();
            let delegated = tokio::spawn(async move { level(&host) }).await.unwrap();
            self.0.note(format!("hook {watched}, task {delegated}"));
            Ok(Updated::Restart)
        }

        fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
            self.0.note(format!("call {}", level(call.host())));
            Ok(())
        }
    }

    let (node, notes) = (Site::new().node("server").await, Notes::default());
    let service = Service::new(Plain::new()).config(Level { level: 0 });
    let service = node.serve(service.plugin(Pool).plugin(Reader(notes.clone()))).await.unwrap();
    let mut watched = service.watch_config::<Level>().unwrap();

    let meanwhile = async {
        sleep(SECOND / 2).await;
        SumsClient::new(&node).whoami().no_wait().await.unwrap();
        assert_eq!(service.plugin_config::<Level>("Reader").unwrap().level, 0);
        assert!(watched.changed().now_or_never().is_none());
    };
    let patch = "level = 1\nplugins.Reader.level = 1\nplugins.Pool.level = 2";
    let (result, ()) = tokio::join!(service.reconfigure(patch), meanwhile);
    assert!(result.unwrap_err().to_string().contains("nothing was changed"));
    assert_eq!(notes.take(), ["hook 1, task 1", "call 0", "hook 0, task 0"]);
}

#[tokio::test(start_paused = true)]
async fn task_of_a_hook_reads_the_committed_value_from_a_watcher() {
    struct Delegate(Notes);

    #[nebula::plugin]
    impl Plugin for Delegate {
        fn config(&self) -> Option<Schema> {
            Some(Schema::new(Level { level: 0 }))
        }

        async fn updated(&self, host: &Host) -> nebula::Result<Updated> {
            let watched = host.watch_config::<Level>().unwrap();
            let level = tokio::spawn(async move { watched.current().level }).await.unwrap();
            self.0.note(level.to_string());
            Ok(Updated::Kept)
        }
    }

    let (node, notes) = (Site::new().node("server").await, Notes::default());
    let service = Service::new(Plain::new()).config(Level { level: 0 });
    let service = node.serve(service.plugin(Delegate(notes.clone()))).await.unwrap();
    let _watched = service.watch_config::<Level>().unwrap();

    service.reconfigure("plugins.Delegate.level = 1").await.unwrap();
    service.reconfigure("plugins.Delegate.level = 2").await.unwrap();
    assert_eq!(notes.take(), ["0", "1"]);
    assert_eq!(service.plugin_config::<Level>("Delegate").unwrap().level, 2);
}
