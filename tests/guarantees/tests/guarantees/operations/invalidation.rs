//! Caches of a database, which a call to all providers keeps current. Each request first writes a
//! row. Meanwhile the caller reads from each cache, and each provider from its own, also during
//! a partition. The providers have a [coherent cache](super::coherent_cache) too.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use nebula::extend::util::Mutex;
use nebula::nodes::{Events, NodeEvent};
use nebula::plugin::{Host, Inbound, Plugin, Refusal};
use nebula::prelude::*;
use nebula::testing::ms;

use tokio::time::sleep;

use super::multicast::ALL;
use super::service::{self, WorkClient};
use super::{Operation, coherent_cache};
use crate::history::{Contract, Execution, Read, RequestId, Time};
use crate::workload::{Caller, Provider};

/// Between the query of a load and its result, so that calls can overtake it.
const LOAD_TIME: Duration = ms(200);
const READ_INTERVAL: Duration = ms(200);
/// Marks a read, and has the time at which it began, in microseconds.
const READ_HEADER: &str = "read-started";

pub(super) const INVALIDATION: Operation = Operation {
    contract: Contract { resynchronizes: true, needs_lease: true, ..ALL.contract },
    rate: 4,
    serve: |node, provider| serve(node, provider, LOAD_TIME).boxed(),
    prepare: |caller| prepare(caller).boxed(),
    ..Operation::variant("invalidation", ALL.request)
};

/// The hook takes so long that a provider gives up its lease for it.
pub(super) const SLOW_INVALIDATION: Operation = Operation {
    name: "slow_invalidation",
    serve: |node, provider| serve(node, provider, ms(1200)).boxed(),
    ..INVALIDATION
};

/// What a provider has loaded last. It also has the rows of the handlers that ended later.
#[derive(Clone, Copy)]
struct Load {
    rows: RequestId,
    ended: Time,
}

#[derive(Clone)]
struct Cache {
    provider: Provider,
    load: Arc<Mutex<Load>>,
}

impl Cache {
    /// The state that a program would load before it serves.
    fn new(provider: Provider) -> Self {
        let rows = provider.workload.history.lock().requests.len();
        let load = Arc::new(Mutex::new(Load { rows, ended: provider.workload.now() }));
        Self { provider, load }
    }
}

/// Answers the reads.
#[nebula::plugin]
impl Plugin for Cache {
    fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
        let Some(started) = call.header(READ_HEADER) else { return Ok(()) };
        let started = Duration::from_micros(started.parse().unwrap());
        let (provider, load) = (self.provider.id, *self.load.lock());
        let is_applied = |it: &Execution| {
            it.provider == provider && it.is_complete && it.ended > Some(load.ended)
        };

        // The other rows may be lacking, and would only fill the history.
        let mut history = self.provider.workload.history.lock();
        let complete = history.requests[load.rows..].iter().filter(|it| it.completed().is_some());
        let lacking = complete.filter(|it| !it.executions.iter().any(is_applied));
        let lacks = lacking.map(|request| request.id).collect();
        history.reads.push(Read { provider, started, lacks });
        call.answer(()).map_err(|_| Refusal::denied("a read has no result"))
    }
}

struct Reload(Cache, Duration);

#[nebula::plugin]
impl Plugin for Reload {
    async fn resync(&self, _: &Host) -> nebula::Result<()> {
        let Cache { provider, load } = &self.0;
        let rows = provider.workload.history.lock().requests.len();
        sleep(self.1).await;
        *load.lock() = Load { rows, ended: provider.workload.now() };
        provider.workload.history.lock().loads.push((provider.workload.now(), provider.id));
        Ok(())
    }
}

/// Records the node's rejoins until it stops.
async fn record_rejoins(mut events: Events, Provider { id, workload, .. }: Provider) {
    while let Some(event) = events.next().await {
        if matches!(event, NodeEvent::Rejoined) {
            workload.history.lock().rejoins.push((workload.now(), id));
        }
    }
}

async fn serve(node: Node, provider: Provider, load_time: Duration) {
    tokio::spawn(record_rejoins(node.events(), provider.clone()));
    coherent_cache::open(&node, &provider).await;
    serve_cache(node, provider, load_time).await;
}

async fn serve_cache(node: Node, provider: Provider, load_time: Duration) {
    let cache = Cache::new(provider.clone());
    let service = service::build(&node, provider).replicas(0);
    node.serve(service.plugin(cache.clone()).plugin(Reload(cache, load_time))).await.unwrap();
}

async fn prepare(caller: Caller) {
    let is_undeclared = !caller.world.path.has_topology;
    {
        let setting = &mut caller.workload.history.lock().setting;
        setting.omits_offline_providers = is_undeclared;
        setting.replicas = 0;
    }
    coherent_cache::use_everywhere(&caller);
    caller.world.clone().spawn(async move {
        loop {
            tokio::join!(read_everywhere(&caller), sleep(READ_INTERVAL));
        }
    });
}

async fn read_everywhere(Caller { world, workload, node }: &Caller) {
    let read = async |reader: &Node, cache: &Node| {
        let client = WorkClient::named(reader, workload.operation.name).unwrap();
        let started = workload.now().as_micros().to_string();
        let call = client.hang().to(cache.id()).header(READ_HEADER, &started);
        // Only the answered reads matter, and the cache records those.
        drop(call.timeout(READ_INTERVAL).await);
    };
    let caches = Vec::from_iter(world.running_providers().into_iter().map(|id| world.provider(id)));
    let remote = caches.iter().map(|cache| read(node, cache));
    let local = caches.iter().map(|cache| read(cache, cache));
    join_all(remote.chain(local)).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cells::{Cell, select};
    use crate::checker::Rule;
    use crate::report::Report;
    use crate::scenario::Scenario;

    async fn serve_without_hook(node: Node, provider: Provider, replicas: u16) {
        let service = service::build(&node, provider.clone()).replicas(replicas);
        node.serve(service.plugin(Cache::new(provider))).await.unwrap();
    }

    #[test]
    #[ignore = "slow"]
    fn checker_rejects_caches_without_the_hook() {
        test_support::isolate!();
        const UNCOUNTED: Operation =
            Operation { serve: |node, it| serve_without_hook(node, it, 0).boxed(), ..INVALIDATION };
        const COUNTED: Operation =
            Operation { serve: |node, it| serve_without_hook(node, it, 2).boxed(), ..INVALIDATION };

        let cell = select("invalidation/undeclared/long_partition")[0];
        let mut report = Report::new(&[]);
        for (operation, rule) in [(&UNCOUNTED, Rule::CompleteAgain), (&COUNTED, Rule::NoStaleReads)]
        {
            let findings = report.run(&Scenario::from_cells(&[Cell { operation, ..cell }], 1));
            assert!(findings.iter().any(|finding| finding.rule == rule), "{rule:?}");
        }
    }

    #[test]
    #[ignore = "slow"]
    fn checker_rejects_providers_that_record_no_rejoin() {
        test_support::isolate!();
        const UNOBSERVED: Operation = Operation {
            serve: |node, it| serve_cache(node, it, LOAD_TIME).boxed(),
            ..INVALIDATION
        };

        let cell = select("invalidation/undeclared/long_partition")[0];
        let scenario = Scenario::from_cells(&[Cell { operation: &UNOBSERVED, ..cell }], 1);
        let findings = Report::new(&[]).run(&scenario);
        assert_eq!(Vec::from_iter(findings.iter().map(|it| it.rule)), [Rule::RejoinIsReported]);
    }
}
