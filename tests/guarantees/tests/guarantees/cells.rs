//! The table: every operation, on every path, under every condition.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::LazyLock;

use crate::conditions::{CONDITIONS, Condition};
use crate::operations::{OPERATIONS, Operation};
use crate::paths::{PATHS, Path};

/// The cells that do not apply, as [patterns](Cell::matches), each with its reason.
const INAPPLICABLE: &[(&str, &str)] = &[
    ("!unary,idempotent,stream,keyed,feed/gateway/*", "the gateway has no such route"),
    ("job,event,feed,*group/cold,leaf/*", "hidden nodes cannot run jobs, publish or subscribe"),
    ("all,first,quorum,keyed,event,feed,*group/preferred/*", "they ignore routing rules"),
    ("all,first,quorum/bridged/*", "a multicast cannot address the nodes of another cluster"),
    ("among*/bridged/*", "a replica set names nodes of the local cluster"),
    ("among_dht/*leaf/*", "leaves cannot use the DHT"),
    ("job/*_leaf/*", "leaves neither run jobs nor serve their methods"),
    ("keyed,*group/to_leaf/*", "leaves host no actors and no workers"),
    ("quorum/*_leaf/*", "a majority through hubs needs `among`"),
    ("acked_group/bridged/*", "the bridge acknowledges the event, not the worker"),
    ("private/!local,nested/*", "only the local node can call the service"),
    ("private/*/zone_*,*crash,shutdown,restart,partition", "no other provider is involved"),
    ("private/*/dead_flow,address_change", "the call uses no connection"),
    ("*/relayed/dead_flow", "the in-memory network cannot tell relayed connections apart"),
    ("feed/nested/*", "handlers publish the feed on every path"),
    ("feed/*/*errors,*panics,*hangs,*slow,hot_row", "they affect the work before an event exists"),
    ("feed/*/caller_stalls,caller_cancels,caller_shutdown", "the caller only subscribes"),
    ("job,event,group/!nested/caller_stalls", "the request returns as soon as it is queued"),
    ("event/*/*errors,*panics,hot_row", "a subscription has no handler"),
    ("*group/*/burst,hot_row", "a queue group is one first-in, first-out queue by design"),
    (
        "private,keyed,event,feed,*group/*/hung_method",
        "there is no other method to share slots with",
    ),
    ("private,keyed,*group/*/stalled_reader", "there is no stream or subscription to read"),
    ("*/local/crash,shutdown,restart", "the caller would exit with the provider"),
    ("*/cold/caller_freezes,caller_shutdown,stalled_reader", "each caller exits after a second"),
    (
        "!cast,event,group/!nested/caller_shutdown",
        "a shutdown awaits only handlers and queued work",
    ),
    ("job/*/caller_shutdown", "no runner would be left"),
];

#[derive(Clone, Copy)]
pub(crate) struct Cell {
    pub(crate) operation: &'static Operation,
    pub(crate) path: &'static Path,
    pub(crate) condition: &'static Condition,
}

impl Cell {
    fn all() -> impl Iterator<Item = Self> {
        CONDITIONS.iter().flat_map(|condition| {
            PATHS.iter().flat_map(move |path| {
                OPERATIONS.iter().map(move |operation| Self { operation, path, condition })
            })
        })
    }

    pub(crate) fn applicable() -> &'static [Self] {
        static CELLS: LazyLock<Vec<Cell>> =
            LazyLock::new(|| Cell::all().filter(|cell| cell.applies()).collect());
        &CELLS
    }

    /// A greedy selection in which each applicable pair of two dimensions occurs.
    pub(crate) fn pairwise() -> Vec<Self> {
        let mut covered = BTreeSet::new();
        let mut selection = Vec::new();
        // The last cells only pair operations with conditions. They use the plain remote path.
        let mut cells = Self::applicable().to_vec();
        for gain in [3, 2, 1] {
            cells.sort_by_key(|cell| gain == 1 && cell.path.name != "remote");
            for cell in &cells {
                if cell.pairs().iter().filter(|pair| !covered.contains(*pair)).count() == gain {
                    covered.extend(cell.pairs());
                    selection.push(*cell);
                }
            }
        }
        selection
    }

    pub(crate) fn applies(self) -> bool {
        !INAPPLICABLE.iter().any(|(pattern, _)| self.matches(pattern))
    }

    /// A pattern is `operations/paths/conditions`. Each part lists names, which may contain one
    /// `*`, and a leading `!` negates the list: `unary,cast/!local/zone_*`.
    pub(crate) fn matches(self, pattern: &str) -> bool {
        pattern.split('/').zip(self.names()).all(|(part, name)| {
            globs(part).any(|glob| glob_matches(glob, name)) != part.starts_with('!')
        })
    }

    fn names(self) -> [&'static str; 3] {
        [self.operation.name, self.path.name, self.condition.name]
    }

    fn pairs(self) -> [[&'static str; 3]; 3] {
        let [operation, path, condition] = self.names();
        [[operation, path, "*"], [operation, "*", condition], ["*", path, condition]]
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.names().join("/"))
    }
}

/// Panics if the pattern is malformed, or has a name that does not exist.
pub(crate) fn validate(pattern: &str) {
    let parts = Vec::from_iter(pattern.split('/'));
    assert!(parts.len() == 3, "invalid pattern `{pattern}`: write operations/paths/conditions");
    for (dimension, part) in parts.into_iter().enumerate() {
        for glob in globs(part) {
            let exists = Cell::all().any(|cell| glob_matches(glob, cell.names()[dimension]));
            assert!(exists, "invalid pattern `{pattern}`: nothing is named `{glob}`");
        }
    }
}

/// The applicable cells that match. Panics with the reason if there is none.
pub(crate) fn select(pattern: &str) -> Vec<Cell> {
    validate(pattern);
    let cells = Vec::from_iter(Cell::applicable().iter().copied().filter(|it| it.matches(pattern)));
    if cells.is_empty() {
        let cell = Cell::all().find(|it| it.matches(pattern)).expect("the pattern excludes all");
        let (_, reason) = INAPPLICABLE.iter().find(|(cells, _)| cell.matches(cells)).unwrap();
        panic!("`{pattern}` does not apply: {reason}");
    }
    cells
}

fn globs(part: &str) -> impl Iterator<Item = &str> {
    part.trim_start_matches('!').split(',')
}

fn glob_matches(glob: &str, name: &str) -> bool {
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
    let cells = select("*group/!local,re*,nested,*leaf/crash,restart");
    let names = Vec::from_iter(cells.iter().map(Cell::to_string));
    assert_eq!(names, ["group/bridged/crash", "group/bridged/restart"]);
}

#[test]
fn pairwise_selection_covers_every_applicable_pair() {
    let pairs = |cells: &[Cell]| BTreeSet::from_iter(cells.iter().flat_map(|cell| cell.pairs()));
    let selection = Cell::pairwise();
    println!("{} of {} cells", selection.len(), Cell::applicable().len());
    assert_eq!(pairs(&selection), pairs(Cell::applicable()));
}
