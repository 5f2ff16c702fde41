//! The two ends of an operation, which record what they observe in its history.

use std::fmt::Display;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;

use axum::http::Extensions;
use nebula::extend::util::Mutex;
use nebula::prelude::*;
use serde::{Deserialize, Serialize};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::history::{
    Execution, Failure, History, Outcome, Process, ProviderId, Receipt, Request, RequestId, Tenure,
    Time,
};
use crate::operations::Operation;
use crate::options::{DrawnOption, Effect};
use crate::world::{Build, World};

/// The provider that has the item of [`Ticket::RareItem`].
const RARE_ITEM_HOLDER: ProviderId = 2;
const SLOW_WORK_TIME: Duration = Duration::from_secs(2);

/// An operation in one run.
pub(crate) struct Workload {
    pub(crate) operation: &'static Operation,
    /// All workloads of a run have the same.
    pub(crate) options: Vec<&'static DrawnOption>,
    pub(crate) history: Mutex<History>,
    began: Instant,
    hot_row: tokio::sync::Mutex<()>,
    /// What the incarnations of the providers share, such as their disks.
    values: Mutex<Extensions>,
}

impl Workload {
    pub(crate) fn new(operation: &'static Operation) -> Arc<Self> {
        Self::with_options(operation, Vec::new())
    }

    pub(crate) fn with_options(
        operation: &'static Operation,
        options: Vec<&'static DrawnOption>,
    ) -> Arc<Self> {
        let history = Mutex::new(History::new(operation.contract));
        let (hot_row, values) = Default::default();
        let workload = Self { operation, options, history, began: Instant::now(), hot_row, values };

        for effect in workload.effects() {
            if let Effect::Promise(apply) = effect {
                apply(&mut workload.history.lock());
            }
        }
        Arc::new(workload)
    }

    pub(crate) fn now(&self) -> Time {
        self.began.elapsed()
    }

    /// The workload's one value of this type.
    pub(crate) fn value<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        self.values.lock().get_or_insert_default::<Arc<T>>().clone()
    }

    /// Reads or changes the record of the ticket's request, unless the ticket is a neighbour's.
    pub(crate) fn request<T>(
        &self,
        ticket: Ticket,
        access: impl FnOnce(&mut Request) -> T,
    ) -> Option<T> {
        Some(access(&mut self.history.lock().requests[ticket.request()?]))
    }
}

/// The argument of every operation.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub(crate) enum Ticket {
    /// A request of the user whose history is checked.
    User(RequestId),
    Neighbour,
    /// A neighbour's request that needs a lock which all providers share.
    HotRow,
    /// A neighbour's request for an item that one provider has.
    RareItem,
}

impl Ticket {
    pub(crate) fn request(self) -> Option<RequestId> {
        if let Self::User(id) = self { Some(id) } else { None }
    }
}

/// The calling end of a workload.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) world: Arc<World>,
    pub(crate) workload: Arc<Workload>,
    pub(crate) node: Node,
}

impl Caller {
    /// Each operation has its own service, so that it learns about bad providers by itself.
    pub(crate) fn service(&self) -> String {
        format!("{}{}", self.workload.operation.name, self.world.path.service_suffix)
    }

    /// Puts the item of this request on one provider, and returns that provider.
    pub(crate) fn place_item(&self, ticket: Ticket) -> ProviderId {
        let inventory = self.world.inventory();
        let holder = inventory[ticket.request().unwrap_or(0) % inventory.len()];
        self.workload.request(ticket, |request| request.holder = Some(holder));
        holder
    }

    /// Records that a numbered cast of the request has returned `Ok`.
    pub(crate) fn count_cast(&self, ticket: Ticket) {
        self.workload.request(ticket, |request| {
            let now = self.workload.now();
            let began = request.progressed.max(request.started + request.startup);
            request.casts += 1;
            request.longest_cast = request.longest_cast.max(now - began);
            request.progressed = now;
        });
    }

    /// Makes a request over the path of the run.
    pub(crate) async fn send(self, ticket: Ticket) -> Outcome {
        (self.world.path.send)(self, ticket).await
    }

    /// Makes a request directly on `node`.
    pub(crate) async fn request(self, ticket: Ticket) -> Outcome {
        (self.workload.operation.request)(self, ticket).await
    }
}

/// What the handlers of a provider do.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Behaviour {
    #[default]
    Healthy,
    Errors,
    Panics,
    Hangs,
    Slow,
}

/// Asks the next handler that resumes to block its thread, and to name its provider.
pub(crate) struct Block {
    pub(crate) time: Duration,
    pub(crate) blocker: oneshot::Sender<ProviderId>,
}

/// The serving end of a workload, on one provider.
#[derive(Clone)]
pub(crate) struct Provider {
    pub(crate) id: ProviderId,
    pub(crate) build: Build,
    pub(crate) started: Time,
    pub(crate) workload: Arc<Workload>,
    pub(crate) behaviour: watch::Receiver<Behaviour>,
    pub(crate) is_holding: watch::Receiver<bool>,
    pub(crate) is_stopping: watch::Receiver<bool>,
    pub(crate) next_block: Arc<Mutex<Option<Block>>>,
}

impl Provider {
    pub(crate) fn process(&self) -> Process {
        Process { provider: Some(self.id), started: self.started }
    }

    /// Records that a handler has started. Every handler calls this first.
    pub(crate) fn begin(&self, ticket: Ticket) -> RunningHandler {
        let started = self.workload.now();
        let position = ticket.request().map(|request| {
            let executions = &mut self.workload.history.lock().requests[request].executions;
            executions.push(Execution { provider: self.id, started, ..Execution::default() });
            (request, executions.len() - 1)
        });
        RunningHandler { provider: self.clone(), ticket, position, is_complete: false }
    }

    /// Like [`begin`](Self::begin), for a handler that has a deadline.
    pub(crate) fn begin_call(&self, ticket: Ticket, cx: &Context) -> RunningHandler {
        let handler = self.begin(ticket);
        let deadline = self.workload.now() + cx.remaining();
        handler.record(|execution| execution.deadline = Some(deadline));
        handler
    }

    pub(crate) fn has_item(&self, ticket: Ticket) -> bool {
        let holder = self.workload.request(ticket, |request| request.holder).flatten();
        let holder = holder.or((ticket == Ticket::RareItem).then_some(RARE_ITEM_HOLDER));
        holder.is_none_or(|holder| holder == self.id)
    }

    /// Records in this list that the provider has an actor or a lock, until the guard is dropped.
    pub(crate) fn begin_tenure(
        &self,
        list: fn(&mut History) -> &mut Vec<Tenure>,
        name: String,
        fencing_token: Option<u64>,
    ) -> TenureGuard {
        let started = self.workload.now();
        let mut history = self.workload.history.lock();
        let tenures = list(&mut history);
        tenures.push(Tenure { name, provider: self.id, started, ended: None, fencing_token });
        TenureGuard { workload: self.workload.clone(), list, index: tenures.len() - 1 }
    }

    /// Blocks the thread if a condition asks for that, and returns whether it did.
    pub(crate) fn maybe_block(&self) -> bool {
        let Some(Block { time, blocker }) = self.next_block.lock().take() else { return false };
        let is_wanted = blocker.send(self.id).is_ok();
        if is_wanted {
            std::thread::sleep(time);
        }
        is_wanted
    }

    /// Fails, panics or waits, if the provider is bad.
    pub(crate) async fn misbehave(&mut self) -> Result<(), String> {
        let behaviour = *self.behaviour.borrow_and_update();
        match behaviour {
            Behaviour::Healthy => {}
            Behaviour::Errors => return Err("the database is down".into()),
            // Unlike `panic!`, this bypasses the panic hook.
            Behaviour::Panics => resume_unwind(Box::new("the handler has a bug")),
            Behaviour::Hangs => drop(self.behaviour.changed().await),
            Behaviour::Slow => drop(timeout(SLOW_WORK_TIME, self.behaviour.changed()).await),
        }
        Ok(())
    }
}

pub(crate) struct TenureGuard {
    workload: Arc<Workload>,
    list: fn(&mut History) -> &mut Vec<Tenure>,
    pub(crate) index: usize,
}

impl Drop for TenureGuard {
    fn drop(&mut self) {
        (self.list)(&mut self.workload.history.lock())[self.index].ended =
            Some(self.workload.now());
    }
}

/// Records the end of a handler when it is dropped.
pub(crate) struct RunningHandler {
    provider: Provider,
    ticket: Ticket,
    /// The request, and the index among its executions.
    position: Option<(RequestId, usize)>,
    is_complete: bool,
}

impl RunningHandler {
    /// Does the work of an ordinary handler.
    pub(crate) async fn work(self) -> Result<Receipt, String> {
        let time = self.provider.workload.operation.work_time;
        self.work_for(time).await
    }

    pub(crate) async fn work_for(mut self, time: Duration) -> Result<Receipt, String> {
        self.step(time).await?;
        Ok(self.complete())
    }

    /// Does a part of the work.
    pub(crate) async fn step(&mut self, time: Duration) -> Result<(), String> {
        if matches!(*self.provider.behaviour.borrow(), Behaviour::Errors | Behaviour::Panics) {
            self.record(|execution| execution.has_failed = true);
        }
        self.provider.misbehave().await?;
        drop(self.provider.is_holding.wait_for(|is_holding| !is_holding).await);
        let row = &self.provider.workload.hot_row;
        let lock = if self.ticket == Ticket::HotRow { Some(row.lock().await) } else { None };
        // The neighbour's stored jobs outlive it, and must not continue the fault after its repair.
        let _lock = lock.filter(|_| self.provider.workload.history.lock().repaired.is_none());
        sleep(time).await;
        self.provider.maybe_block();
        Ok(())
    }

    pub(crate) fn complete(mut self) -> Receipt {
        self.is_complete = true;
        Receipt { request: self.ticket.request(), provider: self.provider.id }
    }

    pub(crate) fn record(&self, change: impl FnOnce(&mut Execution)) {
        if let Some((request, index)) = self.position {
            change(&mut self.provider.workload.history.lock().requests[request].executions[index]);
        }
    }
}

impl Drop for RunningHandler {
    fn drop(&mut self) {
        self.record(|execution| {
            execution.ended = Some(self.provider.workload.now());
            execution.is_complete = self.is_complete;
        });
    }
}

impl<E: Display> From<CallError<E>> for Failure {
    fn from(error: CallError<E>) -> Self {
        let executed = error.executed();
        let executed = (executed != Executed::Unknown).then_some(executed == Executed::Yes);
        Self { executed, message: format!("{error:#}") }
    }
}

impl<E: Display> From<CallError<E>> for Outcome {
    fn from(error: CallError<E>) -> Self {
        Self { error: Some(error.into()), ..Self::ok() }
    }
}
