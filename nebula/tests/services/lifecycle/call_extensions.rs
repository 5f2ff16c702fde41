//! Values that plugins attach to a call for later plugins and the method.

use nebula::plugin::{Around, Finished, Hooks, Inbound, Plugin, Refusal};
use nebula::prelude::*;
use nebula::{Context, Service};

use crate::services::fixture::{Notes, Site};

#[service(global)]
trait Whose {
    #[api]
    async fn whose(&self, cx: &Context) -> String;
}

struct Plain;

impl Whose for Plain {
    async fn whose(&self, cx: &Context) -> String {
        let moved = cx.clone();
        tokio::spawn(async move { said(&moved) }).await.unwrap()
    }
}

/// The user, as identified by a plugin.
struct User(String);

/// The number of hooks that the call has passed through.
struct Steps(u32);

fn said(cx: &Context) -> String {
    let steps = cx.extension::<Steps>().map_or(0, |steps| steps.0);
    match cx.extension::<User>() {
        Some(User(name)) => format!("{name} after {steps}"),
        None => format!("anonymous after {steps}"),
    }
}

fn step(call: &mut Inbound<'_>) {
    let steps = call.context().extension::<Steps>().map_or(0, |steps| steps.0);
    call.insert_extension(Steps(steps + 1));
}

/// Determines the user.
struct IdentifyUser;

impl Plugin for IdentifyUser {
    const HOOKS: Hooks = Hooks::BEFORE;

    fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
        assert_eq!(said(call.context()), "anonymous after 0");
        if let Some(token) = call.header("token") {
            let user = User(token.to_uppercase());
            call.insert_extension(user);
        }
        step(call);
        Ok(())
    }
}

/// Reads the user in all hooks.
struct ReadUser(Notes);

impl Plugin for ReadUser {
    const HOOKS: Hooks = Hooks::BEFORE.and(Hooks::AROUND).and(Hooks::AFTER);

    fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
        self.0.note(said(call.context()));
        step(call);
        Ok(())
    }

    async fn around(&self, mut call: Around<'_>) -> Result<(), Refusal> {
        step(&mut call);
        self.0.note(said(call.context()));
        if call.header("token") == Some("eve") {
            return Err(Refusal::denied("not you"));
        }
        call.next().await
    }

    fn after(&self, call: &mut Finished<'_>) {
        self.0.note(said(call.context()));
    }
}

/// REQ-09: inner plugins, the method, its tasks and the `after` hooks can read the value,
/// regardless of the call's outcome. The value does not leak into the next call.
#[tokio::test(start_paused = true)]
async fn value_attached_by_a_plugin_is_visible_to_lower_plugins_and_the_method() {
    let mut site = Site::new();
    let (server, caller) = (site.node("server").await, site.node("caller").await);
    let notes = Notes::default();
    let service = server.serve(Service::new(Plain).plugin(IdentifyUser)).await.unwrap();
    for with_desk in [false, true] {
        if with_desk {
            assert!(service.add_plugin(ReadUser(notes.clone())).await.unwrap());
        }
        for node in [&server, &caller] {
            let client = WhoseClient::new(node);
            let whose = async |token: &'static str| client.whose().header("token", token).await;
            let steps = if with_desk { 3 } else { 1 };
            assert_eq!(whose("ada").await.unwrap(), format!("ADA after {steps}"));
            assert_eq!(client.whose().await.unwrap(), format!("anonymous after {steps}"));
            if with_desk {
                let ada = ["ADA after 1", "ADA after 3", "ADA after 3"];
                let anonymous = ["anonymous after 1", "anonymous after 3", "anonymous after 3"];
                assert_eq!(notes.take(), [ada, anonymous].concat());
                whose("eve").await.unwrap_err();
                assert_eq!(notes.take(), ["EVE after 1", "EVE after 3", "EVE after 3"]);
            }
        }
    }
}
