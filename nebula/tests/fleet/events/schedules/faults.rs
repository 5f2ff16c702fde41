//! The faults of a schedule.

use super::*;

impl World {
    /// Two devices with one key, whose connections are never idle.
    pub(super) async fn add_clones(&mut self) {
        self.note("add two clones".into());
        let dir = tempfile::tempdir().unwrap();
        for number in 0..2 {
            let device = self.fleet.start_clone(&dir, number, 0).await;
            self.terminals.push(Terminal::new(device.clone(), None).await);
            tokio::spawn(async move {
                while device.publish(Sold("till".into(), 0)).await.is_ok() {
                    sleep(SECOND).await;
                }
            });
        }
    }

    fn rewire(&self) {
        let cluster = &self.fleet.cluster;
        let members = self.members();
        let bits = self.split.as_ref().map_or(0, |it| it.side);
        let side = |bit| {
            Vec::from_iter(
                (0..members.len()).filter(|it| (bits >> it) & 1 == bit).map(|it| members[it]),
            )
        };
        cluster.heal();
        cluster.partition(&side(0), &side(1));
        for (leaf, _) in self.fleet.leaves.iter().zip(&self.terminals).filter(|it| it.1.is_offline)
        {
            cluster.partition(&[leaf], &members);
        }
    }

    async fn restart(&mut self, node: TestNode) -> TestNode {
        let [is_graceful, keeps_key]: [bool; 2] = self.rng.random();
        let is_hub = node.name().starts_with("hub");
        let attached = self.terminals.iter().position(|it| it.node.mesh().hub() == Some(node.id()));
        if let Some(index) = attached.filter(|_| is_graceful) {
            for _ in 0..BURST {
                self.upload(index).await;
            }
        }
        self.sample_backlogs().await;
        self.note(format!("stop {}: graceful {is_graceful}, keeps key {keeps_key}", node.name()));
        // A partition may make the shutdown miss its deadline, or strand a backlog.
        let is_clean = is_graceful && self.fleet.cluster.shutdown(&node).await.is_ok();
        self.fleet.cluster.kill(&node);
        if is_hub {
            self.backlogs.remove_hub(node.id(), is_graceful, is_clean);
        }
        if is_hub && !is_clean {
            self.note(format!("  it drops {:?}", self.backlogs.dropped.last().unwrap()));
        }
        if is_hub && self.rng.random() {
            self.work().await;
        } else if node.name() == "web-0" {
            let pause = *[1, 65].choose(&mut self.rng).unwrap();
            self.upload(0).await;
            sleep(pause * SECOND).await;
            self.upload(1).await;
            sleep(SECOND).await;
        }
        self.note(format!("start {}", node.name()));
        if keeps_key {
            self.fleet.cluster.restart(&node).await
        } else {
            self.fleet.cluster.restart_as_new(&node).await
        }
    }

    pub(super) async fn inject_fault(&mut self) {
        let hubs = self.fleet.hubs.len();
        match self.rng.random_range(0..9) {
            0..3 => {
                self.may_lack_history |= hubs == 1 || self.split.is_some();
                self.split.iter_mut().for_each(|split| split.has_lacked_hub = true);
                let index = self.rng.random_range(0..hubs);
                self.fleet.hubs[index] = self.restart(self.fleet.hubs[index].clone()).await;
                self.backlogs.add_hub(self.fleet.hubs[index].id());
            }
            3..5 => {
                let index = self.rng.random_range(0..self.backends.len());
                self.split.iter_mut().for_each(|it| it.stopped_runs.push(self.backends[index].run));
                let node = self.restart(self.backends[index].node.clone()).await;
                self.backends[index] = self.start_backend(node).await;
            }
            5..7 => {
                let side = self.rng.random_range(1..(1 << self.members().len()) - 1);
                let split = self
                    .split
                    .get_or_insert(Split { first_number: self.next_number, ..Split::default() });
                split.side = if split.side == 0 { side } else { 0 };
                let side = split.side;
                let all_hubs = (1 << hubs) - 1;
                split.has_lacked_hub |= side != 0 && [0, all_hubs].contains(&(side & all_hubs));
                self.note(format!(
                    "partition {side:04b} of {hubs} hubs and {} backends",
                    self.backends.len()
                ));
            }
            _ => {
                let index = self.rng.random_range(0..LEAVES);
                let terminal = &mut self.terminals[index];
                terminal.is_offline ^= true;
                *terminal.expected_at.lock().unwrap() =
                    (!terminal.is_offline).then(|| Instant::now() + RECOVERY_TIME);
                self.note(format!("toggle the link of till-{index}"));
            }
        }
        self.rewire();
        if let Some(split) = self.split.as_ref().filter(|it| it.has_lacked_hub) {
            for event in self.terminals.iter_mut().flat_map(|it| &mut it.published) {
                event.may_be_stranded |=
                    event.number >= split.first_number && split.stopped_runs.contains(&event.run);
            }
        }
    }
}
