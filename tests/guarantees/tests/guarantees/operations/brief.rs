//! Calls that are cheap enough for a server to poll them in one shared task with a neighbour.
//!
//! No poll of an unoptimised build is that cheap, so the handlers hide their time from the server.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Poll;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use macula::sync::Mutex;
use nebula::prelude::*;
use nebula::testing::ms;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::task;
use tokio::time::sleep;

use super::Operation;
use crate::history::{Contract, Outcome, Receipt, Request, RequestId, Targets};
use crate::workload::{Caller, Provider, Ticket};

/// A method counts as cheap after some cheap polls.
const WARM_UP_POLLS: usize = 20;
const ROLES: [Role; 4] = [Role::Opener, Role::Opener, Role::User, Role::Neighbour];

pub(super) const BRIEF: Operation = Operation {
    contract: Contract { targets: Targets::Listed, needs_shared_task: true, ..Contract::CALL },
    volley: 0,
    serve: |node, provider| serve(node, provider).boxed(),
    ..Operation::new("brief", |it, ticket| call(it, ticket).boxed())
};

/// A request makes concurrent calls to one provider.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
enum Role {
    /// A server starts the shared task when calls overlap, and uses it for later calls.
    Opener,
    /// Waits for a row that the neighbour has locked.
    User,
    /// Unlocks the row, and then may block its thread.
    Neighbour,
}

/// What the calls of one request share.
struct Row {
    lock: Semaphore,
    task_of_user: Mutex<Option<task::Id>>,
}

type Rows = Mutex<BTreeMap<RequestId, Arc<Row>>>;

#[service(global)]
trait Lookup {
    #[api]
    async fn get(&self, id: RequestId, role: Role) -> Option<Receipt>;
}

struct Cache(Provider);

impl Lookup for Cache {
    async fn get(&self, id: RequestId, role: Role) -> Option<Receipt> {
        let mut work = std::pin::pin!(self.play(id, role));
        std::future::poll_fn(|cx| {
            let polled = work.poll_unpin(cx);
            replay::hide_elapsed_time();
            polled
        })
        .await
    }
}

impl Cache {
    async fn play(&self, id: RequestId, role: Role) -> Option<Receipt> {
        let row = self.0.workload.value::<Rows>().lock()[&id].clone();
        match role {
            Role::Opener => {
                poll_again(WARM_UP_POLLS).await;
                sleep(ms(5)).await;
            }
            Role::User => {
                let handler = self.0.begin(Ticket::User(id));
                let _closed = row.lock.acquire().await;
                *row.task_of_user.lock() = task::try_id();
                return Some(handler.complete());
            }
            Role::Neighbour => {
                // The task that reads the connection makes the first poll.
                poll_again(1).await;
                let task = task::try_id();
                row.lock.close();
                poll_again(1).await;
                let is_shared = task == task::try_id() && task == *row.task_of_user.lock();
                if is_shared && self.0.maybe_block() {
                    let mark = |it: &mut Request| it.executions[0].has_blocking_neighbour = true;
                    self.0.workload.request(Ticket::User(id), mark);
                }
            }
        }
        None
    }
}

/// Unlike `yield_now`, this stays runnable.
async fn poll_again(mut times: usize) {
    std::future::poll_fn(|cx| {
        let Some(left) = times.checked_sub(1) else { return Poll::Ready(()) };
        times = left;
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

async fn serve(node: Node, provider: Provider) {
    node.serve(Cache(provider)).await.unwrap();
}

async fn call(caller: Caller, ticket: Ticket) -> Outcome {
    let id = ticket.request().expect("the operation brings its own neighbour");
    let row = Row { lock: Semaphore::new(0), task_of_user: Mutex::default() };
    caller.workload.value::<Rows>().lock().insert(id, Arc::new(row));
    let running = caller.world.running_providers();
    let node = caller.world.provider(running[id % running.len()]).id();
    let client = LookupClient::new(&caller.node);
    let replies = join_all(ROLES.map(|role| client.get(id, role).to(node).into_future())).await;
    let mut of_user = replies.into_iter().zip(ROLES).filter(|it| matches!(it.1, Role::User));
    let (reply, _) = of_user.next().unwrap();
    reply.map_or_else(Outcome::from, |it| Outcome::replied(it.expect("the user gets a receipt")))
}
