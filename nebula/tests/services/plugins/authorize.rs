//! Tests the `Authorize` plugin.

use std::assert_matches;

use nebula::Status;
use nebula::call::Executed;
use nebula::plugins::{Authorize, Rule, Who};
use nebula::prelude::*;

use crate::services::fixture::SumsClient;
use crate::services::plugins::local_and_remote::{Fixture, refused};

/// Makes a call that must be denied, and returns its status.
async fn denied(client: &SumsClient) -> Status {
    let denied = client.add(1.0, 2.0).await.unwrap_err();
    assert_matches!(denied, CallError::Denied(_));
    assert_eq!(denied.executed(), Executed::No);
    denied.denial().unwrap().clone()
}

#[tokio::test(start_paused = true)]
async fn authorize_plugin_applies_the_first_matching_rule() {
    let add = Rule::deny(Who::name("call*")).method("add");
    let authorize = Authorize::new().rule(add).allow_tag("web");
    let both = Fixture::start(|service| service.plugin(authorize)).await;
    assert_eq!(both.near.add(1.0, 2.0).await.unwrap(), 3.0, "local calls are not checked");
    assert_eq!(both.far.divide(1.0, 2.0).await.unwrap(), 0.5);
    both.notes.take();
    let status = denied(&both.far).await;
    assert_eq!(status.code(), "forbidden");
    let (name, id) = (both.nodes[1].name(), both.nodes[1].id());
    assert_eq!(
        status.message(),
        format!("node `{name}` ({id:?}) may not call `Sums/add`: rule 1, `deny @call*: add`")
    );
    assert!(both.notes.take().is_empty());
}

#[tokio::test(start_paused = true)]
async fn misspelled_key_of_the_rules_is_rejected() {
    let both = Fixture::start(|service| service.plugin(Authorize::new().allow_tag("web"))).await;
    let error = both.service.reconfigure("[plugins.access]\nrule = ['deny @caller']").await;
    assert_eq!(
        error.unwrap_err().to_string(),
        "unknown key `plugins.access.rule` in a runtime update, line 2, did you mean `rules`? \
         (keys: `rules`, `others`, `judge_this_node`)"
    );
}

#[tokio::test(start_paused = true)]
async fn authorize_rule_can_name_a_node_by_its_id() {
    let both = Fixture::start(|service| service.plugin(Authorize::new())).await;
    assert!(denied(&both.far).await.message().ends_with("`Sums/add`: no rule allows it"));
    let allow = |node: &Node| {
        let rule = Rule::allow(Who::Node(node.id()));
        format!("plugins.access.rules = ['{rule}', 'deny @caller']")
    };
    both.service.reconfigure(allow(&both.nodes[1])).await.unwrap();
    assert_eq!(both.far.add(1.0, 2.0).await.unwrap(), 3.0);
    both.service.reconfigure(allow(&both.nodes[0])).await.unwrap();
    assert!(denied(&both.far).await.message().ends_with("rule 2, `deny @caller`"));
    both.service.reconfigure("plugins.access.rules = []").await.unwrap();
    both.service.reconfigure("plugins.access.others = 'allow'").await.unwrap();
    assert_eq!(both.far.add(1.0, 2.0).await.unwrap(), 3.0);
}

#[tokio::test(start_paused = true)]
async fn authorize_rules_apply_to_the_local_node_if_configured() {
    let authorize = Authorize::new()
        .judge_this_node()
        .rule(Rule::deny(Who::name("server")))
        .rule(Rule::allow(Who::Anyone));
    let both = Fixture::start(|service| service.plugin(authorize)).await;
    assert!(denied(&both.near).await.message().ends_with("rule 1, `deny @server`"));
    assert_eq!(both.far.add(1.0, 2.0).await.unwrap(), 3.0);
}

#[tokio::test(start_paused = true)]
async fn invalid_authorize_rule_is_rejected_and_changes_nothing() {
    let both = Fixture::start(|service| {
        service.plugin(Authorize::new().rule(Rule::allow(Who::name("caller"))))
    })
    .await;
    for (rules, why) in [
        ("['allow web']", "invalid rule `allow web`: the caller must be `*`"),
        ("['allow *: ad']", "unknown method `ad` in `Sums`"),
        ("['deny &!db']", "`deny &!db` is not a selector"),
    ] {
        let change = format!("plugins.access.rules = {rules}");
        let refused = both.service.reconfigure(change).await.unwrap_err().to_string();
        assert!(refused.contains(why), "{refused}");
    }
    assert_eq!(both.far.add(1.0, 2.0).await.unwrap(), 3.0);
    let typo = Authorize::new().rule(Rule::deny(Who::Anyone).method("ad"));
    let refused = refused(|service| service.plugin(typo)).await;
    assert!(refused.contains("unknown method `ad`"), "{refused}");
}
