//! Finds which parts of a folder import each other, from the tokens of their product code.

use std::collections::{BTreeMap, BTreeSet};

use proc_macro2::{Delimiter, TokenStream, TokenTree};

use crate::page::{files, read};

type Path = Vec<String>;

/// The imports between the files and subfolders of one folder.
pub(crate) struct Imports {
    /// For each part, the parts that it imports, each with one file that does so.
    pub(crate) edges: BTreeMap<String, BTreeMap<String, String>>,
    /// The parts that are folders.
    pub(crate) folders: BTreeSet<String>,
}

impl Imports {
    /// Reads a folder in the `src` of a crate, or `src` itself.
    pub(crate) fn read(folder: &str) -> Self {
        Self::read_parts(folder, |names| names[0].clone())
    }

    /// Like [`Self::read`], but the `logic/` of each subfolder is a part of its own.
    pub(crate) fn read_with_logic_apart(folder: &str) -> Self {
        Self::read_parts(folder, |names| match names {
            [part, logic, ..] if logic == "logic" => format!("{part}/logic"),
            _ => names[0].clone(),
        })
    }

    /// `part_of` names the part that contains a path, which starts below the folder.
    fn read_parts(folder: &str, part_of: fn(&[String]) -> String) -> Self {
        let root = &folder[..folder.find("/src").unwrap() + "/src".len()];
        let parent = module_of(&folder[root.len()..]);
        let depth = parent.len();
        let sources = files(root, ".rs").into_iter().filter_map(|file| {
            let module = module_of(&file[root.len()..]);
            let is_test = module.iter().any(|name| name == "tests" || name == "sim");
            (module.starts_with(&parent) && !is_test).then_some((file, module))
        });
        let (parent_files, sources): (Vec<_>, Vec<_>) =
            sources.partition(|(_, module)| module.len() == depth);

        let mut imports = Self { edges: BTreeMap::new(), folders: BTreeSet::new() };
        for (_, module) in &sources {
            let part = part_of(&module[depth..]);
            imports.folders.extend((module.len() > depth + 1).then(|| part.clone()));
            imports.edges.entry(part).or_default();
        }

        // A name that the parent re-exports stands for the part that defines it.
        let mut owners: BTreeMap<_, _> =
            imports.edges.keys().map(|part| (part.clone(), part.clone())).collect();
        for path in parent_files.iter().flat_map(|(file, _)| paths(&read(file))) {
            let path = resolve(&path, &parent).unwrap_or_else(|| [&parent[..], &path].concat());
            if let Some(names @ [_, .., name]) = path.strip_prefix(&parent[..])
                && imports.edges.contains_key(&part_of(names))
            {
                owners.entry(name.clone()).or_insert_with(|| part_of(names));
            }
        }

        for (file, module) in &sources {
            let own = &part_of(&module[depth..]);
            for path in paths(&read(file)).iter().filter_map(|path| resolve(path, module)) {
                if let Some(names @ [_, ..]) = path.strip_prefix(&parent[..])
                    && let Some(part) = owners.get(&part_of(names))
                    && part != own
                {
                    imports.edges.get_mut(own).unwrap().insert(part.clone(), file.clone());
                }
            }
        }
        imports
    }

    /// The imports that are part of a cycle, as importer, imported part and file.
    pub(crate) fn in_cycles(&self) -> Vec<[&str; 3]> {
        self.all().filter(|[from, to, _]| self.reaches(to, from)).collect()
    }

    /// All imports, as importer, imported part and file.
    pub(crate) fn all(&self) -> impl Iterator<Item = [&str; 3]> {
        self.edges.iter().flat_map(|(from, imported)| {
            imported.iter().map(move |(to, file)| [from, to, file].map(String::as_str))
        })
    }

    fn reaches(&self, start: &str, goal: &str) -> bool {
        let mut seen = BTreeSet::new();
        let mut pending = vec![start];
        while let Some(part) = pending.pop() {
            if seen.insert(part) {
                pending.extend(self.edges[part].keys().map(String::as_str));
            }
        }
        seen.contains(goal)
    }
}

/// The module of a file or a folder, given its path below `src`.
fn module_of(path: &str) -> Path {
    let names = path.trim_suffix(".rs").split('/');
    names.filter(|name| !["", "lib", "main", "mod"].contains(name)).map(str::to_owned).collect()
}

/// The path from the crate's root, if this path starts at the root or at a module.
fn resolve(path: &[String], module: &[String]) -> Option<Path> {
    let supers = path.iter().take_while(|name| *name == "super").count();
    match path[0].as_str() {
        "crate" => Some(path[1..].to_vec()),
        "self" => Some([module, &path[1..]].concat()),
        "super" => Some([&module[..module.len().saturating_sub(supers)], &path[supers..]].concat()),
        _ => None,
    }
}

/// The paths in a file, with groups expanded. Comments, strings and test code have none.
fn paths(source: &str) -> Vec<Path> {
    let mut found = Vec::new();
    collect_paths(source.parse().unwrap(), &[], &mut found);
    found
}

fn collect_paths(tokens: TokenStream, prefix: &[String], found: &mut Vec<Path>) {
    let mut path = prefix.to_vec();
    let mut colons = 0;
    let finish = |path: &mut Path, found: &mut Vec<Path>| {
        let path = std::mem::replace(path, prefix.to_vec());
        found.extend((path.len() > prefix.len().max(1)).then_some(path));
    };

    let mut tokens = tokens.into_iter();
    while let Some(token) = tokens.next() {
        let continues_path = colons == 2;
        colons = if is_punct(&token, ':') { colons + 1 } else { 0 };
        match token {
            TokenTree::Group(group) if continues_path && group.delimiter() == Delimiter::Brace => {
                collect_paths(group.stream(), &path, found);
                path = prefix.to_vec();
            }
            TokenTree::Ident(name) if continues_path => path.push(name.to_string()),
            TokenTree::Ident(name) => {
                finish(&mut path, found);
                path.push(name.to_string());
            }
            TokenTree::Group(group) => {
                finish(&mut path, found);
                let text = group.stream().to_string();
                if text == "cfg (test)" {
                    tokens.find(ends_item);
                } else if !text.starts_with("in ") {
                    collect_paths(group.stream(), &[], found);
                }
            }
            _ if colons == 0 => finish(&mut path, found),
            _ => {}
        }
    }
    finish(&mut path, found);
}

fn ends_item(token: &TokenTree) -> bool {
    match token {
        TokenTree::Group(group) => group.delimiter() == Delimiter::Brace,
        _ => is_punct(token, ';') || is_punct(token, ','),
    }
}

fn is_punct(token: &TokenTree, mark: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == mark)
}

#[test]
fn paths_are_found_in_all_their_forms() {
    let source = r#"
        use crate::{Node, call::{Call, plan::Plan}};
        use super::super::serve::Service;
        /// See [`crate::Doc`].
        pub(in crate::scope) fn f() { warn!(target: "crate::log", "{}", crate::node::name()); }
        #[cfg(test)]
        mod tests { use crate::testing::TestRealm; }
        use self::child::Item;
    "#;
    let module = module_of("/a/b/mod.rs");

    let found = paths(source);
    let found = found.iter().map(|path| resolve(path, &module).unwrap().join("::"));

    let expected =
        "Node call::Call call::plan::Plan serve::Service node::name a::b::child::Item".split(' ');
    assert_eq!(Vec::from_iter(found), Vec::from_iter(expected));
}

#[test]
fn only_the_imports_of_a_cycle_are_reported() {
    let edge = |from: &str, to: &str| (from.to_owned(), [(to.to_owned(), String::new())].into());
    let edges = [edge("a", "b"), edge("b", "c"), edge("c", "b")].into();
    let imports = Imports { edges, folders: BTreeSet::new() };

    assert_eq!(imports.in_cycles(), [["b", "c", ""], ["c", "b", ""]]);
}
