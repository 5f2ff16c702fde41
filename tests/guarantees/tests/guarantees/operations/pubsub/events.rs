//! Events in both directions, so that faults hit subscribers as well as publishers.

use std::sync::Arc;

use futures_util::FutureExt as _;
use nebula::event;
use nebula::prelude::*;
use nebula::pubsub::{Event, PublishError};
use serde::{Deserialize, Serialize};

use crate::history::{
    Completion, Contract, Gap, Outcome, Process, Publication, Subscription, Targets, WORK_TIME,
};
use crate::operations::Operation;
use crate::workload::{Caller, Provider, Ticket, Workload};

/// The event key that the user subscribes to.
pub(crate) const USER_KEY: &str = "user";
/// Events are cheap, so a neighbour publishes this many per request.
const NEIGHBOUR_BATCH: usize = 20;

const CONTRACT: Contract =
    Contract { targets: Targets::Subscribers, completion: Completion::Queued, ..Contract::CALL };

/// The caller publishes, and each provider subscribes.
pub(crate) const EVENT: Operation = Operation {
    contract: Contract { has_handlers: false, ..CONTRACT },
    rate: 4,
    serve: |node, provider| subscribe_to_notices(node, provider).boxed(),
    ..Operation::new("event", |it, ticket| publish_notice(it, ticket).boxed())
};

/// The caller publishes about twice as fast as the only subscriber reads, which applies backpressure.
pub(crate) const LAGGING_EVENT: Operation = Operation {
    name: "lagging_event",
    contract: Contract { latency: WORK_TIME.saturating_mul(150), ..EVENT.contract },
    volley: 2,
    volleys: 120,
    serve: |node, provider| subscribe_losslessly(node, provider).boxed(),
    ..EVENT
};

/// Handlers on the providers publish in turn, and the caller subscribes.
pub(crate) const FEED: Operation = Operation {
    contract: CONTRACT,
    rate: 10,
    serve: |node, provider| serve_editor(node, provider).boxed(),
    prepare: |caller| subscribe_to_updates(caller, 1024).boxed(),
    ..Operation::new("feed", |it, ticket| publish_update(it, ticket).boxed())
};

/// The caller's buffer suffices for the steady load, but not for the backlog of an outage.
pub(crate) const NARROW_FEED: Operation = Operation {
    name: "narrow_feed",
    volley: 1,
    prepare: |caller| subscribe_to_updates(caller, 2).boxed(),
    ..FEED
};

#[event(key = key, to_leaves, from_leaves)]
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Notice {
    key: String,
    ticket: Ticket,
}

#[event(key = key, to_leaves, from_leaves)]
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Update {
    key: String,
    pub(crate) ticket: Ticket,
}

/// Records what one subscription yields.
pub(crate) struct Inbox {
    workload: Arc<Workload>,
    index: usize,
}

impl Inbox {
    pub(crate) fn new(workload: &Arc<Workload>, subscriber: Process) -> Self {
        let subscriptions = &mut workload.history.lock().subscriptions;
        subscriptions.push(Subscription {
            subscriber,
            started: workload.now(),
            ..Default::default()
        });
        Self { workload: workload.clone(), index: subscriptions.len() - 1 }
    }

    /// Records an event, or a number of missed events.
    pub(crate) fn record(&self, item: Result<Ticket, u64>) {
        let subscription = &mut self.workload.history.lock().subscriptions[self.index];
        match item.map(|ticket| ticket.request().expect("only the user's key is subscribed")) {
            Ok(request) => subscription.received.push((self.workload.now(), request)),
            Err(count) => {
                subscription.gaps.push(Gap { position: subscription.received.len(), count })
            }
        }
    }
}

async fn publish<E: Event>(
    node: &Node,
    workload: &Workload,
    publisher: Process,
    ticket: Ticket,
    event: impl Fn(String) -> E,
) -> Result<(), PublishError> {
    if let Some(request) = ticket.request() {
        // On real threads, the record could otherwise have another order than the events.
        let turn = workload.value::<tokio::sync::Mutex<()>>();
        let is_real_time = workload.history.lock().setting.is_real_time;
        let _turn = if is_real_time { Some(turn.lock().await) } else { None };
        let at = workload.now();
        node.publish(event(USER_KEY.into())).await?;
        workload.history.lock().publications.push(Publication { request, publisher, at });
    } else {
        for _ in 0..NEIGHBOUR_BATCH {
            node.publish(event("neighbour".into())).wait().await?;
        }
    }
    Ok(())
}

async fn subscribe_to_notices(node: Node, mut provider: Provider) {
    let mut notices = node.subscribe::<Notice>().key(USER_KEY).await.unwrap();
    let inbox = Inbox::new(&provider.workload, provider.process());
    tokio::spawn(async move {
        while let Some(item) = notices.next().await {
            inbox.record(item.map(|notice| notice.ticket).map_err(|missed| missed.count));
            provider.misbehave().await.expect("a subscriber can only be slow or hang");
        }
    });
}

async fn subscribe_losslessly(node: Node, provider: Provider) {
    if provider.id != 0 {
        return;
    }
    let mut notices = node.subscribe::<Notice>().key(USER_KEY).buffer(4).lossless().await.unwrap();
    let inbox = Inbox::new(&provider.workload, provider.process());
    tokio::spawn(async move {
        while let Some(item) = notices.next().await {
            inbox.record(item.map(|notice| notice.ticket).map_err(|missed| missed.count));
            tokio::time::sleep(WORK_TIME * 2 / 3).await;
        }
    });
}

async fn publish_notice(caller: Caller, ticket: Ticket) -> Outcome {
    let notice = |key| Notice { key, ticket };
    match publish(&caller.node, &caller.workload, Process::default(), ticket, notice).await {
        Ok(()) => Outcome::ok(),
        Err(error) => Outcome::failed(None, error),
    }
}

#[service]
trait Edit {
    #[api]
    async fn edit(&self, ticket: Ticket) -> Result<(), String>;
}

struct Editor(Node, Provider);

impl Edit for Editor {
    async fn edit(&self, ticket: Ticket) -> Result<(), String> {
        let Self(node, provider) = self;
        provider.begin(ticket).work().await?;
        // By now, a fault that began during the work has had its effect on the node.
        tokio::time::sleep(2 * WORK_TIME).await;
        let update = |key| Update { key, ticket };
        let published = publish(node, &provider.workload, provider.process(), ticket, update).await;
        published.map_err(|error| error.to_string())
    }
}

async fn serve_editor(node: Node, provider: Provider) {
    node.serve(Editor(node.clone(), provider)).await.unwrap();
}

async fn subscribe_to_updates(caller: Caller, buffer: usize) {
    let mut updates = caller.node.subscribe::<Update>().key(USER_KEY).buffer(buffer).await.unwrap();
    let inbox = Inbox::new(&caller.workload, Process::default());
    tokio::spawn(async move {
        while let Some(item) = updates.next().await {
            inbox.record(item.map(|update| update.ticket).map_err(|missed| missed.count));
        }
    });
}

async fn publish_update(caller: Caller, ticket: Ticket) -> Outcome {
    let running = caller.world.running_providers();
    if running.is_empty() {
        return Outcome::failed(Some(false), "no provider is running");
    }
    let node = caller.world.provider(running[ticket.request().unwrap_or(0) % running.len()]);
    EditClient::new(&node).edit(ticket).await.map_or_else(Outcome::from, |()| Outcome::ok())
}
