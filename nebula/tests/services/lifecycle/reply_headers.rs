//! Reply headers: how handlers and plugins set them, and where they can be read.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use nebula::call::HeaderError;
use nebula::plugin::{Around, Finished, Hooks, Inbound, Plugin, Refusal};
use nebula::prelude::*;
use nebula::server::ReplyHeaderError;
use nebula::{Context, Headers, Service};
use tokio::sync::oneshot;

use crate::services::fixture::{Notes, Site, until};

const SECOND: Duration = Duration::from_secs(1);

/// Sets reply headers.
#[service(global)]
trait Desk {
    /// Returns its own number, and a header with the number of calls so far.
    #[api(idempotent)]
    async fn count(&self, cx: &Context) -> u32;
    /// Returns a method error for numbers below seven.
    #[api]
    async fn check(&self, cx: &Context, number: u32) -> Result<u32, String>;
    /// Like `check`, in a separate task.
    #[api(spawn)]
    async fn apart(&self, cx: &Context, number: u32) -> Result<u32, String>;
    /// Sets this number of headers.
    #[api]
    async fn many(&self, cx: &Context, headers: u32) -> Vec<Option<String>>;
    #[api]
    async fn panics(&self, cx: &Context);
    /// Sets a header from a task after a while, and does not wait for the task.
    #[api]
    async fn later(&self, cx: &Context);
}

#[derive(Clone, Default)]
struct DeskHandler {
    number: u32,
    asked: Arc<AtomicU32>,
    /// The results of a task that outlives its call.
    told: Notes,
    /// Whether the handler never replies.
    sleeps: bool,
}

fn say(cx: &Context, key: &str, value: impl AsRef<str>) {
    cx.reply_header(key, value).unwrap();
}

impl Desk for DeskHandler {
    async fn count(&self, cx: &Context) -> u32 {
        self.asked.fetch_add(1, SeqCst);
        say(cx, "clerk", self.number.to_string());
        if self.sleeps {
            let (cx, told) = (cx.clone(), self.told.clone());
            tokio::spawn(async move {
                tokio::time::sleep(2 * SECOND).await;
                told.note(format!("{:?}", cx.reply_header("task", "1")));
            });
            std::future::pending().await
        }
        self.number
    }

    async fn check(&self, cx: &Context, number: u32) -> Result<u32, String> {
        say(cx, "rows", "none yet");
        assert_eq!(cx.reply_header("Rows", "x"), Err(ReplyHeaderError::Bounds(HeaderError::Key)));
        say(cx, "rows", number.to_string());
        if number < 7 { Err("too low".into()) } else { Ok(number) }
    }

    async fn apart(&self, cx: &Context, number: u32) -> Result<u32, String> {
        self.check(cx, number).await
    }

    async fn many(&self, cx: &Context, headers: u32) -> Vec<Option<String>> {
        let said = |n| cx.reply_header(format!("k{n:02}"), "v").err().map(|e| e.to_string());
        let mut refused: Vec<_> = (0..headers).map(said).collect();
        let long = cx.reply_header("k00", "v".repeat(8193)).err().map(|error| error.to_string());
        refused.push(long);
        refused
    }

    async fn panics(&self, cx: &Context) {
        say(cx, "rows", "1");
        panic!("on purpose")
    }

    async fn later(&self, cx: &Context) {
        let (cx, told) = (cx.clone(), self.told.clone());
        let (tell, done) = oneshot::channel();
        tokio::spawn(async move {
            say(&cx, "rows", "1");
            let _ = tell.send(());
            tokio::time::sleep(SECOND).await;
            told.note(format!("{:?}", cx.reply_header("rows", "2")));
        });
        done.await.unwrap();
    }
}

/// Returns the only entry and its reply headers.
fn only<T: Clone, E: Clone>(replies: Replies<T, E>) -> (Entry<T, E>, Option<Headers>) {
    let [entry] = &replies.iter().collect::<Vec<_>>()[..] else { panic!("expected one entry") };
    (Entry::clone(entry), replies.headers(entry.node.id).cloned())
}

/// Builds `Headers` from key-value pairs.
fn headers(said: &[(&str, &str)]) -> Headers {
    let mut headers = Headers::new();
    said.iter().for_each(|(key, value)| headers.insert(key, value).unwrap());
    headers
}

/// Starts a server, and a client node that has discovered the service.
async fn pair(site: &mut Site, service: Service) -> [Node; 2] {
    let (server, caller) = (site.node("server").await, site.node("caller").await);
    server.serve(service).await.unwrap();
    let far = DeskClient::new(&caller);
    until("the service is discovered", || !far.count().available_nodes().is_empty()).await;
    [server, caller]
}

/// REQ-09: calls without a node, local calls and remote calls return the same headers. The last
/// value set for a header wins. An invalid header causes an error only in the handler.
#[tokio::test(start_paused = true)]
async fn reply_headers_of_the_handler_reach_the_caller() {
    let clerk = DeskHandler { number: 3, ..DeskHandler::default() };
    let told = clerk.told.clone();
    let mut site = Site::new();
    let nodes = pair(&mut site, Service::new(clerk.clone())).await;
    let clients =
        [DeskClient::local(clerk), DeskClient::new(&nodes[0]), DeskClient::new(&nodes[1])];
    for (client, name) in clients.into_iter().zip(["local", "server", "server"]) {
        let reply = client.count().reply().await.unwrap();
        assert_eq!((reply.value, reply.node.to_string()), (3, name.into()));
        assert_eq!(reply.headers, headers(&[("clerk", "3")]));
        for call in [client.check(8).reply().await, client.apart(8).reply().await] {
            let reply = call.unwrap();
            assert_eq!((reply.value, &reply.headers), (8, &headers(&[("rows", "8")])));
        }
        // A plain call ignores the headers.
        assert_eq!(client.check(8).await, Ok(8));
        assert_matches!(client.check(1).reply().await, Err(CallError::App(_)));
        for all in [client.check(1).all().await, client.apart(1).all().await] {
            let (entry, said) = only(all.unwrap());
            assert_eq!(entry.result, Err(CallError::App("too low".into())));
            assert_eq!(said, Some(headers(&[("rows", "1")])));
        }
        let (failed, said) = only(client.panics().all().await.unwrap());
        assert_matches!(failed.result, Err(CallError::Panicked { .. }), "{failed:?}");
        assert_eq!(said, None);
        let reply = client.later().reply().await.unwrap();
        assert_eq!(reply.headers, headers(&[("rows", "1")]));
        tokio::time::sleep(2 * SECOND).await;
        assert_eq!(told.take(), ["Err(Over)"]);
    }
}

/// Headers beyond the count and length limits are rejected; all others are sent.
#[tokio::test(start_paused = true)]
async fn reply_headers_over_the_limits_are_rejected() {
    let mut site = Site::new();
    let nodes = pair(&mut site, Service::new(DeskHandler::default())).await;
    for node in &nodes {
        let reply = DeskClient::new(node).many(40).reply().await.unwrap();
        let (said, refused) = reply.value.split_at(32);
        assert!(said.iter().all(Option::is_none), "{said:?}");
        let (long, many) = refused.split_last().unwrap();
        let too_many = "too many headers: the limit is 32 per message; remove one first";
        assert!(many.iter().all(|why| why.as_deref() == Some(too_many)), "{many:?}");
        let too_long = "header value is 8193 bytes, exceeding the limit of 8192; shorten it";
        assert_eq!(long.as_deref(), Some(too_long));
        assert_eq!((reply.headers.len(), reply.headers.get("k00")), (32, Some("v")));
    }
}

/// Sets a header in each of its hooks, and records the headers set so far.
struct Stamps(Notes);

impl Stamps {
    fn stamp(&self, cx: &Context, hook: &str) {
        let said = cx.reply_headers();
        self.0.note(format!(
            "{hook} {}",
            said.iter().map(|(key, _)| key).collect::<Vec<_>>().join(" ")
        ));
        say(cx, hook, "1");
    }
}

impl Plugin for Stamps {
    const HOOKS: Hooks = Hooks::BEFORE.and(Hooks::AROUND).and(Hooks::AFTER);

    fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
        self.stamp(call.context(), "before");
        Ok(())
    }

    async fn around(&self, mut call: Around<'_>) -> Result<(), Refusal> {
        self.stamp(call.context(), "above");
        call.next().await?;
        if call.header("stop").is_some() {
            return Err(Refusal::denied("not you"));
        }
        // The plugin can overwrite the header.
        say(call.context(), "rows", "many");
        self.stamp(call.context(), "below");
        Ok(())
    }

    fn after(&self, call: &mut Finished<'_>) {
        self.stamp(call.context(), "z-after");
    }
}

/// Short-circuits the method with a canned reply for known arguments.
struct CannedReplies;

impl Plugin for CannedReplies {
    const HOOKS: Hooks = Hooks::BEFORE;

    fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
        say(call.context(), "known", "yes");
        match call.args::<(u32,)>() {
            Some((9,)) => call.answer(9_u32).map_err(|wrong| Refusal::Failed(wrong.to_string())),
            Some((10,)) => Err(Refusal::denied("unknown number")),
            _ => Ok(()),
        }
    }
}

/// REQ-09: plugins can set reply headers in every hook, read the headers set earlier, and overwrite
/// them. A rejected call returns no headers.
#[tokio::test(start_paused = true)]
async fn plugins_read_and_set_reply_headers() {
    let mut site = Site::new();
    let notes = Notes::default();
    let service = Service::new(DeskHandler::default()).plugin(Stamps(notes.clone()));
    for node in pair(&mut site, service).await {
        let desk = DeskClient::new(&node);
        let reply = desk.check(8).reply().await.unwrap();
        let keys: Vec<_> = reply.headers.iter().map(|(key, _)| key).collect();
        assert_eq!(keys, ["above", "before", "below", "rows", "z-after"]);
        assert_eq!(reply.headers.get("rows"), Some("many"));
        let seen = ["before ", "above before", "below above before rows"];
        let said = notes.take();
        assert_eq!(
            said.split_last().unwrap(),
            (&"z-after above before below rows".into(), &seen.map(String::from)[..])
        );
        let refused = desk.check(8).header("stop", "yes").all().await.unwrap();
        let (entry, said) = only(refused);
        assert!(entry.result.is_err());
        assert_eq!(said, None);
        let seen = ["before ", "above before", "z-after above before rows"];
        assert_eq!(notes.take(), seen);
    }
    let mut site = Site::new();
    for node in pair(&mut site, Service::new(DeskHandler::default()).plugin(CannedReplies)).await {
        let desk = DeskClient::new(&node);
        let of = async |number| only(desk.check(number).all().await.unwrap());
        assert_eq!(of(9).await.1, Some(headers(&[("known", "yes")])));
        assert_eq!(of(8).await.1, Some(headers(&[("known", "yes"), ("rows", "8")])));
        let (denied, said) = of(10).await;
        assert_matches!(denied.result, Err(CallError::Denied(_)), "{denied:?}");
        assert_eq!(said, None);
    }
}

/// Sends a fallback reply if the method takes more than a second.
struct TimeoutFallback;

impl Plugin for TimeoutFallback {
    const HOOKS: Hooks = Hooks::AROUND;

    async fn around(&self, mut call: Around<'_>) -> Result<(), Refusal> {
        let beside = call.context().clone();
        say(&beside, "clerk", "fallback");
        let meanwhile = async {
            tokio::time::sleep(SECOND).await;
            say(&beside, "meanwhile", "1");
        };
        let gone_on = tokio::select! {
            gone_on = call.next() => Some(gone_on),
            () = meanwhile => None,
        };
        if let Some(gone_on) = gone_on {
            return gone_on;
        }
        // The call itself continues.
        tokio::time::sleep(2 * SECOND).await;
        say(call.context(), "late", "1");
        call.answer(0_u32).map_err(|wrong| Refusal::Failed(wrong.to_string()))
    }
}

/// REQ-09: when a plugin replies in place of a slow method, the method's headers are dropped,
/// including those that it sets later. Headers set by the plugin are returned, regardless of when
/// they were set.
#[tokio::test(start_paused = true)]
async fn headers_of_a_cancelled_method_are_dropped() {
    let clerk = DeskHandler { sleeps: true, ..clerk(1) };
    let told = clerk.told.clone();
    let mut site = Site::new();
    for node in pair(&mut site, Service::new(clerk).plugin(TimeoutFallback)).await {
        let desk = DeskClient::new(&node);
        let reply = desk.count().timeout(9 * SECOND).reply().await.unwrap();
        assert_eq!(reply.value, 0);
        let said = [("clerk", "fallback"), ("late", "1"), ("meanwhile", "1")];
        assert_eq!(reply.headers, headers(&said));
        assert_eq!(told.take(), ["Err(Over)"]);
        // If the method is quick enough, its reply and headers are returned.
        let reply = desk.check(8).reply().await.unwrap();
        assert_eq!(reply.headers, headers(&[("clerk", "fallback"), ("rows", "8")]));
    }
}

/// Starts nodes with these handlers, and a client-only node that has discovered all of them.
async fn office(site: &mut Site, clerks: &[DeskHandler]) -> (Vec<Node>, Node) {
    let mut nodes = Vec::new();
    for clerk in clerks {
        let node = site.node(&format!("clerk-{}", clerk.number)).await;
        node.serve(clerk.clone()).await.unwrap();
        nodes.push(node);
    }
    let web = site.node("web").await;
    let desk = DeskClient::new(&web);
    until("all providers are discovered", || desk.count().available_nodes().len() == clerks.len())
        .await;
    (nodes, web)
}

fn clerk(number: u32) -> DeskHandler {
    DeskHandler { number, ..DeskHandler::default() }
}

/// REQ-09: each reply of a fan-out has its own headers, even if the caller is one of the nodes.
#[tokio::test(start_paused = true)]
async fn each_reply_of_a_fan_out_has_its_own_headers() {
    let mut site = Site::new();
    let (nodes, web) = office(&mut site, &[clerk(1), clerk(2), clerk(3)]).await;
    for node in [&nodes[1], &web] {
        let desk = DeskClient::new(node);
        until("all providers are discovered", || desk.count().available_nodes().len() == 3).await;
        let own = |value: u32, said: Option<&Headers>| {
            assert_eq!(said, Some(&headers(&[("clerk", &value.to_string())])));
        };
        let replies = desk.count().all().await.unwrap();
        assert_eq!(replies.ok().count(), 3);
        for entry in &replies {
            own(*entry.result.as_ref().unwrap(), replies.headers(entry.node.id));
        }
        assert_eq!(replies.headers(web.id()), None, "the node was not called");
        let votes = desk.count().quorum(at_least(3)).await.unwrap();
        assert_eq!(votes.successes().len(), 3);
        for reply in votes.successes() {
            own(reply.value, votes.headers(reply.node.id));
        }
        let late = desk.count().timeout(Duration::ZERO).all().await.unwrap();
        assert!(late.iter().all(|entry| late.headers(entry.node.id).is_none()));
    }
}

/// REQ-09: a retried call returns the headers and the name of the last node.
#[tokio::test(start_paused = true)]
async fn retried_call_returns_the_headers_of_the_node_that_replied() {
    struct Full(Arc<AtomicU32>);
    impl Plugin for Full {
        const HOOKS: Hooks = Hooks::BEFORE;

        fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
            self.0.fetch_add(1, SeqCst);
            say(call.context(), "full", "yes");
            Err(Refusal::Overloaded { retry_after: SECOND })
        }
    }
    let mut site = Site::new();
    let (nodes, web) = office(&mut site, &[clerk(1), clerk(2)]).await;
    let full = Arc::new(AtomicU32::new(0));
    let service = nodes[0].service("Desk").unwrap();
    assert!(service.add_plugin(Full(full.clone())).await.unwrap());
    // The caller is another node, or the saturated node itself.
    for node in [&web, &nodes[0]] {
        let known = || DeskClient::new(node).count().available_nodes().len() == 2;
        until("both providers are discovered", known).await;
        let (desk, before) = (DeskClient::new(node), full.load(SeqCst));
        // The first target is chosen at random, so keep calling until the saturated node is chosen.
        while full.load(SeqCst) == before {
            let reply = desk.count().reply().await.unwrap();
            assert_eq!((reply.value, reply.node.to_string()), (2, "clerk-2".into()));
            assert_eq!(reply.headers, headers(&[("clerk", "2")]));
        }
        let reply = desk.count().to(nodes[1].id()).reply().await.unwrap();
        assert_eq!(reply.node.id, nodes[1].id());
        let picked =
            desk.count().pick(|nodes| nodes.into_iter().find(|node| node.name() == "clerk-2"));
        assert_eq!(picked.reply().await.unwrap().node.id, nodes[1].id());
    }
    let nobody = DeskClient::new(&web).count().to(nodes[0].id()).reply().await;
    assert_matches!(nobody, Err(CallError::Overloaded { .. }));
    assert_matches!(
        DeskClient::new(&web).count().timeout(Duration::ZERO).reply().await,
        Err(CallError::Deadline(_))
    );
}

/// REQ-09: a hedged call returns the headers of the winning reply.
#[tokio::test(start_paused = true)]
async fn hedged_call_returns_the_headers_of_the_winning_reply() {
    let mut site = Site::new();
    let slow = DeskHandler { sleeps: true, ..clerk(1) };
    let (_nodes, web) = office(&mut site, &[slow.clone(), clerk(2)]).await;
    let desk = DeskClient::new(&web);
    while slow.asked.load(SeqCst) == 0 {
        let reply = desk.count().hedge().reply().await.unwrap();
        assert_eq!((reply.value, reply.node.to_string()), (2, "clerk-2".into()));
        assert_eq!(reply.headers, headers(&[("clerk", "2")]));
    }
}
