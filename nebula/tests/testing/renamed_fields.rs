//! A renamed field never loses its value silently: the contract check reports it, and at run time
//! it is logged or rejected, in every kind of message.

use std::fs;
use std::panic::catch_unwind;
use std::path::Path;

use futures_util::{StreamExt as _, stream};
use nebula::Service;
use nebula::call::StoredCall;
use nebula::prelude::*;
use nebula::testing::{assert_contract, assert_event_contract, run};
use serde::{Deserialize, Serialize};
use tempfile::tempdir;

macro_rules! release {
    ($release:ident, $(#[$serde:meta])* $field:ident) => {
        #[allow(dead_code)]
        mod $release {
            use super::*;

            #[nebula::event]
            #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
            pub(super) struct Query {
                $(#[$serde])*
                pub(super) $field: Option<u32>,
            }

            pub(super) const FIVE: Query = Query { $field: Some(5) };

            #[service(global)]
            pub(super) trait Search {
                #[api(idempotent)]
                async fn argument(&self, query: Query) -> Option<u32>;
                #[api]
                async fn reply(&self) -> Vec<Query>;
                #[api]
                async fn error(&self) -> Result<(), Query>;
                #[api]
                async fn upload(&self, queries: Incoming<Query>) -> usize;
                #[api]
                async fn download(&self) -> impl Stream<Item = Query>;
            }

            pub(super) struct Index;

            impl Search for Index {
                async fn argument(&self, query: Query) -> Option<u32> {
                    query.$field
                }

                async fn reply(&self) -> Vec<Query> {
                    vec![FIVE]
                }

                async fn error(&self) -> Result<(), Query> {
                    Err(FIVE)
                }

                async fn upload(&self, queries: Incoming<Query>) -> usize {
                    queries.count().await
                }

                async fn download(&self) -> impl Stream<Item = Query> {
                    stream::iter([FIVE])
                }
            }

            #[service(global, keyed)]
            trait Shard {
                #[api]
                async fn scan(&mut self, query: Query);
            }

            impl Shard for Index {
                async fn scan(&mut self, _: Query) {}
            }

            #[derive(Deserialize, Serialize)]
            #[serde(tag = "type")]
            enum Tagged {
                Get { id: u32 },
                Scan { $(#[$serde])* $field: Option<u32> },
            }

            #[derive(Deserialize, Serialize)]
            struct Flattened {
                #[serde(flatten)]
                query: Query,
            }

            #[derive(Deserialize, Serialize)]
            #[serde(untagged)]
            enum Untagged {
                Id(u32),
                Query(Query),
            }

            #[nebula::event]
            #[derive(Deserialize, Serialize)]
            struct Buffered {
                any: serde_json::Value,
                plain: Query,
                tagged: Tagged,
                flattened: Flattened,
                untagged: Untagged,
            }

            pub(super) const SERVICE: Check = |path| assert_contract(Index, path);
            pub(super) const KEYED: Check = |path| {
                assert_contract(Service::keyed(async |_: String| nebula::Result::<_>::Ok(Index)), path);
            };
            pub(super) const EVENT: Check = |path| assert_event_contract::<Query>(path);
            pub(super) const BUFFERED: Check = |path| assert_event_contract::<Buffered>(path);
        }
    };
}

release!(old, max);
release!(renamed, limit);
release!(
    first_step,
    #[serde(alias = "limit")]
    max
);
release!(
    second_step,
    #[serde(alias = "max")]
    limit
);

type Check = fn(&Path);

/// The reasons why `new` is rejected against the file of `old`, after `edit` has changed the file.
fn reasons(old: Check, new: Check, edit: fn(String) -> String) -> Vec<String> {
    let folder = tempdir().unwrap();
    let path = folder.path().join("contract.toml");
    catch_unwind(|| old(&path)).unwrap_err();
    fs::write(&path, edit(fs::read_to_string(&path).unwrap())).unwrap();
    old(&path);
    let Err(panic) = catch_unwind(|| new(&path)) else { return Vec::new() };
    let report = panic.downcast::<String>().unwrap();
    report.lines().filter_map(|line| line.strip_prefix("  - ")).map(str::to_owned).collect()
}

fn removed_fields(old: Check, new: Check, edit: fn(String) -> String) -> Vec<String> {
    let field = |reason: String| reason.split(" was removed and `limit`").take(1).collect();
    reasons(old, new, edit).into_iter().map(field).collect()
}

#[test]
fn contract_check_reports_a_rename_in_every_message() {
    let expected = [
        "the arguments of `argument`: `query/max`",
        "the reply of `reply`: `[]/max`",
        "the reply of `error`: `Err/max`",
        "the stream of `upload`: `max`",
        "the reply of `download`: `max`",
    ];
    assert_eq!(removed_fields(old::SERVICE, renamed::SERVICE, |file| file), expected);
    let without_types = |file: String| file.replace(".types =", ".unknown =");
    assert_eq!(removed_fields(old::SERVICE, renamed::SERVICE, without_types), expected);
    let keyed = removed_fields(old::KEYED, renamed::KEYED, |file| file);
    assert_eq!(keyed, ["the arguments of `scan`: `query/max`"]);
    assert_eq!(removed_fields(old::EVENT, renamed::EVENT, |file| file), ["the event: `max`"]);
    assert_eq!(
        removed_fields(old::BUFFERED, renamed::BUFFERED, |file| file),
        ["flattened", "plain", "tagged", "untagged"]
            .map(|field| format!("the event: `{field}/max`"))
    );
}

#[test]
fn contract_check_accepts_no_rename_that_nodes_reject() {
    let intended = |file: String| file.replace("intended = []", r#"intended = ["max -> limit"]"#);
    assert_eq!(reasons(old::SERVICE, renamed::SERVICE, intended).len(), 5);
}

#[test]
fn contract_check_accepts_a_rename_only_in_two_steps() {
    assert_eq!(reasons(old::SERVICE, first_step::SERVICE, |file| file), [""; 0]);
    assert_eq!(reasons(first_step::SERVICE, second_step::SERVICE, |file| file), [""; 0]);
    let buffered = reasons(first_step::BUFFERED, second_step::BUFFERED, |file| file);
    assert!(!buffered.concat().contains("plain/"), "{buffered:?}");
    let skipped = reasons(old::SERVICE, second_step::SERVICE, |file| file);
    assert_eq!(skipped.iter().filter(|it| it.contains("is now sent as `limit`")).count(), 5);
    assert_eq!(reasons(first_step::SERVICE, renamed::SERVICE, |file| file).len(), 5);
}

#[test]
fn contract_check_accepts_a_new_field_beside_an_omitted_one() {
    #[nebula::event(name = "Sold")]
    #[derive(Deserialize, Serialize)]
    struct Before {
        #[serde(skip_serializing_if = "Option::is_none")]
        note: Option<String>,
    }
    #[nebula::event(name = "Sold")]
    #[derive(Deserialize, Serialize)]
    struct After {
        #[serde(skip_serializing_if = "Option::is_none")]
        note: Option<String>,
        channel: Option<String>,
    }
    let before: Check = |path| assert_event_contract::<Before>(path);
    let reasons = reasons(before, |path| assert_event_contract::<After>(path), |file| file);
    assert_eq!(reasons, [""; 0]);
}

#[test]
fn server_rejects_what_would_lose_a_value() {
    run(1, async |mut cluster| {
        let server = cluster.node("server").start().await;
        server.serve(renamed::Index).await.unwrap();
        let mut events = server.subscribe::<renamed::Query>().await.unwrap();
        let workers = server.subscribe::<renamed::Query>().group("workers");
        let _worker = workers.each(async |_| ()).await.unwrap();
        let client = cluster.node("client").start().await;
        cluster.settle().await;
        let search = old::SearchClient::new(&client);
        let error = search.argument(old::FIVE).await.unwrap_err();
        assert!(error.executed() == Executed::No && error.to_string().contains("`max`"), "{error}");
        assert_eq!(search.argument(old::Query { max: None }).await, Ok(None));
        search.upload(stream::iter([old::FIVE])).await.unwrap_err();
        let stored = StoredCall::try_from(search.argument(old::FIVE)).unwrap();
        for node in [&client, &server] {
            let error = stored.make(node, stored.timeout()).await.unwrap_err();
            assert!(error.to_string().contains("`max`"), "{error}");
        }
        client.publish(old::FIVE).acknowledged().await.unwrap_err();
        assert!(events.next().await.unwrap().is_err());
    });
}

#[test]
fn caller_rejects_a_server_before_the_method_runs() {
    run(1, async |mut cluster| {
        let _server = cluster.node("server").serve(old::Index).start().await;
        let client = cluster.node("client").start().await;
        let search = renamed::SearchClient::new(&client);
        let errors = [
            search.reply().await.unwrap_err().to_string(),
            format!("{:?}", search.error().await.unwrap_err()),
            search.download().await.unwrap_err().to_string(),
        ];
        assert!(errors.iter().all(|error| error.contains("`max`")), "{errors:?}");
        assert_eq!(search.reply().await.unwrap_err().executed(), Executed::No);
    });
}

#[test]
fn rename_in_two_steps_keeps_the_value() {
    run(1, async |mut cluster| {
        let _server = cluster.node("server").serve(first_step::Index).start().await;
        let client = cluster.node("client").start().await;
        let search = second_step::SearchClient::new(&client);
        assert_eq!(search.argument(second_step::FIVE).await, Ok(Some(5)));
        assert_eq!(search.reply().await, Ok(vec![second_step::FIVE]));
    });
}

macro_rules! flattened_release {
    ($release:ident, $field:ident) => {
        #[allow(dead_code)]
        mod $release {
            use super::*;

            #[derive(Clone, Debug, Deserialize, Serialize)]
            pub(super) struct Page {
                from: u32,
                $field: u32,
            }

            #[nebula::event]
            #[derive(Clone, Debug, Deserialize, Serialize)]
            pub(super) struct Query {
                tenant: u32,
                #[serde(flatten)]
                page: Option<Page>,
            }

            pub(super) const EVENT: Check = |path| assert_event_contract::<Query>(path);
        }
    };
}

flattened_release!(flat_old, max);
flattened_release!(flat_renamed, limit);

#[test]
fn contract_check_reports_a_rename_in_a_flattened_option() {
    let reasons = reasons(flat_old::EVENT, flat_renamed::EVENT, |file| file).concat();
    assert!(reasons.contains("`max` was removed and `limit` was added"), "{reasons}");
    assert!(reasons.contains("`from` is lost"), "{reasons}");
}

#[test]
fn contract_check_says_that_it_cannot_check_all_fields_of_flatten() {
    for (check, has_flatten) in [(flat_old::EVENT, true), (old::EVENT, false)] {
        let panic = catch_unwind(|| check(&tempdir().unwrap().path().join("contract.toml")));
        let report = panic.unwrap_err().downcast::<String>().unwrap();
        assert_eq!(report.contains("cannot check"), has_flatten, "{report}");
    }
}
