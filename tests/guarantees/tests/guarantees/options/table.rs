//! The options that runs draw, and their values.

use std::time::Duration;

use nebula::call::Stragglers;
use nebula::nodes::Routing;
use nebula::prelude::*;
use nebula::testing::ms;
use nebula::{NodeBuilder, Options, Priority, Score, Share};

use super::DrawnOption;
use super::Effect::{self, Client, Limits, Node, Promise, Service};
use super::plugins::{Audit, DatabaseCheck};
use crate::history::{History, PROVIDERS, ProviderId, Route, Targets};
use crate::operations::annotated::Method;
use crate::workload::{Caller, Ticket};
use crate::world::{FAR_ZONE, NEAR_ZONE};

/// The options of one group may contradict each other, so a draw takes at most one of each.
pub(super) const GROUPS: &[&[DrawnOption]] =
    &[ROUTING, TIMING, QUEUEING, LIMITS, NODES, PLUGINS, ACTORS];

/// The operations that load balancing routes, with the client of `service::Work`.
const BALANCED: &str = "unary,long_unary,*idempotent,hedged,declined,cast,busy_casts,stream,upload";
/// The same, and multicast calls.
const CALLS: &str = "*unary,*idempotent,hedged,declined,cast,busy_casts,stream,upload,all,first,\
    quorum,among,lookup";
/// The paths on which the caller sees the providers, and has no routing rule.
const DIRECT: &str = "remote,nested,undeclared,leaf,relayed";
/// The conditions that do not rely on load balancing to avoid a provider whose handlers are bad.
const BUT_BAD_HANDLERS: &str = "!*errors,*panics,*slow,hangs,zone_hangs,hot_row,searches";
/// The conditions under which `p4` stays declared, and is never the only healthy provider.
const WITH_P4: &str = "!replacement,scale_*,second_topology,shrink";

/// So many that each provider has some.
const STICKY_KEYS: usize = 50;
const ACCEPTABLE_PAUSE: Duration = ms(30_000);
const SHORT_TIMEOUT: Duration = ms(2000);
/// QUIC's backoff may double the longest acceptable pause.
const LONG_TIMEOUT: Duration = ms(90_000);

/// The option chooses among the providers, so they need not get even shares.
const UNEVEN: Effect = Promise(|history| history.contract.targets = Targets::Listed);
const PREFERS_NEAR: Effect = Promise(|history| {
    let is_far = |id: &ProviderId| FAR_ZONE.contains(&(id % PROVIDERS));
    history.setting.fallbacks = (0..2 * PROVIDERS).filter(is_far).collect();
});
const EXCLUDES_P4: Effect = Promise(|history| {
    history.setting.fallbacks = vec![4];
    history.contract.min_providers = 2;
});
const CANCELS_LOSERS: Effect = Promise(|history| history.contract.cancels_losers = true);
/// A volley takes turns on each provider.
const WAITS_FOR_SLOT: Effect = Promise(|history| history.contract.latency = ms(1500));

const ROUTING: &[DrawnOption] = &[
    routing(
        "round_robin",
        "Call::policy Policy::RoundRobin",
        &[Client(|it, _, _| it.policy(Policy::RoundRobin))],
    ),
    routing("random", "Policy::Random", &[Client(|it, _, _| it.policy(Policy::Random))]),
    routing(
        "least_loaded",
        "NodeBuilder::policy Policy::LeastLoaded",
        &[Node(|it, _| it.policy(Policy::LeastLoaded))],
    ),
    routing("closest", "Policy::Closest", &[Client(|it, _, _| it.policy(Policy::Closest)), UNEVEN]),
    routing("sticky", "Policy::Sticky", &[Client(stick), UNEVEN]).under(BUT_BAD_HANDLERS),
    routing(
        "sticky_bounded",
        "Policy::StickyBounded",
        &[Client(|it, _, ticket| it.policy(Policy::sticky_bounded(sticky_key(ticket)))), UNEVEN],
    )
    .under(BUT_BAD_HANDLERS),
    routing("prefer", "Call::prefer", &[Client(|it, _, _| it.prefer(sel!(&near))), PREFERS_NEAR]),
    routing(
        "share",
        "Call::share Call::share_key",
        &[
            Client(|it, _, ticket| {
                it.share(Share::new(sel!(&near), 0.5).unwrap()).share_key(sticky_key(ticket))
            }),
            UNEVEN,
        ],
    )
    .under(BUT_BAD_HANDLERS),
    routing("balance_by", "Call::balance_by", &[Client(|it, _, _| it.balance_by(by_load()))]),
    routing(
        "node_routing",
        "NodeBuilder::routing Routing::balance_by",
        &[Node(|it, workload| {
            it.routing(workload.operation.name, Routing::new().balance_by(by_load()))
        })],
    ),
    routing("on", "Call::on", &[Client(|it, _, _| it.on(sel!(!@p4))), EXCLUDES_P4]).under(WITH_P4),
    routing(
        "labels",
        "Call::on",
        &[
            Effect::Serving(hold_labels),
            Client(|it, _, _| it.on(label("model", "llama"))),
            EXCLUDES_P4,
        ],
    )
    .under(WITH_P4),
    routing(
        "filter",
        "Call::filter",
        &[Client(|it, _, _| it.filter(|node| node.name() != "p4")), EXCLUDES_P4],
    )
    .under(WITH_P4),
    routing("to", "Call::to", &[Client(address), UNEVEN])
        .under("calm,crash,hangs,provider_crash,provider_hangs,provider_stall_*,zone_stall_*"),
    routing("near_only", "Call::near_only", &[Client(|it, _, _| it.near_only())]),
    routing(
        "version",
        "Call::version Service::version",
        &[
            Service(|it, _| it.version("1.2.0")),
            Client(|it, _, _| it.version("^1".parse().unwrap())),
        ],
    ),
    attribute(
        "api_routing",
        "api::on api::policy api::wait_for_provider",
        &[Effect::Method(Method::Routed), EXCLUDES_P4],
    )
    .via(DIRECT)
    .under(WITH_P4),
    attribute("status_failover", "", &[Effect::Method(Method::Declining), EXCLUDES_P4])
        .under(WITH_P4),
    attribute("api_spawn", "api::spawn", &[Effect::Method(Method::Spawned)]),
    attribute(
        "api_run_to_completion",
        "api::run_to_completion",
        &[
            Effect::Method(Method::Uncancelled),
            Promise(|history| history.contract.cancels_handlers = false),
        ],
    )
    .giving_more(),
    attribute(
        "api_no_wait",
        "api::no_wait api::max_extensions",
        &[Effect::Method(Method::Impatient)],
    ),
    attribute(
        "api_queue",
        "api::max_concurrent api::queue",
        &[Effect::Method(Method::Queued), WAITS_FOR_SLOT],
    )
    .under("!*hangs,*slow,database_stall_*"),
    attribute(
        "api_no_queue",
        "Call::wait_for_capacity",
        &[
            Effect::Method(Method::Unqueued),
            Client(|it, _, _| it.wait_for_capacity()),
            WAITS_FOR_SLOT,
        ],
    )
    .under("!*hangs,*slow,database_stall_*"),
];

const TIMING: &[DrawnOption] = &[
    option(
        "short_timeout",
        "Call::timeout",
        &[Client(|it, _, _| it.timeout(SHORT_TIMEOUT)), Promise(shorten_timeout)],
    )
    .on("unary,idempotent,cast,busy_casts")
    .under("!*slow,hop_*"),
    option(
        "long_timeout",
        "Call::timeout",
        &[
            Client(|it, _, _| it.timeout(LONG_TIMEOUT)),
            Promise(|history| history.contract.timeout = LONG_TIMEOUT),
        ],
    )
    .on("unary,long_unary,idempotent,long_idempotent")
    .under("calm,link_*,provider_stall_*,provider_pause_*"),
    option(
        "default_timeout",
        "NodeBuilder::default_timeout NodeBuilder::max_extensions",
        &[
            Node(|it, _| it.default_timeout(SHORT_TIMEOUT).max_extensions(0)),
            Promise(shorten_timeout),
        ],
    )
    .on("unary,idempotent,cast")
    .via(DIRECT)
    .under("!*slow"),
    option("idle", "Call::idle", &[Client(|it, _, _| it.idle(ms(3000)))]).on("stream,upload"),
];

const QUEUEING: &[DrawnOption] = &[
    option("hedge_after", "Call::hedge_after", &[Effect::HedgeAfter(ms(20)), CANCELS_LOSERS])
        .on("*idempotent")
        .giving_more(),
    option("max_in_flight", "Cast::max_in_flight", &[Effect::MaxInFlight(24)])
        .on("cast,busy_casts"),
    option(
        "wait_for_provider",
        "Call::wait_for_provider",
        &[Client(|it, _, _| it.wait_for_provider())],
    )
    .giving_more(),
    // A new caller knows no provider yet.
    option("no_wait", "Call::no_wait", &[Client(|it, _, _| it.no_wait())]).via(DIRECT),
    option(
        "cancel_stragglers",
        "Call::stragglers",
        &[Client(|it, _, _| it.stragglers(Stragglers::Cancel)), CANCELS_LOSERS],
    )
    .on("first,quorum"),
    option(
        "straggler_budget",
        "Call::straggler_budget",
        &[Client(|it, _, _| it.straggler_budget(1)), CANCELS_LOSERS],
    )
    .on("first,quorum"),
    option("priority", "Call::priority", &[Client(|it, _, _| it.priority(Priority::High))])
        .giving_more(),
    option(
        "tenants",
        "Call::header NodeBuilder::inherit_header Service::fair_by_header",
        &[
            Client(|it, _, ticket| {
                it.header("tenant", if ticket.request().is_some() { "user" } else { "neighbour" })
            }),
            Node(|it, _| it.inherit_header("tenant")),
            Service(|it, _| it.fair_by_header("tenant")),
        ],
    ),
];

const LIMITS: &[DrawnOption] = &[
    // A crashed node stays a member for longer than the rules allow for its detection.
    everywhere(
        "acceptable_pause",
        "Limits::acceptable_pause",
        &[
            Limits(|it| it.acceptable_pause = ACCEPTABLE_PAUSE),
            Promise(|history| history.setting.acceptable_pause = ACCEPTABLE_PAUSE),
        ],
    )
    .under("calm,link_*,caller_stall_*,provider_pause_*,stop_one,drain_one,restart_each"),
    everywhere(
        "few_connections",
        "Limits::kept_connections Limits::unused_connection_time",
        &[Limits(|it| {
            it.kept_connections = 2;
            it.unused_connection_time = ms(3000);
        })],
    )
    .on(CALLS),
    everywhere(
        "short_handshakes",
        "Limits::dial_timeout Limits::admission_timeout Limits::idle_timeout Limits::max_admissions",
        &[Limits(|it| {
            it.dial_timeout = ms(1000);
            it.admission_timeout = ms(1000);
            it.idle_timeout = ms(10_000);
            // The dials that peers abandon during a stall count too, and delay a rejoin above it.
            it.max_admissions = 32;
        })],
    ),
    option(
        "few_calls_per_peer",
        "Limits::max_calls_per_peer Call::wait_for_capacity",
        &[
            Limits(|it| it.max_calls_per_peer = 4),
            Client(|it, _, _| it.wait_for_capacity()),
            WAITS_FOR_SLOT,
        ],
    )
    .on("unary,idempotent")
    .via("remote,undeclared")
    .under("calm,crash,shutdown,provider_crash,provider_stall_*,stop_one,drain_one"),
    // One hub is full once the other has gone.
    everywhere("few_leaves", "Limits::max_leaves", &[Limits(|it| it.max_leaves = PROVIDERS)])
        .via("to_leaf")
        .under("calm,link_stall_*,hop_drain,hop_restart_each"),
];

const NODES: &[DrawnOption] = &[
    everywhere(
        "unprotected",
        "NodeBuilder::overload_protection",
        &[Node(|it, _| it.overload_protection(false))],
    )
    .under("!*errors,*panics,*hangs,*slow,burst,hot_row,hung_method"),
    everywhere("no_tcp_links", "NodeBuilder::tcp_links", &[Node(|it, _| it.tcp_links(false))]),
    everywhere(
        "short_lease",
        "NodeBuilder::lease_duration",
        &[Node(|it, _| it.lease_duration(ms(3000)))],
    )
    .on("keyed,pipelined,*invalidation"),
    option("service_grace", "Service::grace", &[Service(|it, _| it.grace(ms(5000)))]),
    // A majority must select one group.
    option("replica_groups", "NodeBuilder::replica_group", &[Effect::Provider(group_by_zone)])
        .on("unary,idempotent,all,first,lookup")
        .via("undeclared"),
    option(
        "service_replicas",
        "Service::replicas",
        &[Effect::Provider(|it, _| it.replicas(0)), Service(|it, _| it.replicas(PROVIDERS as u16))],
    )
    .on("all,quorum,lookup")
    .via("undeclared")
    .under("!rollout"),
    everywhere(
        "meshed_bridges",
        "BridgeBuilder::full_mesh BridgeBuilder::grace",
        &[Effect::Bridge(|it| it.full_mesh(true).grace(ms(20_000)))],
    )
    .via("bridged*"),
];

const PLUGINS: &[DrawnOption] = &[
    option(
        "ready_hook",
        "Service::plugin Plugin::ready",
        &[Service(|it, provider| {
            it.plugin(DatabaseCheck { provider: provider.clone(), reports_errors: false })
        })],
    )
    .on(BALANCED)
    .giving_more(),
    option(
        "strict_ready_hook",
        "Plugin::ready",
        &[Service(|it, provider| {
            it.plugin(DatabaseCheck { provider: provider.clone(), reports_errors: true })
        })],
    )
    .on("unary,idempotent,singleton")
    .under("!database_stall_*"),
    option(
        "audit_plugin",
        "Plugin::start Plugin::stop Plugin::after",
        &[Service(|it, provider| it.plugin(Audit::new(provider.clone())))],
    ),
];

const ACTORS: &[DrawnOption] = &[
    actors("few_actors", "Service::max_objects", &[Service(|it, _| it.max_objects(8))]),
    actors("brief_actors", "Service::idle_after", &[Service(|it, _| it.idle_after(ms(200)))]),
    actors("strict_actors", "Service::mailbox", &[Service(|it, _| it.mailbox(16))]),
    actors(
        "reactivated_actors",
        "Service::reactivate_after_move",
        &[Service(|it, _| it.reactivate_after_move())],
    ),
];

/// An option of the client or the service of `service::Work`.
const fn option(name: &'static str, sets: &'static str, effects: &'static [Effect]) -> DrawnOption {
    DrawnOption { name, sets, effects, cells: [CALLS, "!gateway", "*"], gives_more: false }
}

const fn everywhere(
    name: &'static str,
    sets: &'static str,
    effects: &'static [Effect],
) -> DrawnOption {
    option(name, sets, effects).on("*").via("*")
}

const fn routing(
    name: &'static str,
    sets: &'static str,
    effects: &'static [Effect],
) -> DrawnOption {
    option(name, sets, effects).on(BALANCED).via(DIRECT)
}

/// Attributes select a method, so they exclude each other as routing rules do.
const fn attribute(
    name: &'static str,
    sets: &'static str,
    effects: &'static [Effect],
) -> DrawnOption {
    option(name, sets, effects).on("annotated")
}

const fn actors(name: &'static str, sets: &'static str, effects: &'static [Effect]) -> DrawnOption {
    option(name, sets, effects).on("keyed").via("*")
}

impl DrawnOption {
    const fn on(mut self, operations: &'static str) -> Self {
        self.cells[0] = operations;
        self
    }

    const fn via(mut self, paths: &'static str) -> Self {
        self.cells[1] = paths;
        self
    }

    const fn under(mut self, conditions: &'static str) -> Self {
        self.cells[2] = conditions;
        self
    }

    const fn giving_more(self) -> Self {
        Self { gives_more: true, ..self }
    }
}

fn sticky_key(ticket: Ticket) -> usize {
    ticket.request().map_or(STICKY_KEYS, |id| id % STICKY_KEYS)
}

fn stick(options: Options, caller: &Caller, ticket: Ticket) -> Options {
    let key = sticky_key(ticket);
    caller.workload.request(ticket, |request| request.route = Some(Route::Key(key)));
    options.policy(Policy::sticky(key))
}

/// Sends the requests to each provider in turn, by name.
fn address(options: Options, caller: &Caller, ticket: Ticket) -> Options {
    let provider = caller.place_item(ticket);
    caller.workload.request(ticket, |request| request.route = Some(Route::Provider(provider)));
    options.to(format!("p{provider}"))
}

/// All providers but `p4` have the model, and all keep changing another label.
fn hold_labels(node: &nebula::Node, provider: ProviderId) {
    let model = node.label("model", if provider == 4 { "gemma" } else { "llama" }).unwrap();
    node.extensions().insert(model);

    let mesh = node.mesh().clone();
    tokio::spawn(async move {
        for turn in (0_u64..).take_while(|_| !mesh.is_draining()) {
            let _held = mesh.label("turn", &turn.to_string()).unwrap();
            tokio::time::sleep(ms(700)).await;
        }
    });
}

fn by_load() -> Score {
    Score::new(|node| node.load().map(|load| -f64::from(load)))
}

fn shorten_timeout(history: &mut History) {
    history.contract.timeout = SHORT_TIMEOUT;
    // A call needs half a second to suspect each lost provider.
    history.contract.survivable_losses = 1;
}

fn group_by_zone(node: NodeBuilder, id: ProviderId) -> NodeBuilder {
    let is_near = NEAR_ZONE.contains(&(id % PROVIDERS));
    let (tag, zone) = if is_near { ("near", NEAR_ZONE) } else { ("far", FAR_ZONE) };
    node.replica_group(tag).replicas(zone.len().try_into().unwrap())
}
