//! Rotation of the cluster secret.

use macula::identity::Cookie;

use super::*;

const OLD: &str = "the old secret of the shop";
const NEW: &str = "the new secret of the shop";

fn cookie(text: &str) -> Cookie {
    Cookie::new(text).unwrap()
}

fn from_files(hosts: &Hosts, host: u8) -> MeshBuilder {
    hosts.write(host, "shop.cookie", OLD);
    hosts.builder(host, &format!("n{host}")).service(echo())
}

#[tokio::test(start_paused = true)]
async fn rotation_by_files_interrupts_no_call_and_disconnects_the_old_secret() {
    let hosts = Hosts::new();
    let mut nodes = start_all((1..=4).map(|host| from_files(&hosts, host))).await;
    let thief = nodes.pop().unwrap();
    let kept = hold_call(&nodes[1], &nodes[2]).await;
    let stolen = hold_call(&thief, &nodes[0]).await;
    for (used, accepted) in [(OLD, NEW), (NEW, OLD), (NEW, "")] {
        assert!(!stolen.is_finished());
        for (host, node) in (1..).zip(&nodes) {
            hosts.write(host, "shop.cookie", used);
            hosts.write(host, "shop.accepted-cookie", accepted);
            call_all_for(RELOAD_TIME, &nodes).await;
            let status = node.trust_status();
            assert_eq!(status.cookie, Some(cookie(used).fingerprint()));
            assert_eq!(status.accepted_cookie.is_some(), !accepted.is_empty());
        }
    }
    assert!(stolen.is_finished() && !kept.is_finished());
    call_all_for(PATIENCE, &nodes).await;
    rejection(&thief, &nodes).await;
}

#[tokio::test(start_paused = true)]
async fn nodes_in_adjacent_phases_admit_each_other_in_both_directions() {
    let phases = [(OLD, None), (OLD, Some(NEW)), (NEW, Some(OLD)), (NEW, None)];
    for [one, other] in phases.windows(2).flat_map(|it| [[it[0], it[1]], [it[1], it[0]]]) {
        let hosts = Hosts::new();
        let builders = [(1, one), (2, other)].map(|(host, (used, accepted))| {
            let builder = hosts.builder(host, &format!("n{host}")).cookie(cookie(used));
            accepted
                .map(cookie)
                .into_iter()
                .fold(builder.service(echo()), MeshBuilder::accept_cookie)
        });
        call_all_for(2 * SECOND, &start_all(builders).await).await;
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_change_of_the_files_is_reported_and_changes_nothing() {
    let hosts = Hosts::new();
    let nodes = start_all([1, 2].map(|host| from_files(&hosts, host))).await;
    for (used, accepted, reason) in
        [("", "", "empty"), (NEW, "", "three phases"), (OLD, OLD, "finish the swap")]
    {
        hosts.write(2, "shop.cookie", used);
        hosts.write(2, "shop.accepted-cookie", accepted);
        call_all_for(RELOAD_TIME, &nodes).await;
        let detail = incident(&nodes[1], IncidentKind::ReloadFailed).unwrap();
        assert!(detail.contains(reason) && !detail.contains(NEW), "{detail}");
        assert_eq!(nodes[1].trust_status().cookie, Some(cookie(OLD).fingerprint()));
    }
}
