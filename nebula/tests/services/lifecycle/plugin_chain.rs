//! The order and the effects of plugin hooks in a call.

use std::assert_matches;
use std::borrow::Cow;
use std::time::Duration;

use nebula::Service;
use nebula::call::Executed;
use nebula::plugin::{Around, Ended, Finished, Hooks, Inbound, Plugin, Refusal};
use nebula::prelude::*;

use crate::services::fixture::{Notes, Plain, Site, SumsClient, until};

/// Records each hook invocation, prefixed with the plugin's name.
struct Watcher(&'static str, Notes);

#[nebula::plugin]
impl Plugin for Watcher {
    fn name(&self) -> Cow<'static, str> {
        self.0.into()
    }

    fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
        self.1.note(format!("{} before {}", self.0, call.method()));
        Ok(())
    }

    async fn around(&self, mut call: Around<'_>) -> Result<(), Refusal> {
        self.1.note(format!("{} in", self.0));
        call.next().await?;
        self.1.note(format!("{} out", self.0));
        Ok(())
    }

    fn after(&self, call: &mut Finished<'_>) {
        let ended = match call.ended() {
            Ended::Refused(_) => "Refused".to_owned(),
            ended => format!("{ended:?}"),
        };
        self.1.note(format!("{} after {ended}", self.0));
    }
}

/// A plugin with a `before` hook only.
struct Before<F>(&'static str, F);

impl<F> Plugin for Before<F>
where
    F: Fn(&mut Inbound<'_>) -> Result<(), Refusal> + Send + Sync + 'static,
{
    const HOOKS: Hooks = Hooks::BEFORE;

    fn name(&self) -> Cow<'static, str> {
        self.0.into()
    }

    fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
        (self.1)(call)
    }
}

fn before(
    name: &'static str,
    hook: impl Fn(&mut Inbound<'_>) -> Result<(), Refusal> + Send + Sync + 'static,
) -> impl Plugin {
    Before(name, hook)
}

/// Returns a local and a remote client of the service. Both must behave the same.
async fn both(service: impl Fn(Notes) -> Service) -> [(SumsClient, Notes); 2] {
    let mut site = Site::new();
    let (server, caller) = (site.node("server").await, site.node("caller").await);
    let notes = Notes::default();
    server.serve(service(notes.clone())).await.unwrap();
    let (near, far) = (SumsClient::new(&server), SumsClient::new(&caller));
    until("the service is discovered", || !far.add(1.0, 1.0).available_nodes().is_empty()).await;
    [(near, notes.clone()), (far, notes)]
}

/// CB-1 to CB-8 and CALL-13: the hooks of all plugins run in the order of the chain.
#[tokio::test(start_paused = true)]
async fn before_and_around_hooks_run_top_down_and_after_hooks_bottom_up() {
    for (client, notes) in both(|notes| {
        let service =
            Service::new(Plain(notes.clone(), nebula::nodes::NodeId::from_bytes([0; 32])));
        service.plugin(Watcher("a", notes.clone())).plugin(Watcher("b", notes))
    })
    .await
    {
        assert_eq!(client.add(1.0, 2.0).await.unwrap(), 3.0);
        let seen = notes.take();
        assert_eq!(
            seen,
            [
                "a before add",
                "b before add",
                "a in",
                "b in",
                "add",
                "b out",
                "a out",
                "b after Replied",
                "a after Replied",
            ]
        );
        assert_matches!(client.divide(1.0, 0.0).await, Err(CallError::App(_)));
        assert_eq!(notes.take().last().unwrap(), "a after Failed");
        assert_matches!(client.fail().await, Err(CallError::Panicked { .. }));
        assert_eq!(notes.take().last().unwrap(), r#"a after Panicked("it fails")"#);
        let late = client.wait().timeout(Duration::from_millis(10)).await;
        assert_matches!(late, Err(CallError::Deadline(_)));
        let seen = notes.clone();
        let mut last = Vec::new();
        until("the call is cancelled", || {
            last.extend(seen.take());
            last.last().is_some_and(|last| last == "a after Cancelled")
        })
        .await;
    }
}

/// CB-5, CB-9, CB-23: plugins can rewrite the arguments for the plugins and the method below them.
#[tokio::test(start_paused = true)]
async fn plugins_rewrite_arguments_and_replies() {
    for (client, _) in both(|_| {
        let round = before("Round", |call| {
            if let Some((left, right)) = call.args::<(f64, f64)>() {
                (*left, *right) = (left.round(), right.round());
            }
            Ok(())
        });
        struct Negate;
        impl Plugin for Negate {
            const HOOKS: Hooks = Hooks::AROUND;

            async fn around(&self, mut call: Around<'_>) -> Result<(), Refusal> {
                call.next().await?;
                if let Some(sum) = call.reply::<f64>() {
                    *sum = -*sum;
                }
                Ok(())
            }
        }
        Service::new(Plain::new()).plugin(round).plugin(Negate)
    })
    .await
    {
        assert_eq!(client.add(1.4, 2.6).await.unwrap(), -4.0);
        assert_eq!(
            client.divide(9.1, 3.2).await.unwrap(),
            -3.0,
            "the value inside `Ok` is rewritten"
        );
        assert_eq!(client.divide(1.0, 0.1).await.unwrap_err().to_string(), "by zero");
    }
}

/// CB-6, CB-19, REQ-11: a plugin that replies short-circuits the chain, and the method does not
/// run.
#[tokio::test(start_paused = true)]
async fn plugin_can_reply_in_place_of_the_method() {
    for (client, notes) in both(|notes| {
        let seen = notes.clone();
        let ready = before("Ready", |call| {
            if call.args::<(f64, f64)>().is_some_and(|args| args.0 == 0.0) {
                call.answer(42.0).unwrap();
            }
            Ok(())
        });
        let below = before("Below", move |_| {
            seen.note("below");
            Ok(())
        });
        let service = Service::new(Plain(notes, nebula::nodes::NodeId::from_bytes([0; 32])));
        service.plugin(ready).plugin(below)
    })
    .await
    {
        assert_eq!(client.add(0.0, 2.0).await.unwrap(), 42.0);
        assert_eq!(client.divide(0.0, 0.0).await.unwrap(), 42.0);
        assert_eq!(notes.take(), [""; 0]);
        assert_eq!(client.add(1.0, 2.0).await.unwrap(), 3.0);
        assert_eq!(notes.take(), ["below", "add"]);
    }
}

/// CALL-14, REQ-8: if a plugin rejects a call, the error guarantees that nothing ran. If it rejects
/// a reply, the error reports that the method ran.
#[tokio::test(start_paused = true)]
async fn plugin_rejection_reports_whether_the_method_ran() {
    for (client, notes) in both(|notes| {
        struct Strict;
        impl Plugin for Strict {
            const HOOKS: Hooks = Hooks::BEFORE.and(Hooks::AROUND);

            fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
                match call.args::<(f64, f64)>().map(|args| args.0) {
                    Some(1.0) => Err(Refusal::denied("not one")),
                    Some(2.0) => Err(Refusal::Overloaded { retry_after: Duration::from_secs(7) }),
                    Some(3.0) => Err(Refusal::Unavailable("not here".into())),
                    Some(4.0) => panic!("four"),
                    _ => Ok(()),
                }
            }

            async fn around(&self, mut call: Around<'_>) -> Result<(), Refusal> {
                if call.args::<(f64, f64)>().is_some_and(|args| args.0 == 5.0) {
                    return Ok(());
                }
                call.next().await?;
                match call.reply::<f64>() {
                    Some(sum) if *sum > 100.0 => Err(Refusal::denied("too much")),
                    Some(sum) if *sum > 50.0 => call.next().await,
                    _ => Ok(()),
                }
            }
        }
        Service::new(Plain(notes, nebula::nodes::NodeId::from_bytes([0; 32]))).plugin(Strict)
    })
    .await
    {
        let refused =
            async |left| client.add(left, 1.0).timeout(Duration::from_secs(1)).await.unwrap_err();
        let denied = refused(1.0).await;
        assert_matches!(denied, CallError::Denied(_));
        assert!(format!("{denied:#}").contains("not one"), "{denied:#}");
        assert_eq!(denied.executed(), Executed::No);
        assert_eq!(denied.denial().unwrap().code(), "forbidden");
        let busy = refused(2.0).await;
        assert_matches!(busy, CallError::Overloaded { .. });
        assert_eq!(busy.executed(), Executed::No);
        let away = refused(3.0).await;
        assert_eq!(away.executed(), Executed::No, "{away:?}");
        let broken = refused(4.0).await;
        assert_eq!(broken.executed(), Executed::No);
        assert!(format!("{broken:#}").contains("the plugin `Strict` panicked: four"), "{broken:#}");
        assert_eq!(notes.take(), [""; 0], "nothing ran");
        let silent = refused(5.0).await;
        assert!(
            format!("{silent:#}").contains("neither answered the call nor called `next`"),
            "{silent:#}"
        );
        let twice = refused(60.0).await;
        assert!(format!("{twice:#}").contains("called `next` twice for one call"), "{twice:#}");
        assert_eq!(notes.take(), ["add"]);
        let late = refused(100.0).await;
        assert_eq!(
            (notes.take(), late.executed()),
            (vec!["add".to_owned()], Executed::Yes),
            "{late:?}"
        );
    }
}

/// CB-12: a plugin is called only for the hooks that it declares. By default, all hooks are
/// enabled.
#[tokio::test(start_paused = true)]
async fn undeclared_hook_is_not_called() {
    struct Quiet(Notes);
    impl Plugin for Quiet {
        const HOOKS: Hooks = Hooks::AFTER;

        fn before(&self, _: &mut Inbound<'_>) -> Result<(), Refusal> {
            self.0.note("before");
            Ok(())
        }

        fn after(&self, _: &mut Finished<'_>) {
            self.0.note("after");
        }
    }
    let mut site = Site::new();
    let node = site.node("server").await;
    let notes = Notes::default();
    node.serve(Service::new(Plain::new()).plugin(Quiet(notes.clone()))).await.unwrap();
    SumsClient::new(&node).add(1.0, 1.0).await.unwrap();
    assert_eq!(notes.take(), ["after"]);
}

/// Plugins keep the order in which they were added, also across a replacement.
#[tokio::test(start_paused = true)]
async fn plugins_keep_their_listed_order_and_are_unique_and_bounded() {
    struct Named(String);
    impl Plugin for Named {
        const HOOKS: Hooks = Hooks::NONE;

        fn name(&self) -> Cow<'static, str> {
            self.0.clone().into()
        }
    }
    let named = |number: usize| Named(format!("p{number}"));
    let with = |numbers: &[usize]| {
        numbers
            .iter()
            .map(|number| named(*number))
            .fold(Service::new(Plain::new()), Service::plugin)
    };
    let node = Site::new().node("server").await;
    let too_many = "a service must have at most 64 plugins, got 65";
    let duplicate = node.serve(with(&[1, 2, 1])).await.unwrap_err();
    assert_eq!(duplicate.to_string(), "duplicate plugin name `p1`; rename one of the plugins");
    let error = node.serve(with(&Vec::from_iter(0..65))).await.unwrap_err();
    assert_eq!(error.to_string(), too_many);

    let service = node.serve(with(&[2, 0, 3])).await.unwrap();
    service.add_plugin(named(1)).await.unwrap();
    service.replace_plugin(named(2)).await.unwrap();
    service.remove_plugin("p0").await.unwrap();
    assert_eq!(service.plugins(), ["p2", "p3", "p1"]);

    for number in 4..=64 {
        service.add_plugin(named(number)).await.unwrap();
    }
    assert_eq!(service.add_plugin(named(65)).await.unwrap_err().to_string(), too_many);
}
