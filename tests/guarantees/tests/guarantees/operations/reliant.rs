//! Work that relies on its node: a local service, shared state, presence, a lock and an actor. A
//! shutdown must keep all of them usable until the work has ended.

use std::error::Error;
use std::time::Duration;

use futures_util::{FutureExt as _, TryFutureExt as _};
use nebula::extend::util::Mutex;
use nebula::prelude::*;
use nebula::pubsub::Received;
use nebula::shared::{Counter, Key, Presence};
use nebula::testing::ms;
use nebula::{Service, event};
use serde::{Deserialize, Serialize};

use super::Operation;
use super::exclusion::leaders;
use super::exclusion::leaders::{PERIOD, PERIODIC, SINGLETON};
use super::pubsub::queue_groups::{GROUP, outcome};
use super::shared_state::run_wall_clock;
use crate::history::{Contract, Outcome, PROVIDERS, Receipt, WORK_TIME};
use crate::workload::{Caller, Provider, RunningHandler, Ticket};

const STEPS: Key<Counter> = Key::new("steps");
const WORKING: Key<Presence<usize, bool>> = Key::new("working");
/// The work, and the round trips to the voter and to the actor.
const LATENCY: Duration = ms(1000);

/// Each request schedules a daily job on two providers, and stands for its first run.
pub(super) const RELIANT_PERIODIC: Operation = Operation {
    name: "reliant_periodic",
    contract: Contract { latency: LATENCY, ..PERIODIC.contract },
    volley: 2,
    work_time: WORK_TIME,
    serve: |node, provider| serve_jobs(node, provider).boxed(),
    request: |caller, ticket| schedule(caller, ticket).boxed(),
    ..PERIODIC
};

pub(super) const RELIANT_SINGLETON: Operation = Operation {
    name: "reliant_singleton",
    contract: Contract { latency: LATENCY, ..SINGLETON.contract },
    rate: 2,
    volley: 2,
    serve: |node, provider| serve_singleton(node, provider).boxed(),
    prepare: |caller| {
        caller.world.spawn(run_wall_clock());
        leaders::elect(caller).boxed()
    },
    request: |caller, ticket| call(caller, ticket).boxed(),
    ..SINGLETON
};

pub(super) const RELIANT_GROUP: Operation = Operation {
    contract: Contract { latency: LATENCY, ..GROUP.contract },
    rate: 2,
    volley: PROVIDERS,
    serve: |node, provider| join(node, provider).boxed(),
    prepare: PERIODIC.prepare,
    ..Operation::variant("reliant_group", |it, ticket| publish(it, ticket).boxed())
};

/// A handler that begins just before a shutdown needs its node at the very end of the grace period.
pub(super) const LATE_RELIANT_GROUP: Operation = Operation {
    name: "late_reliant_group",
    contract: Contract { latency: ms(12_000), timeout: ms(20_000), ..GROUP.contract },
    rate: 0,
    work_time: ms(9500),
    ..RELIANT_GROUP
};

#[event]
#[derive(Debug, Deserialize, Serialize)]
struct Booked(Ticket);

#[service(global)]
trait Desk {
    #[api]
    async fn book(&self, cx: &Context, ticket: Ticket) -> Result<Receipt, String>;
}

#[service]
trait Logbook {
    #[api]
    async fn append(&self);
}

#[service(global, keyed)]
trait Seat {
    #[api]
    async fn reserve(&mut self);
}

struct Pages;

impl Logbook for Pages {
    async fn append(&self) {}
}

struct FreeSeat;

impl Seat for FreeSeat {
    async fn reserve(&mut self) {}
}

/// The jobs that a provider schedules again when it restarts.
#[derive(Default)]
struct Schedule(Mutex<Vec<(usize, Ticket)>>);

#[derive(Clone)]
struct Clerk(Node, Provider);

impl Clerk {
    /// The operations of a run share what they rely on.
    async fn start(node: Node, provider: Provider) -> Self {
        if node.service("Logbook").is_none() {
            node.serve(Pages).await.unwrap();
            let load = |_: String| async { Ok::<_, String>(FreeSeat) };
            node.serve(Service::keyed(load)).await.unwrap();
            drop(node.shared(STEPS));
        }
        Self(node, provider)
    }

    async fn work(self, mut handler: RunningHandler, ticket: Ticket) -> Result<Receipt, String> {
        handler.step(self.1.workload.operation.work_time).await?;
        if let Err(error) = self.use_node(ticket).map_err(|error| error.to_string()).await {
            handler.record(|execution| execution.missed = Some(error.clone()));
            return Err(error);
        }
        Ok(handler.complete())
    }

    async fn use_node(&self, ticket: Ticket) -> Result<(), Box<dyn Error + Send + Sync>> {
        let (node, number) = (&self.0, ticket.request().unwrap_or(0));
        let name = format!("{}-{number}", self.1.workload.operation.name);

        let _entry = node.shared(WORKING).track(number, true)?;
        let _lock = node.lock(format!("seat-{name}")).await?;
        SeatClient::new(node).key(name).reserve().await?;
        LogbookClient::new(node).append().await?;
        node.shared(STEPS).add(1)?;
        Ok(())
    }

    fn schedule(&self, ticket: Ticket) {
        let (clerk, name) = (self.clone(), format!("booking-{}", ticket.request().unwrap_or(0)));
        self.0.every(name, PERIOD, move |_| {
            clerk.clone().work(clerk.1.begin(ticket), ticket).map_ok(drop)
        });
    }
}

impl Desk for Clerk {
    async fn book(&self, cx: &Context, ticket: Ticket) -> Result<Receipt, String> {
        self.clone().work(self.1.begin_call(ticket, cx), ticket).await
    }
}

async fn serve_jobs(node: Node, provider: Provider) {
    let schedule = provider.workload.value::<Schedule>();
    let clerk = Clerk::start(node, provider).await;
    for (_, ticket) in schedule.0.lock().iter().filter(|(id, _)| *id == clerk.1.id) {
        clerk.schedule(*ticket);
    }
}

async fn schedule(caller: Caller, ticket: Ticket) -> Outcome {
    let number = ticket.request().unwrap_or(0);
    for id in [number % PROVIDERS, (number + 1) % PROVIDERS] {
        caller.workload.value::<Schedule>().0.lock().push((id, ticket));
        if caller.world.running_providers().contains(&id) {
            let provider = caller.world.serving_end(id, &caller.workload);
            Clerk(caller.world.provider(id), provider).schedule(ticket);
        }
    }
    Outcome::ok()
}

async fn serve_singleton(node: Node, provider: Provider) {
    let name = provider.workload.operation.name;
    let clerk = Clerk::start(node.clone(), provider).await;
    node.serve(Service::new(clerk).name(name).singleton()).await.unwrap();
}

async fn call(caller: Caller, ticket: Ticket) -> Outcome {
    let desk = DeskClient::named(&caller.node, &caller.service()).unwrap();
    desk.book(ticket).await.map_or_else(Outcome::from, Outcome::replied)
}

async fn join(node: Node, provider: Provider) {
    let clerk = Clerk::start(node.clone(), provider).await;
    let handle = move |event: Received<Booked>| {
        clerk.clone().work(clerk.1.begin(event.0), event.0).map_ok(drop)
    };
    node.subscribe::<Booked>().group("workers").concurrency(64).each(handle).await.unwrap();
}

async fn publish(caller: Caller, ticket: Ticket) -> Outcome {
    outcome(caller.node.publish(Booked(ticket)).await)
}
