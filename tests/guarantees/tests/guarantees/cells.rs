//! The table: every operation, on every path, under every condition.

use std::collections::HashSet;
use std::fmt;
use std::sync::LazyLock;

use crate::conditions::scripted::SCRIPTED_CONDITIONS;
use crate::conditions::{CONDITIONS, Condition};
use crate::operations::{OPERATIONS, Operation, SCRIPTED_OPERATIONS};
use crate::paths::{PATHS, Path, SCRIPTED_PATHS};

/// The cells that do not apply, as [patterns](Cell::matches), each with its reason.
const INAPPLICABLE: &[(&str, &str)] = &[
    ("!unary,idempotent,stream,keyed,feed/gateway/*", "the gateway has no such route"),
    ("lock/!remote,undeclared/*", "the providers take the locks, whatever the path"),
    (
        "shared/!remote,undeclared,coordinated/*",
        "the providers have the replicas, whatever the path",
    ),
    ("pick,lookup/bridged*,*_leaf/*", "the caller sees an intermediary instead of the providers"),
    ("pick/cold/visitors", "a new caller waits for the record of each member before it picks"),
    ("job,event,feed,*group/cold,leaf/*", "hidden nodes cannot run jobs, publish or subscribe"),
    ("all,rolling*,first,search,quorum/preferred,canary/*", "a multicast ignores routing rules"),
    ("invalidation/preferred,canary/*", "a multicast ignores routing rules"),
    ("invalidation/bridged*,*_leaf/*", "a call through a bridge or a hub ignores the lease"),
    ("keyed,pipelined,event,feed,*group/preferred,canary/*", "they ignore routing rules"),
    ("among*,record_dht/canary/*", "a replica set names the canary"),
    (
        "all,rolling*,first,search,quorum/bridged*/*",
        "a multicast cannot address the nodes of another cluster",
    ),
    ("among*,record_dht/bridged*/*", "a replica set names nodes of the local cluster"),
    ("*_dht/*leaf/*", "leaves cannot use the DHT"),
    ("job/*_leaf/*", "leaves neither run jobs nor serve their methods"),
    ("keyed,pipelined,*_casts,*group/to_leaf/*", "leaves host no actors and no workers"),
    ("quorum/*_leaf/*", "a majority through hubs needs `among`"),
    ("acked_group/bridged*/*", "the bridge acknowledges the event, not the worker"),
    ("private/!local,nested/*", "only the local node can call the service"),
    ("private/*/zone_*,*crash,crash_loop,shutdown,restart,*partition", "no other node is involved"),
    ("private/*/redeploy,rollout,drain,pause,scale_*,replacement", "no other node is involved"),
    ("private/*/dead_flow,address_change,packet_loss", "the call uses no connection"),
    ("private/*/second_topology,caller_away", "the call uses no connection"),
    ("*/!relayed,bridged*,*_leaf/hop_*", "the path has no intermediary"),
    ("*/!from_leaf/hop_replacement", "only hubs keep history, for a leaf that subscribes"),
    ("!feed/*/hop_replacement", "only a subscription catches up"),
    ("*/undeclared,to_leaf/second_topology", "the nodes have no topology"),
    ("*/to_leaf/drain", "only members can be drained"),
    ("event,feed,*group/*/pause,rollout", "they have no service of their own"),
    ("keyed,pipelined/*/rollout", "a method of actors must be deployed before it is called"),
    ("lock,shared/*/rollout,hung_method,stalled_reader", "the service has only one method"),
    ("nested_group/*/*hangs", "a worker gets events until all its 64 slots are taken, by design"),
    ("pipelined/*/*hangs,*slow", "the calls of a hot key wait behind a bad call by design"),
    (
        "!unary,idempotent,cast,hedged,pick,declined,stream,*upload,job/*/searches",
        "only load balancing could be misled by the errors",
    ),
    ("*/cold,bridged/searches", "the searches would not reach the node that balances the load"),
    ("*/relayed/dead_flow", "the in-memory network cannot tell relayed connections apart"),
    ("feed/nested/*", "handlers publish the feed on every path"),
    ("feed/*/*errors,*panics,*hangs,*slow,hot_row", "they affect the work before an event exists"),
    ("feed/*/caller_stalls,caller_cancels,caller_shutdown", "the caller only subscribes"),
    (
        "job,event,group,nested_group/!nested/caller_stalls",
        "the request returns as soon as it is queued",
    ),
    ("event/*/*errors,*panics,hot_row", "a subscription has no handler"),
    ("*group/*/burst,hot_row", "a queue group is one first-in, first-out queue by design"),
    (
        "cast/local,canary,bridged,*_leaf/hot_row",
        "the neighbour fills the windows of these paths, which are first in, first out by design",
    ),
    (
        "private,keyed,pipelined,event,feed,*group/*/hung_method",
        "there is no other method to share slots with",
    ),
    (
        "private,keyed,pipelined,*group/*/stalled_reader",
        "there is no stream or subscription to read",
    ),
    ("*/local/crash,crash_loop,shutdown,restart", "the caller would exit with the provider"),
    ("*/local/provider_crash,zone_crash", "the caller would exit with the provider"),
    ("annotated/to_leaf/*", "leaves serve only the contracts for leaves"),
    ("*/local/redeploy,replacement,caller_away", "the caller would exit with the provider"),
    (
        "*/cold/caller_freezes,caller_shutdown,caller_away,stalled_reader",
        "each caller exits after a second",
    ),
    (
        "!cast,event,group,nested_group/!nested/caller_shutdown",
        "a shutdown awaits only handlers and queued work",
    ),
    ("!cast/*/many_senders", "the neighbours compete for credits, which only casts need"),
    ("*/!local,remote/many_senders", "the neighbours cast directly to a provider"),
    ("job/*/caller_shutdown", "no runner would be left"),
];

#[derive(Clone, Copy)]
pub(crate) struct Cell {
    pub(crate) operation: &'static Operation,
    pub(crate) path: &'static Path,
    pub(crate) condition: &'static Condition,
}

impl Cell {
    /// Includes the cells that do not apply, but not those of scripts.
    fn matching(pattern: &str) -> impl Iterator<Item = Self> {
        Self::matching_among(pattern, OPERATIONS.iter(), PATHS.iter(), CONDITIONS.iter())
    }

    pub(crate) fn matching_among(
        pattern: &str,
        all_operations: impl Iterator<Item = &'static Operation> + Clone,
        all_paths: impl Iterator<Item = &'static Path> + Clone,
        all_conditions: impl Iterator<Item = &'static Condition>,
    ) -> impl Iterator<Item = Self> {
        let parts = Vec::from_iter(pattern.split('/'));
        let [operations, paths, conditions] = parts[..] else { unreachable!("it was validated") };
        let paths = all_paths.filter(move |it| part_matches(paths, it.name));
        let operations = all_operations.filter(move |it| part_matches(operations, it.name));
        let conditions = all_conditions.filter(move |it| part_matches(conditions, it.name));
        conditions.flat_map(move |condition| {
            let operations = operations.clone();
            paths.clone().flat_map(move |path| {
                operations.clone().map(move |operation| Self { operation, path, condition })
            })
        })
    }

    pub(crate) fn applicable() -> &'static [Self] {
        static CELLS: LazyLock<Vec<Cell>> = LazyLock::new(|| select("*/*/*"));
        &CELLS
    }

    /// Cells that agree in this can run concurrently on the same nodes.
    pub(crate) fn cluster(self) -> (&'static str, &'static str) {
        (self.condition.name, self.path.name)
    }

    pub(crate) fn applies(self) -> bool {
        static EXCLUDED: LazyLock<HashSet<[&str; 3]>> = LazyLock::new(|| {
            let matching = |it| Cell::matching_among(it, operations(), paths(), conditions());
            INAPPLICABLE.iter().flat_map(|(it, _)| matching(it)).map(Cell::names).collect()
        });
        !EXCLUDED.contains(&self.names())
    }

    /// A pattern is `operations/paths/conditions`. Each part lists names, which may contain one
    /// `*`, and a leading `!` negates the list: `unary,cast/!local/zone_*`.
    pub(crate) fn matches(self, pattern: &str) -> bool {
        pattern.split('/').zip(self.names()).all(|(part, name)| part_matches(part, name))
    }

    pub(crate) fn names(self) -> [&'static str; 3] {
        [self.operation.name, self.path.name, self.condition.name]
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.names().join("/"))
    }
}

pub(crate) fn operations() -> impl Iterator<Item = &'static Operation> + Clone {
    OPERATIONS.iter().chain(SCRIPTED_OPERATIONS)
}

pub(crate) fn paths() -> impl Iterator<Item = &'static Path> + Clone {
    PATHS.iter().chain(SCRIPTED_PATHS)
}

pub(crate) fn conditions() -> impl Iterator<Item = &'static Condition> {
    CONDITIONS.iter().chain(SCRIPTED_CONDITIONS)
}

/// Splits `operations/paths/conditions/a+b` into its first three parts, and the options.
pub(crate) fn split_options(text: &str) -> (&str, Vec<&str>) {
    match text.match_indices('/').nth(2) {
        Some((end, _)) => (&text[..end], text[end + 1..].split('+').collect()),
        None => (text, Vec::new()),
    }
}

/// Splits `operations/paths/a+b` into one pattern for `a` and one for `b`.
pub(crate) fn conjuncts(pattern: &str) -> impl Iterator<Item = String> {
    let (route, conditions) = pattern.rsplit_once('/').unwrap_or_default();
    conditions.split('+').map(move |it| format!("{route}/{it}"))
}

/// Panics if the pattern is malformed, or has a name that does not exist.
pub(crate) fn validate(pattern: &str) {
    let parts = Vec::from_iter(pattern.split('/'));
    assert!(parts.len() == 3, "invalid pattern `{pattern}`: write operations/paths/conditions");
    let names = [
        Vec::from_iter(operations().map(|it| it.name)),
        Vec::from_iter(paths().map(|it| it.name)),
        Vec::from_iter(conditions().map(|it| it.name)),
    ];
    for (dimension, part) in parts.into_iter().enumerate() {
        for glob in globs(part) {
            let exists = names[dimension].iter().any(|name| glob_matches(glob, name));
            assert!(exists, "invalid pattern `{pattern}`: nothing is named `{glob}`");
        }
    }
}

/// The applicable cells that match. Panics with the reason if there is none.
pub(crate) fn select(pattern: &str) -> Vec<Cell> {
    validate(pattern);
    let cells = Vec::from_iter(Cell::matching(pattern).filter(|cell| cell.applies()));
    if cells.is_empty() {
        let cell = Cell::matching(pattern).next().expect("no cell matches; is it a script?");
        let (_, reason) = INAPPLICABLE.iter().find(|(cells, _)| cell.matches(cells)).unwrap();
        panic!("`{pattern}` does not apply: {reason}");
    }
    cells
}

pub(crate) fn part_matches(part: &str, name: &str) -> bool {
    globs(part).any(|glob| glob_matches(glob, name)) != part.starts_with('!')
}

fn globs(part: &str) -> impl Iterator<Item = &str> {
    part.trim_start_matches('!').split(',')
}

pub(crate) fn glob_matches(glob: &str, name: &str) -> bool {
    match glob.split_once('*') {
        Some((prefix, suffix)) => name.starts_with(prefix) && name.ends_with(suffix),
        None => glob == name,
    }
}

#[test]
fn inapplicable_cells_exist() {
    INAPPLICABLE.iter().for_each(|(pattern, _)| validate(pattern));
}

#[test]
fn pattern_has_lists_wildcards_and_negation() {
    let cells = select("group/!local,re*,nested,*leaf,undeclared/crash,restart");
    let names = Vec::from_iter(cells.iter().map(Cell::to_string));
    assert_eq!(names, ["group/bridged/crash", "group/bridged/restart"]);
}
