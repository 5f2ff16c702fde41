//! Records which program each node on this machine belongs to, so that a node can report nodes of
//! another program.
//!
//! The file is named like the node's address file, with the extension `.program`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read;
use std::path::Path;

use nebula_util::collect::CollectMap as _;
use nebula_util::discard::Discard as _;

use crate::identity::NodeId;

pub(crate) const EXTENSION: &str = "program";
/// Maximum file name length on most systems.
const MAX_NAME_BYTES: u64 = 255;
/// Length of the hash that Cargo appends to the names of test binaries.
const HASH_DIGITS: usize = 16;

/// Writes this program's name to a sibling of an address file. The name is only informational, so
/// errors are ignored.
pub(crate) fn write_sibling(address: &Path) {
    fs::write(address.with_extension(EXTENSION), current_program().unwrap_or_default())
        .discard("only a hint for diagnostics");
}

/// Returns the name of this process's executable, without the build hash.
pub(crate) fn current_program() -> Option<String> {
    let path = std::env::current_exe().ok()?;
    let name = path.file_stem()?.to_string_lossy().into_owned();
    Some(match name.rsplit_once('-') {
        Some((name, hash))
            if hash.len() == HASH_DIGITS && hash.bytes().all(|b| b.is_ascii_hexdigit()) =>
        {
            name.to_owned()
        }
        _ => name,
    })
}

/// Returns the programs of the nodes in this directory. Removes the files of nodes that have
/// exited.
pub(crate) fn list(directory: &Path) -> BTreeMap<NodeId, String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let files = entries.map(|entry| entry.path());
    files.filter_map(|path| read_or_remove(&path)).collect_map()
}

fn read_or_remove(path: &Path) -> Option<(NodeId, String)> {
    let (stem, _) =
        path.file_name()?.to_str()?.rsplit_once('.').filter(|(_, kind)| *kind == EXTENSION)?;
    let id = stem.split('.').next()?.parse().ok()?;
    if !path.with_extension("addr").exists() {
        fs::remove_file(path).discard("the next reader removes it");
        return None;
    }
    let mut name = String::new();
    File::open(path).ok()?.take(MAX_NAME_BYTES).read_to_string(&mut name).ok()?;
    Some((id, name)).filter(|(_, name)| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_name_is_listed_only_while_the_address_file_of_its_node_exists() {
        let dir = tempfile::tempdir().unwrap();
        let id = NodeId::from_bytes([7; 32]);
        let address = dir.path().join(format!("{id}.1.addr"));
        fs::write(&address, "127.0.0.1:1\n").unwrap();
        write_sibling(&address);
        assert_eq!(list(dir.path()), [(id, "macula".to_owned())].into());
        // A killed node leaves both files behind, and any reader removes the address file.
        fs::remove_file(&address).unwrap();
        assert_eq!(list(dir.path()), BTreeMap::new());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
