//! Calls that are rejected or left unanswered by the first node tried.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use macula::Limits;
use nebula::Service;
use nebula::call::Executed;
use nebula::plugin::{Around, Hooks, Inbound, Plugin, Refusal};
use nebula::prelude::*;
use tokio::time::{Instant, sleep};

use crate::services::fixture::{Notes, Site, until};

const SECOND: Duration = Duration::from_secs(1);

#[service(global)]
trait Letters {
    #[api(spawn)]
    async fn post(&self, text: String) -> String;
    #[api]
    async fn read(&self, cx: &Context, waits: bool) -> u32;
    #[api]
    async fn weigh(&self, text: String) -> usize;
}

struct Office(&'static str, Notes);

impl Letters for Office {
    async fn post(&self, text: String) -> String {
        format!("{text} by {}", self.0)
    }

    async fn read(&self, cx: &Context, waits: bool) -> u32 {
        let (cx, notes, began) = (cx.clone(), self.1.clone(), Instant::now());
        tokio::spawn(async move {
            cx.cancelled().await;
            notes.note(format!("cancelled within a second: {}", began.elapsed() < SECOND));
        });
        if waits {
            sleep(SECOND / 100).await;
        }
        7
    }

    async fn weigh(&self, text: String) -> usize {
        text.len()
    }
}

/// Rejects calls, in `before` or in `around`.
struct Closed(Arc<AtomicBool>);

impl Plugin for Closed {
    const HOOKS: Hooks = Hooks::BEFORE.and(Hooks::AROUND);

    fn before(&self, _: &mut Inbound<'_>) -> Result<(), Refusal> {
        if self.0.load(SeqCst) { Err(Refusal::Unavailable("closed".into())) } else { Ok(()) }
    }

    async fn around(&self, _: Around<'_>) -> Result<(), Refusal> {
        Err(Refusal::Unavailable("closed".into()))
    }
}

#[tokio::test(start_paused = true)]
async fn call_of_a_spawned_method_fails_over_when_the_local_node_rejects_it() {
    let mut site = Site::new();
    let (here, there) = (site.node("here").await, site.node("there").await);
    let at_once = Arc::new(AtomicBool::new(true));
    let office = |name| Office(name, Notes::default());
    here.serve(Service::new::<LettersClient>(office("here")).plugin(Closed(at_once.clone())))
        .await
        .unwrap();
    there.serve(office("there")).await.unwrap();
    let letters = LettersClient::new(&here);
    until("both providers are discovered", || {
        letters.post(String::new()).available_nodes().len() == 2
    })
    .await;
    for before in [true, false] {
        at_once.store(before, SeqCst);
        assert_eq!(letters.post("sent".into()).await.unwrap(), "sent by there");
    }
}

/// Lets the method run, and rejects its reply.
struct DeniesReply;

impl Plugin for DeniesReply {
    const HOOKS: Hooks = Hooks::AROUND;

    async fn around(&self, mut call: Around<'_>) -> Result<(), Refusal> {
        call.next().await?;
        Err(Refusal::denied("not for you"))
    }
}

#[tokio::test(start_paused = true)]
async fn context_is_cancelled_when_the_reply_is_rejected() {
    let mut site = Site::new();
    let (here, there) = (site.node("here").await, site.node("there").await);
    let notes = Notes::default();
    let service = Service::new::<LettersClient>(Office("here", notes.clone()));
    here.serve(service.plugin(DeniesReply)).await.unwrap();
    let far = LettersClient::new(&there);
    until("the service is discovered", || !far.read(true).available_nodes().is_empty()).await;
    for (letters, waits) in [
        (LettersClient::new(&here), false),
        (LettersClient::new(&here), true),
        (far.clone(), false),
        (far.clone(), true),
    ] {
        let error = letters.read(waits).timeout(60 * SECOND).await.unwrap_err();
        assert_eq!(error.executed(), Executed::Yes, "{error}");
        sleep(2 * SECOND).await;
        assert_eq!(notes.take(), ["cancelled within a second: true"], "waits: {waits}");
    }
}

#[service(global)]
trait Desk {
    #[api(idempotent)]
    async fn ask(&self, question: String) -> String;
    #[api(idempotent, spawn)]
    async fn look_up(&self, numbers: Vec<u32>) -> String;
    #[api]
    async fn book(&self, seats: u32) -> String;
}

/// A handler that hangs if `moves` is set, simulating a node that the service is moving away from.
struct Clerk {
    node: &'static str,
    moves: bool,
    began: Notes,
}

impl Clerk {
    async fn answer(&self, asked: impl std::fmt::Debug) -> String {
        self.began.note(format!("{asked:?} on {}", self.node));
        if self.moves {
            std::future::pending::<()>().await;
        }
        format!("{asked:?} answered by {}", self.node)
    }
}

impl Desk for Clerk {
    async fn ask(&self, question: String) -> String {
        self.answer(question).await
    }

    async fn look_up(&self, numbers: Vec<u32>) -> String {
        self.answer(numbers).await
    }

    async fn book(&self, seats: u32) -> String {
        self.answer(seats).await
    }
}

/// Cancels each method after 20 ms, as when its service moves to another node.
struct AbortsMethod;

impl Plugin for AbortsMethod {
    const HOOKS: Hooks = Hooks::AROUND;

    async fn around(&self, mut call: Around<'_>) -> Result<(), Refusal> {
        if call.is_idempotent() {
            call.args::<()>();
        }
        tokio::select! {
            ended = call.next() => ended,
            () = sleep(SECOND / 50) => Err(Refusal::Unavailable("moves".into())),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn idempotent_call_whose_method_is_stopped_goes_to_another_node() {
    let mut site = Site::new();
    let (old, new, web) = (site.node("old").await, site.node("new").await, site.node("web").await);
    let began = Notes::default();
    let clerk = |node, moves| Clerk { node, moves, began: began.clone() };
    old.serve(Service::new(clerk("old", true)).plugin(AbortsMethod)).await.unwrap();
    new.serve(clerk("new", false)).await.unwrap();
    for from in [&old, &web] {
        let desk = DeskClient::new(from);
        until("both providers are discovered", || desk.book(1).available_nodes().len() == 2).await;
        // Some of these calls are routed to the old node first.
        let mut stopped = 0;
        for number in 0..12 {
            assert_eq!(desk.ask("why".into()).await.unwrap(), "\"why\" answered by new");
            let numbers = vec![number, 7];
            let answer = desk.look_up(numbers.clone()).await.unwrap();
            assert_eq!(answer, format!("{numbers:?} answered by new"));
            stopped += began.take().iter().filter(|call| call.ends_with("on old")).count();
        }
        assert!(stopped > 0, "from {}", from.name());

        let error = desk.book(3).to(old.id()).await.unwrap_err();
        assert_matches!(error, CallError::Disconnected(_), "{error}");
        assert_eq!(error.executed(), Executed::Yes);
        let text = error.to_string();
        assert!(text.contains("the method was aborted on old before it returned"), "{text}");
        assert_eq!(began.take(), ["3 on old"]);
    }
}

#[tokio::test(start_paused = true)]
async fn call_goes_to_a_larger_node_when_its_arguments_are_too_large_for_one() {
    let mut site = Site::new();
    let web = site.node("web").await;
    let mut small = Limits::default();
    small.max_body = 1 << 10;
    let mut nodes = Vec::new();
    for (name, limits) in [("small", small), ("large", Limits::default())] {
        let node = site.builder(name).limits(limits).serve(Office(name, Notes::default()));
        nodes.push(node.start().await.unwrap());
    }
    let letters = LettersClient::new(&web);
    until("both providers are discovered", || {
        letters.weigh(String::new()).available_nodes().len() == 2
    })
    .await;
    let text = "x".repeat(2 << 10);
    for _ in 0..20 {
        assert_eq!(letters.weigh(text.clone()).await.unwrap(), text.len());
    }
    let only = letters.weigh(text).to(nodes[0].id()).await.unwrap_err();
    assert_matches!(only, CallError::TooLarge { limit: 1024, .. }, "{only}");
}
