//! Opens the files that 0.1.4 wrote in formats that are new since 0.1.3.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use nebula::BehaviorVersion::V0_1_4;
use nebula::call::StoredCall;
use nebula::codec::{self, Format};
use nebula::prelude::*;
use nebula::testing::{TestRealm, assert_contract};
use nebula_voter::{Voter, Voters};
use released_70dcba00::{CatalogClient, Replica, SECOND, Tape, stored};
use tokio::time::sleep;

use crate::fixture::{routed_clients, run_0_1_4, start_replicas};

/// Copies a stored file into this directory, and returns its new path.
fn copy(name: &str, dir: &Path) -> PathBuf {
    let copy = dir.join(Path::new(name).file_name().unwrap());
    fs::copy(stored(name), &copy).unwrap();
    // Git does not keep a private mode.
    #[cfg(unix)]
    fs::set_permissions(&copy, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    copy
}

#[test]
fn unchanged_contract_matches() {
    let dir = tempfile::tempdir().unwrap();
    assert_contract(Tape, copy("archive.toml", dir.path()));
}

#[test]
fn stored_calls_keep_their_routing() {
    run_0_1_4(async |mut cluster| {
        let nodes = start_replicas(&mut cluster, &["a-1", "b-1", "c-1"], |it| it).await;
        let mut chosen = BTreeSet::new();
        for (file, client) in routed_clients(&nodes[0]) {
            let bytes = fs::read(stored(&file)).unwrap();
            let call: StoredCall = codec::decode(&bytes, Format::Cbor).unwrap();
            let error = call.make(&nodes[0], SECOND).await.unwrap_err();

            let expected = client.host().await.unwrap();
            let is_expected = matches!(&error, CallError::App(name) if name.contains(&expected));
            assert!(is_expected, "{file}: {error:?} instead of {expected}");
            chosen.insert(expected);
        }
        assert_eq!(chosen.len(), 3, "without its options, each call would stay on `a-1`");
    });
}

#[test]
fn configuration_declares_a_group_its_count_and_a_pause() {
    run_0_1_4(async |mut cluster| {
        let config = stored("node.toml");
        let nodes =
            start_replicas(&mut cluster, &["a-1", "a-2"], |it| it.config_file(&config)).await;
        let catalog = CatalogClient::new(&nodes[0]);
        assert_eq!(catalog.host().on(tag("shard-2")).quorum(majority()).await.unwrap().total(), 3);

        cluster.pause(&nodes[1]);
        sleep(20 * SECOND).await;
        assert!(nodes[0].nodes().by_name("a-2").is_some());
    });
}

/// The duplicate has the log of a sole voter, so only its disqualification keeps it from leading.
#[test]
fn disqualified_voters_stay_stopped() {
    for (sample, name, may_vote) in [
        ("voter-original", "db", true),
        ("voter-duplicate", "db", false),
        ("voter-expelled", "db-2", false),
    ] {
        let dir = tempfile::tempdir().unwrap();
        copy(&format!("{sample}/votes"), dir.path());
        run_0_1_4(async |mut cluster| {
            let node = cluster.node(name).start().await;
            let voter = Voter::new(dir.path()).start_on(&node).await.unwrap();
            assert_eq!(voter.ready(20 * SECOND).await.is_ok(), may_vote, "{sample}");
            // Otherwise the last voter of three could expel the two others.
            if !may_vote {
                assert!(Voters::of(&node).recover().await.is_err(), "{sample}");
            }
        });
    }
}

/// Only the file knows the group and the count of the lost `x-1`.
#[tokio::test]
async fn departure_keeps_its_group_and_its_count() {
    let dir = tempfile::tempdir().unwrap();
    // Departures expire, so the copy gets the current time as its time of writing.
    let mut bytes = fs::read(stored("node.key.departures")).unwrap();
    let field = b"secs_since_epoch\x1a";
    let at = bytes.windows(field.len()).position(|it| it == field).unwrap() + field.len();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() as u32;
    bytes[at..at + 4].copy_from_slice(&now.to_be_bytes());
    fs::write(dir.path().join("node.key.departures"), bytes).unwrap();

    let node = TestRealm::new().node("web").behavior_version(V0_1_4);
    let node = node.identity(copy("node.key", dir.path())).replica_group("y").replicas(1);
    let node = node.serve(Replica("web".into())).start().await.unwrap();
    let replies = CatalogClient::new(&node).host().all().await.unwrap();
    assert_eq!(replies.total(), 4, "{replies:?}");
    assert!(replies.missing().iter().any(|name| name == "x-1"), "{replies:?}");
    node.shutdown().await.unwrap();
}
