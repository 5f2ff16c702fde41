//! Clients that require a version.

use std::assert_matches;
use std::io::{self, Write};
use std::sync::{Arc, Mutex};

use nebula::Service;
use nebula::nodes::VersionRequirement;
use nebula::prelude::*;
use nebula::testing::Cluster;

use crate::calls::discovery::fixture::{SECOND, Store, UsersClient, names};

async fn serving(cluster: &mut Cluster, name: &str, version: &str) -> nebula::testing::TestNode {
    let node = cluster.node(name).start().await;
    let service = node.serve(Service::new(Store::new(name)).version(version)).await.unwrap();
    assert_eq!(service.info().version, version);
    node
}

async fn called_nodes(users: &UsersClient) -> Vec<String> {
    let mut names = Vec::new();
    for _ in 0..20 {
        let name = users.whoami().policy(Policy::Random).await.unwrap();
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names.sort();
    names
}

/// Captures the log.
#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<u8>>>);

impl Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A service with an invalid version causes a warning, since no client can require that version.
#[tokio::test(start_paused = true)]
async fn invalid_service_version_is_logged_as_a_warning() {
    test_support::isolate!();
    let lines = Lines::default();
    let writer = lines.clone();
    let log = tracing_subscriber::fmt().with_ansi(false).with_writer(move || writer.clone());
    let _guard = tracing::subscriber::set_default(log.finish());
    let mut cluster = Cluster::new(1);
    for (name, version) in [("a", "1.1.9"), ("b", ""), ("c", "2.0.0-rc.1"), ("d", "1.2")] {
        serving(&mut cluster, name, version).await;
    }
    let text = String::from_utf8(lines.0.lock().unwrap().clone()).unwrap();
    let told: Vec<_> =
        text.lines().filter(|line| line.contains("does not have three numbers")).collect();
    assert_eq!(told.len(), 1, "{told:?}");
    assert!(told[0].contains("WARN") && told[0].contains("version=1.2"), "{told:?}");
}

/// Every kind of call goes only to services with the required version, whether local or remote. The
/// error gives a reason for each excluded node.
#[tokio::test(start_paused = true)]
async fn only_nodes_with_the_required_version_are_called() {
    let mut cluster = Cluster::new(1);
    let old = serving(&mut cluster, "old", "1.1.9").await;
    let new = serving(&mut cluster, "new", "1.2.0").await;
    let newer = serving(&mut cluster, "newer", "2.0.0").await;
    let odd = serving(&mut cluster, "odd", "tuesday").await;
    let none = serving(&mut cluster, "none", "").await;
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    let users = UsersClient::new(&web);
    assert_eq!(called_nodes(&users).await, ["new", "newer", "none", "odd", "old"]);
    let recent = users.version(">=1.2").unwrap();
    assert_eq!(called_nodes(&recent).await, ["new", "newer"]);
    assert_eq!(called_nodes(&users.version("^1.2").unwrap()).await, ["new"]);
    assert_eq!(called_nodes(&users.version("*").unwrap()).await, ["new", "newer", "old"]);
    let required: VersionRequirement = "<1.2".parse().unwrap();
    assert_eq!(called_nodes(&users.with(|options| options.version(required))).await, ["old"]);
    assert_eq!(called_nodes(&users).await.len(), 5, "the original client must be unchanged");

    let all = recent.whoami().all().await.unwrap();
    assert_eq!(all.ok().count(), 2);
    let one = recent.whoami().hedge().await.unwrap();
    assert!(one.starts_with("new"), "{one}");
    let available = recent.whoami().available_nodes();
    assert_eq!(available.iter().map(|node| &*node.name).collect::<Vec<_>>(), ["new", "newer"]);
    let requirement: VersionRequirement = ">=1.2".parse().unwrap();
    let instances = web.cluster().instances("Users").into_iter();
    let met: Vec<_> = instances.filter(|instance| requirement.takes(&instance.version)).collect();
    assert_eq!(names(&met), ["new", "newer"]);

    let error = users.version(">=3").unwrap().whoami().timeout(SECOND).await.unwrap_err();
    let CallError::NoProvider(why) = &error else { panic!("{error:?}") };
    let why: Vec<_> = why.nodes().collect();
    assert_eq!(
        why,
        [
            ("new", "serves version 1.2.0, but `>=3` is required"),
            ("newer", "serves version 2.0.0, but `>=3` is required"),
            ("none", "announces no version, but `>=3` is required"),
            (
                "odd",
                "serves version `tuesday`, which is not `major.minor.patch`, but `>=3` is \
                 required"
            ),
            ("old", "serves version 1.1.9, but `>=3` is required"),
            ("web", "does not serve it"),
        ]
    );
    // A node that is selected by its id must also match the version.
    let error = recent.whoami().to(old.id()).await.unwrap_err();
    assert!(format!("{error:#}").contains("old: serves version 1.1.9"), "{error:#}");
    drop((new, newer, odd, none));
}

/// The local service must also match the version, and is preferred if it does.
#[tokio::test(start_paused = true)]
async fn local_service_is_called_only_if_it_has_the_required_version() {
    let mut cluster = Cluster::new(1);
    let here = serving(&mut cluster, "here", "1.0.0").await;
    let there = serving(&mut cluster, "there", "2.0.0").await;
    cluster.settle().await;
    let users = UsersClient::new(&here);
    assert_eq!(users.whoami().await.unwrap(), "here");
    assert_eq!(users.version("1").unwrap().whoami().await.unwrap(), "here");
    let two = users.version("2").unwrap();
    assert_eq!(two.whoami().await.unwrap(), "there");
    assert_eq!(two.whoami().all().await.unwrap().ok().count(), 1);
    // The local service is not called even if it is the only one left, or is selected by node id.
    let error = two.whoami().to(here.id()).await.unwrap_err();
    let said = "here: serves version 1.0.0, but `^2` is required";
    assert!(format!("{error:#}").contains(said), "{error:#}");
    cluster.shutdown(&there).await.unwrap();
    cluster.settle().await;
    let error = two.whoami().timeout(SECOND).await.unwrap_err();
    assert_matches!(error, CallError::NoProvider(_));
    assert_eq!(two.count().why().askable(), 0);

    // If the local service is at capacity, the call goes only to other nodes that match the
    // version.
    let busy = users.version("1").unwrap();
    let holding = busy.clone();
    let holding = tokio::spawn(async move { holding.alone(5000).await });
    tokio::task::yield_now().await;
    let late = serving(&mut cluster, "late", "2.0.0").await;
    let same = serving(&mut cluster, "same", "1.0.7").await;
    cluster.settle().await;
    assert!(!holding.is_finished());
    assert_eq!(busy.alone(1).await.unwrap(), 1, "expected the first call on `same`");
    holding.abort();
    drop((late, same));
}

/// An invalid requirement is rejected at parse time. A client without a node ignores the
/// requirement.
#[tokio::test(start_paused = true)]
async fn invalid_version_requirement_is_rejected_immediately() {
    let users = UsersClient::local(Store::new("mock"));
    let error: nebula::Error = users.version(">=x").unwrap_err().into();
    assert!(error.to_string().starts_with("invalid version requirement `>=x`"), "{error}");
    assert_eq!(users.version(">=9").unwrap().whoami().await.unwrap(), "mock");
}
