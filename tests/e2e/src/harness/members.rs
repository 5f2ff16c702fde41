use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use macula::MemberEvent;
use nebula::Node;
use tokio::sync::broadcast::error::RecvError;

/// Logs of membership events: one line per event, in one file per node, which survives the process.
#[derive(Debug)]
pub struct Members;

/// A membership event.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Seen {
    /// Whether the node is alive, or has left or died.
    pub up: bool,
    /// The node id, as a string.
    pub id: String,
}

impl Members {
    /// Appends this node's current members and all later events to `<dir>/<name>.log`, for as long
    /// as the node runs.
    ///
    /// # Errors
    /// The directory cannot be created or the file cannot be opened.
    pub fn write(node: &Node, dir: &Path) -> io::Result<()> {
        fs::create_dir_all(dir)?;
        let file = dir.join(format!("{}.log", node.name()));
        let log = File::options().create(true).append(true).open(file)?;
        let mut events = node.mesh().watch_members();
        // A node that joins between subscribing and taking this snapshot is logged twice.
        let view = node.mesh().view();
        let known: String = view.nodes().iter().map(|node| format!("up {}\n", node.id)).collect();
        (&log).write_all(known.as_bytes())?;
        tokio::spawn(async move {
            loop {
                let line = match events.recv().await {
                    Ok(MemberEvent::Up(id)) => format!("up {id}\n"),
                    Ok(MemberEvent::Down(id)) => format!("down {id}\n"),
                    Err(RecvError::Closed) => return,
                    // A deliberately invalid line, so that `read` panics instead of returning an
                    // incomplete list.
                    Ok(_) | Err(RecvError::Lagged(_)) => "missed\n".to_owned(),
                };
                (&log).write_all(line.as_bytes()).expect("cannot write the log");
            }
        });
        Ok(())
    }

    /// Returns all membership events of the named node.
    ///
    /// # Panics
    /// If the node missed some events.
    pub fn read(dir: &Path, name: &str) -> Vec<Seen> {
        // A node without events may not have created its file yet.
        let text = fs::read_to_string(dir.join(format!("{name}.log"))).unwrap_or_default();
        let seen = text.lines().map(|line| {
            let (what, id) =
                line.split_once(' ').unwrap_or_else(|| panic!("{name} logged {line:?}"));
            Seen { up: what == "up", id: id.to_owned() }
        });
        seen.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Site, until};

    #[tokio::test]
    async fn member_events_are_written_to_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let site = Site::new(dir.path(), "none");
        let one = site.node("one").start().await.unwrap();
        assert_eq!(Members::read(&site.members(), "one"), []);
        Members::write(&one, &site.members()).unwrap();
        let itself = Seen { up: true, id: one.id().to_string() };
        let other = site.node("other").start().await.unwrap();
        let id = other.id().to_string();
        let seen = |up| Seen { up, id: id.clone() };
        let read = || Members::read(&site.members(), "one");
        until("the node joins", async || read() == [itself.clone(), seen(true)]).await;
        other.shutdown().await.unwrap();
        until("the node leaves", async || read() == [itself.clone(), seen(true), seen(false)])
            .await;
        fs::write(site.members().join("gap.log"), "missed\n").unwrap();
        let members = site.members();
        assert!(std::panic::catch_unwind(|| Members::read(&members, "gap")).is_err());
    }
}
