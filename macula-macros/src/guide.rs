//! Converts the pages of the manual into modules, for nebula's rustdoc.
//!
//! The `guide!` macro reads the Markdown files in `docs` at compile time, and makes each page the
//! documentation of an empty module. Rustdoc does not follow links to files, so they are rewritten:
//!
//! | target in the manual | target in rustdoc |
//! |---|---|
//! | a page: `shared-state.md#keys` | `crate::guide::shared_state#keys` |
//! | a source file, with an item as the title: `context.rs#L7 "Context"` | `crate::Context` |
//! | any other file | none: the path follows as plain text |

use std::path::{Path, PathBuf};
use std::{fs, io};

use proc_macro2::TokenStream;
use quote::{format_ident, quote};

const INDEX: &str = "docs/README.md";
/// The folders with user-facing pages. The modules are flat, so file names must be unique.
const FOLDERS: [&str; 7] = [
    "docs",
    "docs/tutorial",
    "docs/guide",
    "docs/features",
    "docs/operations",
    "docs/reference",
    "docs/migrating",
];

/// The module `guide`, with a module for each page.
pub(crate) fn expand() -> TokenStream {
    let package = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default());
    // A packaged crate contains a copy of the manual, because Cargo follows the `docs` symlink.
    let root = if package.join(INDEX).is_file() { package } else { package.join("..") };
    modules(&root).unwrap_or_else(|error| {
        let message = format!("cannot read the manual in `docs`: {error}");
        quote!(compile_error!(#message);)
    })
}

/// Generates the module `guide` from the manual under `root`.
fn modules(root: &Path) -> io::Result<TokenStream> {
    let page_docs = |page: &str| -> io::Result<TokenStream> {
        let file = root.join(page);
        let text = for_rustdoc(page, &fs::read_to_string(&file)?);
        let file = file.to_string_lossy();
        // The constant makes Cargo rebuild the documentation when the page changes.
        Ok(quote!(#![doc = #text] const _: &str = include_str!(#file);))
    };

    let mut pages = Vec::new();
    for folder in FOLDERS {
        for entry in fs::read_dir(root.join(folder))? {
            pages.push(format!("{folder}/{}", entry?.file_name().display()));
        }
    }

    let mut guide = page_docs(INDEX)?;
    for page in pages {
        if let Some(name) = module_name(&page) {
            let name = format_ident!("{name}");
            let content = page_docs(&page)?;
            guide.extend(quote!(pub mod #name { #content }));
        }
    }
    Ok(quote!(pub mod guide { #guide }))
}

/// The name of the module for a file of the repository, if it has one.
fn module_name(file: &str) -> Option<String> {
    let (folder, name) = file.strip_suffix(".md")?.rsplit_once('/')?;
    let is_page = FOLDERS.contains(&folder) && !matches!(name, "README" | "SUMMARY");
    is_page.then(|| name.replace('-', "_"))
}

/// The intra-doc link for a link to a source file that ends in `#L12 "Item"`, if nebula exports
/// that item.
fn api_link(file: &str, anchor: &str) -> Option<String> {
    let item = anchor.split('"').nth(1).filter(|_| file.ends_with(".rs"))?;
    match file.split_once("/src/")?.0 {
        "macula-macros" => Some(format!("macro@crate::{item}")),
        package if package.starts_with("extensions/") => None,
        _ => Some(format!("crate::{item}")),
    }
}

/// Converts a page for rustdoc: its title becomes the summary, and its links become intra-doc
/// links. A link to a file that has no module becomes the plain file name.
fn for_rustdoc(page: &str, text: &str) -> String {
    let mut output = String::new();
    for (index, part) in text.trim_start_matches("# ").split("```").enumerate() {
        // The parts between the fences alternate between prose and code.
        let is_code_block = index % 2 == 1;
        if is_code_block {
            output += &format!("```{part}```");
            continue;
        }

        // In `[text](target)`, `before` ends with `[text`.
        let mut rest = part;
        while let Some((before, after)) = rest.split_once("](")
            && let Some((target, after)) = after.split_once(')')
        {
            let (path, anchor) = target.split_at(target.find('#').unwrap_or(target.len()));
            let file = resolve(page, path);
            let is_anchor_or_url = path.is_empty() || path.contains(':');
            output += &if is_anchor_or_url {
                format!("{before}]({target})")
            } else if file == INDEX {
                format!("{before}](crate::guide{anchor})")
            } else if let Some(name) = module_name(&file) {
                format!("{before}](crate::guide::{name}{anchor})")
            } else if let Some(link) = api_link(&file, anchor) {
                format!("{before}]({link})")
            } else {
                format!("{} (`{file}` in the repository)", without_open_bracket(before))
            };
            rest = after;
        }
        output += rest;
    }
    output
}

/// Resolves a path relative to `page` into a path from the repository root.
fn resolve(page: &str, path: &str) -> String {
    let mut parts = Vec::from_iter(page.split('/'));
    parts.pop();
    for part in path.split('/') {
        match part {
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    parts.join("/")
}

/// Removes the last `[` that is not closed, with the `!` of an image.
fn without_open_bracket(text: &str) -> String {
    // Search backwards from the link's `]`, and skip nested pairs, as in `[use #[api]`.
    let mut depth = 1;
    let open = text.rfind(|c| {
        match c {
            ']' => depth += 1,
            '[' => depth -= 1,
            _ => {}
        }
        depth == 0
    });
    open.map_or(text.to_owned(), |index| {
        [text[..index].trim_end_matches('!'), &text[index + 1..]].concat()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn converted(text: &str) -> String {
        for_rustdoc("docs/guide/calls.md", text)
    }

    #[test]
    fn links_to_pages_lead_to_their_modules() {
        assert_eq!(
            converted(
                "# Calls\n[a](shared-state.md#keys), [b](../guarantees.md), [c](../README.md)"
            ),
            "Calls\n[a](crate::guide::shared_state#keys), [b](crate::guide::guarantees), \
             [c](crate::guide)"
        );
    }

    #[test]
    fn links_to_other_files_name_the_file() {
        assert_eq!(
            converted("`[x]` [use `#[api]`](../../examples/README.md#tests)."),
            "`[x]` use `#[api]` (`examples/README.md` in the repository)."
        );
    }

    #[test]
    fn links_to_source_files_lead_to_the_items_that_nebula_exports() {
        assert_eq!(
            converted(
                "[a](../../nebula/src/contract/context/mod.rs#L7 \"Context::extend\") \
                 [b](../../macula-macros/src/lib.rs#L7 \"service\") \
                 [c](../../extensions/jobs/src/handle/mod.rs#L7 \"Jobs\")"
            ),
            "[a](crate::Context::extend) [b](macro@crate::service) \
             c (`extensions/jobs/src/handle/mod.rs` in the repository)"
        );
    }

    #[test]
    fn anchors_urls_and_code_blocks_are_unchanged() {
        let text = "[a](#retries) [b](https://rustup.rs)\n```rust\nhooks[0](call);\n```\n";
        assert_eq!(converted(text), text);
    }
}
