//! Services with a configuration and a life.

use std::sync::Arc;
use std::time::Duration;

use nebula::config::{ConfigError, Layer, Patch, Schema, Table, Value, Watched};
use nebula::testing::{Cluster, ms};
use nebula::{
    Admin, LifecycleError, NotReady, Running, Service, ServiceError, ServiceHandle, ServiceStatus,
};

use crate::contract::{Book, LedgerClient};

#[derive(Clone, Debug, PartialEq, serde::Deserialize, serde::Serialize)]
struct Store {
    path: String,
    pool: u32,
}

fn store(pool: u32) -> Store {
    Store { path: "/var".into(), pool }
}

const KEYS: [&str; 5] = [
    "look_up 2f07f10ab05a725c",
    "book 72f55e7ec689a743",
    "many 36dfa6e639520f92",
    "nothing c7203d3b821d4a9c",
    "slow a00cf35f43c8b3ee",
];

#[tokio::test(start_paused = true)]
async fn five_layers() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("ledger.toml");
    std::fs::write(&file, "pool = 5\n").unwrap();
    let node = Cluster::new(1).node("a").start().await;
    let service = Service::build::<LedgerClient, _>(|host| {
        let watched: Watched<Store> = host.watch_config().unwrap();
        assert_eq!(watched.current().pool, 6);
        Book
    });
    let service = service.version("1.4.0").class("tools").metadata("zone", "eu-1").config(store(4));
    let service = service.config_file(&file).config_env("COMPAT_LEDGER").start_with("pool = 6");
    let service = service.grace(ms(100)).start_limit(ms(1000)).start_on(&node).await.unwrap();
    let mut watched = service.watch_config::<Store>().unwrap();
    service.reconfigure("pool = 7").await.unwrap();
    service.reconfigure(Patch::of(&store(8)).unwrap()).await.unwrap();
    service.reconfigure(Table::from_iter([("pool".to_owned(), Value::Integer(9))])).await.unwrap();
    assert_eq!(watched.changed().await.unwrap().pool, 9);
    assert_eq!(service.config::<Store>().as_deref(), Some(&store(9)));
    assert_eq!(service.config_table().unwrap()["pool"].as_integer(), Some(9));
    let refused = service.reconfigure("pool = 'many'").await.unwrap_err();
    let ServiceError::Config(error) = &refused else { panic!("{refused}") };
    assert!(matches!(error, ConfigError::Value { .. } | ConfigError::Invalid { .. }), "{error:?}");
    assert_eq!((error.key(), error.layer()), (Some("pool"), Some(Layer::Runtime)));
    assert!(error.origin().is_some());
    service.reset_config().await.unwrap();
    assert_eq!(service.config::<Store>().unwrap().pool, 6);
    let info = service.info();
    assert_eq!((&*info.service, &*info.version, &*info.class), ("ledger", "1.4.0", "tools"));
    assert_eq!((&*info.metadata["zone"], info.local, info.node_name.as_str()), ("eu-1", true, "a"));
    assert!(info.meets(&">=1.4".parse().unwrap()) && info.method("look_up").is_some());
    let _ = (info.node, info.started, info.running(), &info.status);
    // By these keys two releases know that they mean the same method: with another one, calls are
    // refused.
    let keys: Vec<_> =
        info.methods.iter().map(|method| format!("{} {}", method.name, method.key)).collect();
    assert_eq!(keys, KEYS);

    let schema = Schema::new(store(1)).merged(|old, new| {
        let mut merged = old.clone();
        merged.extend(new.clone());
        Ok(Some(merged))
    });
    Service::new::<LedgerClient>(Book)
        .name("ledger-2")
        .schema(schema)
        .start_on(&node)
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_life() {
    let node = Cluster::new(2).node("a").start().await;
    let service: ServiceHandle =
        Service::new::<LedgerClient>(Book).paused().start_on(&node).await.unwrap();
    let mut watch = service.watch();
    assert_eq!(
        (service.admin(), service.running(), service.name()),
        (Admin::Paused, Running::Paused, "ledger")
    );
    service.activate("day").await.unwrap();
    assert!(service.accepts_calls() && service.is_live() && service.readiness().await.is_empty());
    service.set_admin(Admin::Paused, "lunch").await.unwrap();
    let status: Arc<ServiceStatus> = service.status();
    assert_eq!((status.to_string().as_str(), &*status.reason), ("paused (lunch)", "lunch"));
    let _ = (status.admin, status.running, status.since, status.draining);
    if let Some(failure) = &status.error {
        let _ = (&failure.who, &failure.message, failure.since, failure.attempt, failure.retry_at);
    }
    service.activate("back").await.unwrap();
    match service.drain(Duration::from_secs(1)).await {
        Ok(()) => {}
        Err(ServiceError::Lifecycle(LifecycleError::NotDrained(left))) => {
            left.iter().for_each(|NotReady { who, reason, .. }| panic!("{who} {reason}"));
        }
        Err(other) => panic!("{other}"),
    }
    service.deactivate("night").await.unwrap();
    assert!(watch.has_changed().unwrap());
    let _ = watch.borrow_and_update().running;
    match service.running() {
        Running::Starting | Running::Running | Running::Pausing | Running::Paused => unreachable!(),
        Running::Stopping | Running::Failed => unreachable!(),
        Running::Stopped => {}
    }
    assert_eq!("inactive".parse::<Admin>().unwrap(), Admin::Inactive);
    assert_eq!(Running::ALL.len(), 7);
    service.stop().await.unwrap();
    assert!(matches!(service.stop().await, Err(ServiceError::Lifecycle(LifecycleError::Stopped))));
    let launched = Service::new::<LedgerClient>(Book).launch_on(&node).unwrap();
    launched.watch().wait_for(|status| status.running == Running::Running).await.unwrap();
    assert!(node.service("ledger").is_some());
    assert_eq!(node.local_services().len(), 1);
}
