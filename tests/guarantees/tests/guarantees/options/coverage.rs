//! The product's options that the [table](super::table) does not draw. Each row lists names,
//! separated by spaces, which may contain one `*`.

/// The options that are part of an operation, a path or a condition, with one that sets them.
pub(super) const IN_ADAPTERS: &[(&str, &str)] = &[
    ("api::idempotent", "idempotent"),
    ("api::idle", "stream"),
    ("api::timeout Call::max_extensions", "extended"),
    ("Call::cast", "cast"),
    ("Call::hedge", "hedged"),
    ("Call::pick", "pick"),
    ("Call::all", "all"),
    ("Call::first", "first"),
    ("Call::quorum", "quorum"),
    ("Call::among Call::failover_if", "among"),
    ("Quorum::hedge", "among_quorum"),
    ("Rolling::max_failures Rolling::success", "rolling"),
    ("service::global", "unary"),
    ("service::keyed", "keyed"),
    ("NodeBuilder::arbiter", "voted_transfer"),
    ("Service::singleton", "singleton"),
    ("NodeBuilder::grace", "long_upload"),
    ("Subscribe::key event::key event::to_leaves event::from_leaves", "event"),
    ("Subscribe::buffer Subscribe::lossless", "lagging_event"),
    ("event::keep_last", "retained"),
    ("event::idempotent", "idempotent_group"),
    ("JoinGroup::concurrency", "nested_group"),
    ("Publish::at_least Publish::acknowledged", "acked_group"),
    ("Publish::wait Publish::timeout", "bulky_group"),
    ("Routing::prefer", "preferred"),
    ("Routing::share", "canary"),
    ("NodeBuilder::topology NodeBuilder::tag NodeBuilder::tags", "remote"),
    ("NodeBuilder::replicas", "undeclared"),
    ("NodeBuilder::hidden", "cold"),
    ("NodeBuilder::relay NodeBuilder::reach", "relayed"),
    ("NodeBuilder::via_hub service::leaves", "to_leaf"),
    ("Service::open_to_leaves NodeBuilder::limits Limits::leaf_calls_per_second", "from_leaf"),
    ("BridgeBuilder::export BridgeBuilder::import", "bridged"),
    ("BridgeBuilder::export_events BridgeBuilder::import_events", "bridged"),
    ("NodeBuilder::bootstrap_timeout", "isolated_rollout_patient"),
    ("Plugin::resync", "invalidation"),
    ("ServiceHandle::pause ServiceHandle::activate", "pause"),
    ("ServiceHandle::add_plugin", "plugin_add"),
    ("ServiceHandle::reconfigure Plugin::updated", "plugin_reconfigure"),
    ("ServiceHandle::remove_plugin", "plugin_remove"),
    ("ServiceHandle::replace_plugin", "plugin_replace"),
    ("ServiceHandle::restart_plugin", "plugin_restart"),
];

/// The options that change how a request is routed, queued, retried, timed or stopped, with the
/// reason why no run sets them.
pub(super) const NOT_DRAWN: &[(&str, &str)] = &[
    ("Policy::LocalFirst Policy::Pinned", "the defaults, which all other runs have"),
    (
        "api::stragglers service::singleton NodeBuilder::replicas_file Quorum::hedge_after \
         ServiceHandle::add_plugin_with NodeBuilder::custom_arbiter",
        "another way to set a value that is drawn",
    ),
    ("Call::pick_many", "the closure does not run on failover, so no rule for that applies"),
    (
        "Call::agreed Agreed::success First::success Multicast::success \
         Quorum::success Quorum::and_among Rolling::pause Rolling::stop_on",
        "they need their own rules for results, which the tests of each strategy check",
    ),
    (
        "Limits::max_body Limits::max_members Quota::* BridgeBuilder::quota",
        "beyond the limit, requests or nodes are rejected by design, and below it nothing changes",
    ),
    (
        "Cache::* ConcurrencyLimit::* RateLimit::* Timeout::* Plugin::before \
         Plugin::around NodeBuilder::intercept",
        "such a plugin answers or rejects calls by design, so the contract is that of the plugin",
    ),
    (
        "Plugin::drained Service::paused Service::start_limit \
         ServiceHandle::deactivate ServiceHandle::drain ServiceHandle::stop \
         ServiceHandle::reset_config",
        "no condition performs these steps of a service's life cycle yet",
    ),
    (
        "Publish::acknowledged_by Acquire::timeout",
        "no operation varies the wait for a worker or a lock yet",
    ),
    (
        "Subscribe::keys Subscribe::matching Subscribe::from_others event::own_keys \
         BridgeBuilder::export_to BridgeBuilder::export_events_to",
        "filters: the rules for events assume one key, and each path exports to one cluster",
    ),
    (
        "AddJob::* AddJobs::* AddRecurring::* JobsBuilder::* StoredCall::*",
        "they schedule jobs in the store, which has its own simulation",
    ),
    ("RawCall::*", "they repeat the options of `Call` for the gateway and the CLI"),
    ("Serve::*", "the gateway's path has no HTTP server, because sockets need real time"),
    (
        "NodeBuilder::io NodeBuilder::unix_links NodeBuilder::tcp_fallback NodeBuilder::relay_tcp",
        "they need real threads or sockets, which the end-to-end tests have",
    ),
    (
        "NodeBuilder::partial_mesh",
        "the rule for convergence expects a full mesh; only the outer nodes of bridges have it",
    ),
    (
        "NodeBuilder::join_timeout Limits::idle_metrics_interval",
        "they time a node that makes no requests",
    ),
];

/// The options that change none of that, with what they do instead.
pub(super) const UNRELATED: &[(&str, &str)] = &[
    (
        "NodeBuilder::realm NodeBuilder::identity* NodeBuilder::listen NodeBuilder::advertise \
         NodeBuilder::seed* NodeBuilder::local_discovery NodeBuilder::runtime_dir \
         NodeBuilder::memory NodeBuilder::lan Voter::among",
        "identity and discovery",
    ),
    (
        "NodeBuilder::cookie NodeBuilder::accept_cookie NodeBuilder::allow_cookie \
         NodeBuilder::certs* NodeBuilder::require_policy Authorize::* Scope::*",
        "authentication and authorization",
    ),
    (
        "NodeBuilder::serve* NodeBuilder::roles NodeBuilder::generic_on_mismatch Service::name \
         api::name api::version service::transparent service::client \
         service::types service::crate event::name event::version \
         event::crate",
        "the names, types and implementations of contracts",
    ),
    (
        "NodeBuilder::config_* Service::config* Service::schema Service::start_with Plugin::config \
         Schema::keep",
        "sources of configuration",
    ),
    (
        "NodeBuilder::random_seed NodeBuilder::encode_local_calls NodeBuilder::constant_samples",
        "aids for tests",
    ),
    (
        "OpaqueEvents::with_cluster Service::metadata Plugin::name Plugin::status_changed \
         ServiceHandle::readiness Call::reply",
        "reports and descriptions",
    ),
    ("CacheBuilder::*", "how many loads a coherent cache saves"),
    ("Children::*", "the background tasks of a plugin, which serve no request"),
    ("Gateway::* Tool::*", "the routes and formats of the HTTP API"),
    ("CallError::* Status::*", "values and queries"),
];
