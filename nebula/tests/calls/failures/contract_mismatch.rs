//! Different contracts with the same name.

use std::assert_matches;

use nebula::CallError;
use nebula::call::{Executed, SignatureKey};
use nebula::prelude::*;

use crate::calls::failures::fixture::{Site, met};

mod ours {
    use super::*;

    #[service(global, name = "Till")]
    pub trait Till {
        #[api(idempotent)]
        async fn total(&self, day: u32) -> u64;
        #[api(idempotent)]
        async fn count(&self) -> u32;
        #[api(idempotent)]
        async fn added(&self) -> u8;
    }

    pub(super) struct Drawer;
    impl Till for Drawer {
        async fn total(&self, day: u32) -> u64 {
            day.into()
        }
        async fn count(&self) -> u32 {
            1
        }
        async fn added(&self) -> u8 {
            1
        }
    }
}

/// Has another argument, a different version, and one method fewer.
mod theirs {
    use super::*;

    #[service(global, name = "Till")]
    pub trait Till {
        #[api(idempotent)]
        async fn total(&self, day: u32, till: String) -> u64;
        #[api(idempotent, version = 2)]
        async fn count(&self) -> u32;
    }

    pub(super) struct Drawer;
    impl Till for Drawer {
        async fn total(&self, day: u32, till: String) -> u64 {
            panic!("ran for {day} on {till}")
        }
        async fn count(&self) -> u32 {
            panic!("ran")
        }
    }
}

fn keys<T: std::fmt::Debug>(answer: Result<T, CallError>) -> (SignatureKey, SignatureKey) {
    let error = answer.unwrap_err();
    assert_eq!(error.executed(), Executed::No);
    let CallError::Incompatible { ours, theirs, .. } = &error else { panic!("{error:?}") };
    let text = error.to_string();
    assert!(text.contains(&ours.to_string()) && text.contains(&theirs.to_string()), "{text}");
    assert!(text.contains("build both sides from the same contract"), "{text}");
    let named = format!("{} serves a different signature", error.attempts()[0].name);
    assert!(text.starts_with("`Till.") && text.contains(&named), "{text}");
    assert_eq!(format!("{error:#}").lines().count(), 2, "{error:#}");
    (*ours, *theirs)
}

#[tokio::test(start_paused = true)]
async fn call_to_another_signature_or_version_fails_as_incompatible_with_both_keys() {
    let site = Site::new();
    let other = site.node("other").serve(theirs::Drawer).start().await.unwrap();
    let client = site.client().await;
    met(&[&other, &client]).await;
    let ours = ours::TillClient::new(&client);
    let theirs = theirs::TillClient::new(&client);
    let (our_total, their_total) = keys(ours.total(1).await);
    let (our_count, their_count) = keys(ours.count().to(other.id()).await);
    let all = [our_total, their_total, our_count, their_count];
    assert!(all.iter().enumerate().all(|(at, key)| !all[..at].contains(key)), "{all:?}");

    // The opposite direction reports a mismatch with the same signature keys.
    let mine = site.node("mine").serve(ours::Drawer).start().await.unwrap();
    met(&[&other, &client, &mine]).await;
    assert_eq!(keys(theirs.total(1, "x".into()).to(mine.id()).await), (their_total, our_total));
    // A method that only one side has is reported as missing, not as incompatible.
    let error = ours.added().to(other.id()).await.unwrap_err();
    assert_matches!(error, CallError::NoProvider(_));
    assert!(error.to_string().contains("does not serve it"), "{error}");
}

mod reshaped {
    use super::*;

    #[service(global, name = "Till")]
    pub trait Till {
        #[api]
        async fn total(&self, shop: u8) -> u32;
        #[api]
        async fn count(&self, shop: u8) -> u32;
    }

    #[service(global, name = "Till")]
    pub trait Bare {
        #[api]
        async fn total(&self) -> u64;
    }
}

#[tokio::test(start_paused = true)]
async fn error_names_what_differs_in_a_signature() {
    let site = Site::new();
    let other = site.node("other").serve(theirs::Drawer).start().await.unwrap();
    let client = site.client().await;
    met(&[&other, &client]).await;
    let ours = ours::TillClient::new(&client);
    let reshaped = reshaped::TillClient::new(&client);
    // The second round uses the cached explanations.
    for _ in 0..2 {
        for (error, expected) in [
            (ours.total(1).cast().await.err(), "argument `till` exists only there;"),
            (ours.total(1).await.err(), "argument `till` exists only there;"),
            (ours.count().await.err(), "`#[api(version = ..)]` is 1 here and 2 there;"),
            (
                reshaped.total(1).await.err(),
                "`shop` exists only here, argument `day` exists only there",
            ),
            (reshaped.count(1).await.err(), "2 there, argument `shop` exists only here;"),
            (reshaped::BareClient::new(&client).total().await.err(), "`day` exists only there,"),
        ] {
            let error = error.unwrap().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn node_with_the_matching_signature_is_found_among_others() {
    let site = Site::new();
    let other = site.node("other").serve(theirs::Drawer).start().await.unwrap();
    let mine = site.node("mine").tag("db").serve(ours::Drawer).start().await.unwrap();
    let client = site.client().await;
    met(&[&other, &mine, &client]).await;
    let till = ours::TillClient::new(&client);
    for day in 0..8 {
        assert_eq!(till.total(day).await, Ok(day.into()));
    }
    let asked = till.total(7).all().await.unwrap();
    assert_eq!((asked.ok().count(), asked.is_complete()), (1, false));
}

#[tokio::test(start_paused = true)]
async fn error_ignores_other_signatures_outside_the_selector() {
    let site = Site::new();
    let other = site.node("other").serve(theirs::Drawer).start().await.unwrap();
    let mine = site.node("mine").tag("db").serve(ours::Drawer).start().await.unwrap();
    let client = site.client().await;
    met(&[&other, &mine, &client]).await;
    let error = ours::TillClient::new(&client).total(7).on(tag("web")).await.unwrap_err();
    assert_matches!(error, CallError::NoProvider(_));
    assert!(error.to_string().contains("mine (lacks &web)"), "{error}");
    keys(ours::TillClient::new(&client).total(7).on(!tag("db")).await);
}

mod narrow {
    use super::*;

    #[service(global, name = "Gate")]
    pub trait Gate {
        #[api(max_concurrent = 1, queue = 1)]
        async fn pass(&self);
    }

    pub(super) struct Shut;
    impl Gate for Shut {
        async fn pass(&self) {
            std::future::pending().await
        }
    }
}

mod wide {
    use super::*;

    #[service(global, name = "Gate")]
    pub trait Gate {
        #[api]
        async fn pass(&self, width: u8);
    }

    pub(super) struct Open;
    impl Gate for Open {
        async fn pass(&self, _width: u8) {}
    }
}

#[tokio::test(start_paused = true)]
async fn call_rejected_by_a_full_node_does_not_fail_over_to_another_signature() {
    let site = Site::new();
    let full = site.node("full").serve(narrow::Shut).start().await.unwrap();
    let other = site.node("other").serve(wide::Open).start().await.unwrap();
    met(&[&full, &other]).await;
    let gate = narrow::GateClient::new(&full);
    let (mut first, mut second) = (gate.pass().into_future(), gate.pass().into_future());
    assert!(futures_util::poll!(&mut first).is_pending());
    assert!(futures_util::poll!(&mut second).is_pending());
    let error = gate.pass().await.unwrap_err();
    assert_matches!(error, CallError::Overloaded { .. });
}
