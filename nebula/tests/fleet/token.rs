//! Devices that are provisioned with one string.

use std::time::SystemTime;

use nebula::prelude::*;
use nebula::trust::Token;

use crate::fleet::fixture::*;

fn token(fleet: &Fleet, id: &str, seed: &str) -> Result<Token, nebula::trust::TrustError> {
    let dir = tempfile::tempdir().unwrap();
    fleet.certs.as_ref().unwrap().0.issue(dir.path(), id);
    Token::read(dir.path(), [seed])
}

#[tokio::test(start_paused = true)]
async fn device_with_only_a_token_serves_until_it_is_revoked() {
    let mut fleet = Fleet::certified(1);
    let (web, till) = fleet.start(1, 0).await;
    let token = token(&fleet, "testing/leaf/till-7/eu", &web.local_addr().to_string()).unwrap();
    let device = Node::from_token(token.expose()).unwrap().serve(Device::default());
    let network = fleet.cluster.network();
    let device =
        device.memory(network.clone(), "10.9.0.1:7000".parse().unwrap()).start().await.unwrap();
    assert_eq!(device.name(), "till-7");
    assert_eq!(till.caller().on(sel!(&eu)).await.unwrap(), "web ops");
    web.mesh().revoke("till-7", SystemTime::now()).unwrap();
    within(3 * SECOND, || fleet.counts() == [0]).await;
}

#[tokio::test(start_paused = true)]
async fn pasted_token_is_accepted_and_a_damaged_one_is_never_printed() {
    let fleet = Fleet::certified(1);
    let valid = token(&fleet, "testing/leaf/till-7", "hubs.example:443").unwrap();
    let text = valid.expose();
    let wrapped = format!("\u{feff}{}\r\n  {}\r\n", &text[..76], &text[76..]);
    assert_eq!(wrapped.parse::<Token>().unwrap().seeds(), ["hubs.example:443"]);
    assert!(!format!("{:?}", Node::from_token(text).unwrap()).contains(&text[8..24]));
    for length in 8..text.len() {
        let error = Node::from_token(&text[..length]).unwrap_err().to_string();
        assert_eq!(error, "cannot use the token: it is truncated or mistyped; copy it again");
    }
    assert_error(Node::from_token(""), "must start with `nebula1_`");
    assert_error(Node::from_token(&text.repeat(100)), "exceeds 65536 bytes");
    assert_error(token(&fleet, "testing/admin/ops", "hub"), "the role `leaf`");
    assert_error(token(&fleet, "testing/leaf/till-", "hub"), "one device's name");
    assert_error(token(&fleet, "testing/leaf/till-7", "hub:port"), "hub:port");
}
