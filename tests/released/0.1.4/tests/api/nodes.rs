//! The additions to nodes, voters, jobs and the gateway's server.

use std::fs;
use std::net::SocketAddr;

use axum::Router;
use axum::extract::{ConnectInfo, Request};
use nebula::BehaviorVersion::{V0_1_2, V0_1_3, V0_1_4};
use nebula::prelude::*;
use nebula::testing::run;
use nebula_jobs::testing::MemoryStore;
use nebula_voter::{Voter, VoterState, Voters};
use released_70dcba00::{CatalogClient, PATIENCE, SECOND};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use crate::fixture::{run_0_1_4, start_replicas};

#[test]
fn node_reports_its_realm_and_its_behavior_version() {
    run(1, async |mut cluster| {
        let web = cluster.node("web").with(|it| it.realm("shop")).start().await;
        assert_eq!(web.mesh().realm(), "shop");
        assert!(!web.mesh().is_isolated());

        cluster.behavior_version(V0_1_4);
        cluster.node("new").with(|it| it.realm("shop")).start().await;
        cluster.node("old").with(|it| it.realm("shop").behavior_version(V0_1_3)).start().await;
        sleep(10 * SECOND).await;
        for (name, version) in [("web", V0_1_2), ("old", V0_1_3), ("new", V0_1_4)] {
            let node = web.nodes().by_name(name).unwrap();
            assert_eq!(node.runtime().unwrap().behavior_version(), Some(version.to_string()));
        }
    });
}

#[test]
fn voter_on_a_copied_directory_is_a_duplicate() {
    let dir = tempfile::tempdir().unwrap();
    let (original, copy) = (dir.path().join("original"), dir.path().join("copy"));
    run_0_1_4(async |mut cluster| {
        let db = cluster.node("db").start().await;
        let voter = Voter::new(&original).among(["db"]).start_on(&db).await.unwrap();
        voter.ready(PATIENCE).await.unwrap();

        fs::create_dir(&copy).unwrap();
        fs::copy(original.join("votes"), copy.join("votes")).unwrap();
        let node = cluster.node("copy").start().await;
        let duplicate = Voter::new(&copy).start_on(&node).await.unwrap();
        duplicate.ready(5 * SECOND).await.unwrap_err();

        let status = Voters::of(&db).status().await;
        let states = Vec::from_iter(status.iter().map(|it| (&*it.name, it.state)));
        assert_eq!(states, [("copy", VoterState::Duplicate), ("db", VoterState::Leads)]);
        assert!(status.iter().all(|voter| !voter.is_joining && !voter.is_leaving));
    });
}

#[test]
fn job_keeps_its_preference() {
    run(1, async |mut cluster| {
        let nodes = start_replicas(&mut cluster, &["a-1", "b-1"], |it| it).await;
        let store = MemoryStore::new();
        let jobs = store.connect(&nodes[0]).await.unwrap();
        let catalog = CatalogClient::new(&nodes[0]);
        let id = jobs.add(catalog.locate().prefer(sel!(&b))).attempts(1).await.unwrap();
        jobs.run().await.unwrap();
        store.until_idle().await;

        let log = jobs.show(id).await.unwrap().unwrap().log;
        assert!(log[0].error.contains("b-1"), "{log:?}");
    });
}

#[tokio::test]
async fn gateway_server_provides_the_address_of_the_client() {
    let peer = async |request: Request| {
        request.extensions().get::<ConnectInfo<SocketAddr>>().unwrap().0.to_string()
    };
    let router = Router::new().route("/", axum::routing::get(peer));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    client.write_all(b"GET / HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await.unwrap();

    let (address, mut response) = (client.local_addr().unwrap(), String::new());
    nebula_gateway::serve(listener, router, client.read_to_string(&mut response)).await.unwrap();
    assert!(response.ends_with(&address.to_string()), "{response}");
}
