//! A connection authorizes a method once, and again when the policy or the certificate changes.

use std::assert_matches;

use macula::identity::Cookie;

use super::*;

fn write_policy(hosts: &Hosts, caller: &str) {
    let rules = format!("serve = ['allow *']\ncall = ['allow {caller}']");
    hosts.write(1, "policy.toml", &format!("mode = 'deny'\n[services.Echo]\n{rules}"));
}

/// Calls so often that the binding never becomes idle, and returns the last result.
async fn keep_calling(from: &Mesh, to: &Mesh) -> Result<Bytes, RpcError> {
    let end = Instant::now() + RELOAD_TIME;
    loop {
        let result = call(from, to).await;
        if Instant::now() >= end {
            return result;
        }
        sleep(SECOND / 50).await;
    }
}

#[tokio::test(start_paused = true)]
async fn binding_does_not_survive_a_change_of_the_policy() {
    let hosts = Hosts::new();
    write_policy(&hosts, "@n2");
    let nodes = hosts.start(2).await;
    let held = hold_call(&nodes[1], &nodes[0]).await;
    keep_calling(&nodes[1], &nodes[0]).await.unwrap();

    write_policy(&hosts, "@n3");
    assert_matches!(keep_calling(&nodes[1], &nodes[0]).await, Err(RpcError::Denied(_)));
    write_policy(&hosts, "@n2");
    keep_calling(&nodes[1], &nodes[0]).await.unwrap();
    assert!(!held.is_finished(), "all calls used one connection");
}

#[tokio::test(start_paused = true)]
async fn binding_does_not_survive_the_loss_of_the_certificate() {
    let (hosts, other_ca) = (Hosts::new(), TestCa::new());
    let both = format!("{}{}", hosts.ca.root, other_ca.root);
    (1..=2).for_each(|host| hosts.write(host, "ca.crt", &both));
    other_ca.issue(&hosts.dir(2), "shop/admin/ops");
    write_policy(&hosts, "@ops");

    // The secret keeps the caller connected without its certificate.
    let cookie = || Cookie::new("the secret of the shop").unwrap();
    let server = hosts.certify(1).cookie(cookie()).allow_cookie(true).start().await.unwrap();
    let caller = hosts.builder(2, "ops").certs(hosts.dir(2)).hidden(true);
    let caller = caller.cookie(cookie()).allow_cookie(true).start().await.unwrap();
    let held = hold_call(&caller, &server).await;
    keep_calling(&caller, &server).await.unwrap();

    hosts.write(1, "ca.crt", &hosts.ca.root);
    assert_matches!(keep_calling(&caller, &server).await, Err(RpcError::Denied(_)));
    assert!(!held.is_finished(), "all calls used one connection");
}
