//! Catching up and repair: the two procedures that put acknowledged writes back on a majority.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use nebula::prelude::*;
use tokio::time::sleep;

use super::{
    Entries, Phase, ReplicaState, StoreAdmin, StoreAdminClient, StoreError, StoreReadsClient,
    StoreWrites, StoreWritesClient, TAG, Volume, WRITE_TIMEOUT, newest,
};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub struct Replica {
    node: Node,
    volume: Volume,
}

impl Replica {
    /// Accepts writes on a node that has a topology and the tag [`TAG`]. A volume that has caught
    /// up before also serves reads, so that all replicas can restart together.
    pub async fn start(node: &Node, volume: Volume) -> anyhow::Result<Self> {
        ensure!(node.topology().is_some(), "a replica must have a topology; set `topology`");
        let replica = Self { node: node.clone(), volume };
        node.serve::<StoreWritesClient>(replica.volume.clone()).await?;
        node.serve(replica.clone()).await?;
        if replica.volume.phase().await? == Phase::CaughtUp {
            replica.serve_reads().await?;
        }
        Ok(replica)
    }

    /// Returns once this replica has all writes that were acknowledged before it started, and
    /// serves reads. Only then is the replica ready. Retries for as long as that takes.
    ///
    /// A replica that kept its volume copies too, because the volume may date from before a
    /// removal. One such replica is harmless, but the next must not be added before this returns.
    pub async fn catch_up(&self) {
        while let Err(error) = self.try_catch_up().await {
            tracing::info!(error = format!("{error:#}"), "the replica has not caught up yet");
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn try_catch_up(&self) -> anyhow::Result<()> {
        let members = self.members();
        ensure!(members.iter().any(|it| it == self.node.name()), "the topology lacks this node");
        let phases = self.phases(&members).await?;
        self.found_if_new(&phases, members.len()).await?;
        // Once a majority has this topology, every new write counts this replica.
        let caught_up = count(&phases, Phase::CaughtUp);
        ensure!(2 * caught_up > members.len(), "{caught_up} of {members:?} have caught up");

        self.volume.merge(self.copy(&members).await?).await?;
        self.serve_reads().await
    }

    /// A first installation has no majority to copy from. Only the replies of *all* replicas prove
    /// that it is one, because an unreachable replica may have data.
    async fn found_if_new(&self, phases: &[Phase], members: usize) -> anyhow::Result<()> {
        let has_begun = phases.contains(&Phase::CaughtUp);
        match self.volume.phase().await? {
            Phase::New if phases.len() == members && !has_begun => {
                Ok(self.volume.set_phase(Phase::Founding).await?)
            }
            // The first founder waits for the others, which could no longer found after it.
            Phase::Founding if has_begun || count(phases, Phase::Founding) == members => {
                self.serve_reads().await
            }
            _ => Ok(()),
        }
    }

    async fn try_repair(&self, replicas: usize) -> anyhow::Result<u64> {
        let members = self.members();
        // The operator's number shows whether the new topology has arrived.
        ensure!(members.len() == replicas, "the topology has {members:?}, not {replicas} replicas");
        let caught_up = count(&self.phases(&members).await?, Phase::CaughtUp);
        ensure!(caught_up == replicas, "{caught_up} of {members:?} have caught up and reloaded");

        let entries = self.copy(&members).await?;
        let copied = entries.len() as u64;
        let writes = StoreWritesClient::new(&self.node);
        let write = writes.merge(entries).timeout(WRITE_TIMEOUT).among(&members);
        write.quorum(at_least(replicas)).await?;
        Ok(copied)
    }

    /// Reads all entries from a majority of replicas that have caught up.
    async fn copy(&self, members: &[String]) -> anyhow::Result<Entries> {
        // A write in flight may count the reply of a volume that is gone, and may not have reached
        // the rest of its majority yet. After this time it has, or it has failed.
        sleep(WRITE_TIMEOUT).await;
        let reads = StoreReadsClient::new(&self.node);
        let votes = reads.entries().among(members).quorum(majority()).await?;
        ensure!(self.members() == members, "the topology has changed during the copy");
        Ok(newest(votes.successes()))
    }

    /// The phases of those members that reply and have the same topology.
    async fn phases(&self, members: &[String]) -> anyhow::Result<Vec<Phase>> {
        let states = StoreAdminClient::new(&self.node).state().among(members).all().await?;
        Ok(states.ok().filter(|it| it.members == members).map(|it| it.phase).collect())
    }

    async fn serve_reads(&self) -> anyhow::Result<()> {
        self.volume.set_phase(Phase::CaughtUp).await?;
        if self.node.service("StoreReads").is_none() {
            let reads = self.node.serve::<StoreReadsClient>(self.volume.clone());
            reads.await.context("cannot serve reads")?;
        }
        Ok(())
    }

    fn members(&self) -> Vec<String> {
        // `start` has checked that there is a topology, and it cannot be removed.
        let topology = self.node.topology().unwrap_or_default();
        topology.configured(&tag(TAG)).into_iter().map(str::to_owned).collect()
    }
}

impl StoreAdmin for Replica {
    async fn state(&self) -> Result<ReplicaState, StoreError> {
        Ok(ReplicaState { phase: self.volume.phase().await?, members: self.members() })
    }

    async fn repair(&self, replicas: u32) -> Result<u64, StoreError> {
        let repaired = self.try_repair(replicas as usize).await;
        repaired.map_err(|error| StoreError::Repair(format!("{error:#}")))
    }
}

fn count(phases: &[Phase], phase: Phase) -> usize {
    phases.iter().filter(|it| **it == phase).count()
}
