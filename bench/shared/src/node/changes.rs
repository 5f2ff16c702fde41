//! Adds `Presence` entries sequentially on one node, and measures their propagation delay to
//! watchers on other nodes.

use harness::Failure;
use harness::delays::{GAP, LIMIT, ROUND, now, since};
use nebula::Node;
use nebula::shared::{Change, Key, Presence, Tracked};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::{sleep, timeout};

/// Numbered entries, each with the time at which it was tracked.
const CHANGES: Key<Presence<u64, u64>> = Key::new("changes");

/// All entries that this node has tracked.
#[derive(Default)]
pub(super) struct Changes(Vec<Tracked<u64>>);

impl Changes {
    /// Tracks the entries of a round.
    pub(super) async fn make(&mut self, node: &Node) -> Result<(), Failure> {
        let (changes, first) = (node.shared(CHANGES), self.0.len() as u64);
        let round = async move {
            let mut tracked = Vec::new();
            for number in first..first + ROUND as u64 {
                sleep(GAP).await;
                tracked.push(changes.track(number, now()?)?);
            }
            Ok::<_, Failure>(tracked)
        };
        // Spawned, because a runtime task wakes other tasks faster than this thread does.
        self.0.extend(tokio::spawn(round).await??);
        Ok(())
    }
}

/// The sequence number and propagation delay of each received entry.
pub(super) struct Delays(UnboundedReceiver<(u64, f64)>);

impl Delays {
    pub(super) fn watch(node: &Node) -> Self {
        let mut changes = node.shared(CHANGES).watch();
        let (sender, receiver) = unbounded_channel();
        tokio::spawn(async move {
            while let Some(change) = changes.next().await {
                let Change::Put(number, tracked) = change else { continue };
                for tracked in tracked {
                    sender.send((number, since(tracked)?))?;
                }
            }
            Ok::<_, Failure>(())
        });
        Self(receiver)
    }

    /// The delays of a round, in the order in which the entries were tracked.
    pub(super) async fn round(&mut self) -> Result<Vec<f64>, Failure> {
        let mut all = Vec::new();
        while all.len() < ROUND {
            let next = timeout(LIMIT, self.0.recv())
                .await
                .map_err(|_| "timed out waiting for a change")?;
            all.push(next.ok_or("the watch stream has closed")?);
        }
        all.sort_unstable_by_key(|(number, _)| *number);
        Ok(all.into_iter().map(|(_, delay)| delay).collect())
    }
}
