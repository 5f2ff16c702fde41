//! Reloads the files with a node's replica count and its topology.
//!
//! Guarantee: a change applies only after two consecutive reads have agreed, because a half-written
//! topology may be valid. An invalid file changes nothing, and is reported until it is corrected.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::FutureExt as _;
use macula::IncidentKind;
use nebula_util::task;
use nebula_util::text::{Safe, decode};

use crate::cluster::Topology;
use crate::contract::error::{Error, Result};
use crate::node::Node;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const MAX_COUNT_FILE_BYTES: u64 = 256;

#[derive(Clone, PartialEq)]
enum Declaration {
    Count(u16),
    Topology(Topology),
}

struct WatchedFile {
    path: PathBuf,
    applied: Declaration,
    last_read: Result<Declaration, String>,
    logged_error: Option<String>,
}

/// The files that a node watches, each with what it contained at the start.
pub(super) struct DeclaredFiles(Vec<WatchedFile>);

impl DeclaredFiles {
    pub(super) fn new(
        count: Option<(PathBuf, u16)>,
        topology: Option<(PathBuf, Topology)>,
    ) -> Self {
        let count = count.map(|(path, count)| (path, Declaration::Count(count)));
        let topology = topology.map(|(path, topology)| (path, Declaration::Topology(topology)));
        Self(Vec::from_iter(count.into_iter().chain(topology).map(|(path, applied)| WatchedFile {
            path,
            last_read: Ok(applied.clone()),
            applied,
            logged_error: None,
        })))
    }

    /// Polls the files until the node shuts down or is dropped.
    pub(super) fn watch(self, node: &Node) {
        for mut file in self.0 {
            let node = node.downgrade();
            let poll = async move {
                loop {
                    tokio::time::sleep(POLL_INTERVAL).await;
                    let read = file.read().await.map_err(|error| error.to_string());
                    let Some(node) = node().filter(|node| !node.mesh().is_draining()) else {
                        return;
                    };
                    file.update(read, &node);
                }
            };
            task::spawn(poll.boxed());
        }
    }
}

impl WatchedFile {
    async fn read(&self) -> Result<Declaration> {
        let (path, is_count) = (self.path.clone(), matches!(self.applied, Declaration::Count(_)));
        let read = move || {
            if is_count {
                read_count(&path).map(Declaration::Count)
            } else {
                Ok(Declaration::Topology(Topology::from_file(&path)?))
            }
        };
        tokio::task::spawn_blocking(read).await.map_err(Error::new)?
    }

    fn update(&mut self, read: Result<Declaration, String>, node: &Node) {
        if std::mem::replace(&mut self.last_read, read.clone()) != read {
            return;
        }
        let subject = match self.applied {
            Declaration::Count(_) => "replica count",
            Declaration::Topology(_) => "topology",
        };
        let result = read.and_then(|declaration| {
            if declaration != self.applied {
                apply(declaration.clone(), node).map_err(|error| error.to_string())?;
                tracing::info!(target: "nebula::node::declared_files", subject, "reloaded file");
                self.applied = declaration;
            }
            Ok(())
        });
        if let Err(error) = &result {
            node.mesh().note_incident(IncidentKind::ReloadFailed, subject, error);
            if self.logged_error.as_ref() != Some(error) {
                tracing::warn!(
                    target: "nebula::node::declared_files",
                    subject,
                    %error,
                    "cannot reload file; keeping its previous content"
                );
            }
        }
        self.logged_error = result.err();
    }
}

fn apply(declaration: Declaration, node: &Node) -> Result<()> {
    match declaration {
        Declaration::Topology(topology) => node.reload_topology(topology),
        Declaration::Count(count) => {
            let replicas = &node.server().replicas;
            let previous = replicas.replace(count);
            node.mesh().publish_replica_counts().map_err(|error| {
                replicas.replace(previous);
                Error::new(error)
            })
        }
    }
}

/// Reads a file with a replica count. Blocks the thread.
pub(super) fn read_count(path: &Path) -> Result<u16> {
    let mut bytes = Vec::new();
    let read = File::open(path)
        .and_then(|file| file.take(MAX_COUNT_FILE_BYTES + 1).read_to_end(&mut bytes));
    let path = path.display();
    read.map_err(|error| Error::msg(format!("cannot read the replica count in {path}: {error}")))?;
    let invalid = |why: &str| Error::msg(format!("invalid replica count in {path}: {why}"));
    if bytes.len() as u64 > MAX_COUNT_FILE_BYTES {
        return Err(invalid("the file is too large; it must contain only a number"));
    }
    let text = decode(&bytes).map_err(|error| invalid(&error.to_string()))?;
    let text = text.trim();
    text.parse()
        .ok()
        .filter(|count| *count > 0)
        .ok_or_else(|| invalid(&format!("expected a number from 1 to 65535, got `{}`", Safe(text))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(content: &[u8]) -> Result<u16, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, content).unwrap();
        read_count(file.path()).map_err(|error| error.to_string())
    }

    #[test]
    fn count_is_read_as_editors_save_it() {
        for content in [&b"5"[..], b" 5\r\n", b"\xef\xbb\xbf5\n"] {
            assert_eq!(read(content), Ok(5));
        }
    }

    #[test]
    fn anything_but_a_positive_count_is_rejected() {
        for content in [&b""[..], b"0", b"-1", b"65536", b"replicas = 3", b"3\n5", &[b' '; 300]] {
            assert!(read(content).unwrap_err().starts_with("invalid replica count in "));
        }
    }
}
