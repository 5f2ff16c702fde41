//! Finds the public futures and settings in the sources, so that a new one needs a row in a table.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::{cancellation, extremes};

const CRATES: [&str; 6] = [
    "macula/src",
    "nebula/src",
    "extensions/federation/src",
    "extensions/gateway/src",
    "extensions/jobs/src",
    "extensions/voter/src",
];
const SETTING_TYPES: [&str; 7] =
    ["Duration", "SystemTime", "usize", "u32", "u64", "f64", "impl Into<f64>"];
/// The suffixes of the structs whose public fields are settings.
const SETTING_STRUCTS: [&str; 4] = ["Limits", "Quota", "Config", "Filter"];

/// Items that only generated code uses. The macros check the values.
const GENERATED: &str = "deferred timeout_ms max_concurrent queue max_extensions \
    MethodInfo::idle_ms MethodInfo::version EventInfo::new";
/// Items whose numbers are ids, indices, versions, seeds, measurements or constants of nebula.
const NOT_SETTINGS: &str = "ConcurrencyLimits::method ConcurrencyLimits::service \
    EventCursor::advance EventCursor::get EventCursor::is_past Gate::adaptive_limit Gate::backlog \
    Gate::flow EventSet::insert EventSet::remove EventSet::first OpaqueEvents::begin_import \
    OpaqueEvents::skip_to OpaqueEvents::report_group_loss EventSet::contains \
    NodeRecord::resyncs NodeRecord::standing \
    Permit::observe Method::new \
    View::providers View::provider_list \
    Request::new NodeBuilder::random_seed MemoryNetwork::new Cluster::new run \
    Leaf::is_open Leaf::types_key NodeClock::new hub_request run_blocking_method \
    Mesh::leaf_changes machine_with_majority with_size_limit Mesh::send_queued RequestTemplate::new \
    CompletionQueue::new CompletionQueue::notify CompletionQueue::poll_next";

/// A public function, future type or field.
#[derive(Debug)]
struct Item {
    name: String,
    docs: String,
    is_future: bool,
    is_setting: bool,
}

fn sources(path: &Path) -> Vec<PathBuf> {
    let name = path.file_stem().unwrap().to_str().unwrap();
    if ["tests", "sim", "fuzz"].contains(&name) {
        Vec::new()
    } else if path.is_dir() {
        fs::read_dir(path).unwrap().flat_map(|entry| sources(&entry.unwrap().path())).collect()
    } else {
        Vec::from_iter((path.extension().unwrap_or_default() == "rs").then(|| path.to_owned()))
    }
}

fn identifier(text: &str) -> &str {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap()
}

fn without_generics(text: &str) -> String {
    let mut depth = 0;
    let is_outside = |c: &char| {
        let was_outside = depth == 0;
        depth += i32::from(*c == '<') - i32::from(*c == '>');
        was_outside && depth == 0
    };
    text.replace("->", "").chars().filter(is_outside).collect()
}

fn has_setting_type(text: &str) -> bool {
    let is_setting = |declared: &str| {
        let declared = declared.trim_start_matches("Option<");
        SETTING_TYPES.iter().any(|name| declared.starts_with(name))
    };
    text.split(": ").skip(1).any(is_setting)
}

/// The public items of a file formatted by rustfmt.
fn items(source: &str) -> Vec<Item> {
    let lines = Vec::from_iter(source.lines().take_while(|line| !line.ends_with("mod tests {")));
    let declaration = |at: usize| {
        let text =
            lines[at..].iter().take(16).map(|line| line.trim()).collect::<Vec<_>>().join(" ");
        text.split('{').next().unwrap().split(" where ").next().unwrap().to_owned()
    };
    // The doc comment and the attributes.
    let docs = |at: usize| {
        let is_attached = |line: &&&str| !line.is_empty() && !line.ends_with(['{', '}']);
        let is_doc = |line: &&&str| line.trim().starts_with("///");
        let above = lines[..at].iter().rev().take_while(|line| is_doc(line) || is_attached(line));
        let mut above = Vec::from_iter(above.map(|line| line.trim().trim_start_matches("/// ")));
        above.reverse();
        above.join(" ").to_lowercase()
    };
    let (mut found, mut owner) = (Vec::new(), String::new());
    for (at, line) in lines.iter().enumerate() {
        let mut add = |name, at, is_future, is_setting| {
            found.push(Item { name, docs: docs(at), is_future, is_setting });
        };
        if *line == "}" {
            owner.clear();
        } else if let Some(name) = line.strip_prefix("pub struct ").filter(|_| line.ends_with('{'))
        {
            owner = identifier(name).to_owned();
        } else if line.starts_with("impl") && !line.ends_with('}') {
            let head = without_generics(&declaration(at));
            owner = head.split_whitespace().last().unwrap().rsplit("::").next().unwrap().to_owned();
            let is_type =
                |line: &&str| line.strip_prefix("pub struct ").map(identifier) == Some(&owner);
            if (head.contains("Future for") || head.contains(" Stream for"))
                && let Some(at) = lines.iter().position(is_type)
            {
                add(owner.clone(), at, true, false);
            }
        } else if let Some(rest) = line.trim().strip_prefix("pub ") {
            let path = |name| format!("{owner}::{name}").trim_start_matches(':').to_owned();
            if let Some((prefix, name)) = rest.split_once("fn ") {
                let declaration = declaration(at);
                let (inputs, output) =
                    declaration.rsplit_once(") -> ").unwrap_or((&declaration, ""));
                let is_future = prefix.contains("async")
                    || ["impl Future", "impl Stream", "BoxStream"]
                        .iter()
                        .any(|it| output.starts_with(it))
                    || identifier(output).ends_with("Future");
                add(path(identifier(name)), at, is_future, has_setting_type(inputs));
            } else if SETTING_STRUCTS.iter().any(|suffix| owner.ends_with(suffix)) {
                add(path(identifier(rest)), at, false, has_setting_type(rest));
            }
        }
    }
    found
}

fn public_items() -> Vec<Item> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let files = CRATES.iter().flat_map(|path| sources(&root.join(path)));
    let mut all = Vec::from_iter(files.flat_map(|file| items(&fs::read_to_string(file).unwrap())));
    all.retain(|item| !GENERATED.split_whitespace().any(|name| name == item.name));
    all
}

fn assert_same(found: BTreeSet<&str>, covered: BTreeSet<&str>, table: &str) {
    let missing = Vec::from_iter(found.difference(&covered));
    assert!(missing.is_empty(), "add rows to the module `{table}` for {missing:?}");
    let unknown = Vec::from_iter(covered.difference(&found));
    assert!(unknown.is_empty(), "the module `{table}` names unknown items: {unknown:?}");
}

#[test]
fn every_public_future_has_a_row_and_documents_its_cancel_safety() {
    let futures = Vec::from_iter(public_items().into_iter().filter(|item| item.is_future));
    let silent = futures.iter().filter(|item| !item.docs.contains("cancel safe"));
    let silent = Vec::from_iter(silent.map(|item| &item.name));
    assert!(silent.is_empty(), "add a section `# Cancel safety` to {silent:?}");
    let found = futures.iter().map(|item| &*item.name).collect();
    assert_same(found, cancellation::covered().into_iter().collect(), "cancellation");
}

#[test]
fn every_public_duration_and_size_has_a_row() {
    let items = public_items();
    let found = items.iter().filter(|item| item.is_setting).map(|item| &*item.name).collect();
    let covered = extremes::covered().into_iter().chain(NOT_SETTINGS.split_whitespace());
    assert_same(found, covered.collect(), "extremes");
}
