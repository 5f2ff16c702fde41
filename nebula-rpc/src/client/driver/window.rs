//! Routes a cast to a provider whose window has a free slot.
//!
//! If all the providers that the cast may go to are full, it queues at the best of them. Only the
//! head of each queue watches the windows and the cluster, so a long queue costs no CPU time.
//!
//! A cast that fails over keeps its slot. Otherwise a node that rejects casts would always have
//! a free one, and would pass an unlimited number on to the others.

use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::select_all;
use macula::identity::NodeId;
use tokio::time::timeout;

use super::CallDriver;
use crate::client::call_spec::CallSpec;
use crate::client::calling_node::CallingNode;
use crate::client::cast_window::Slot;
use crate::client::error::CallError;
use crate::client::slot_wait::{RECHECK_INTERVAL, SlotWait};
use crate::client::start::CallStart;
use crate::contract::policy::Policy;

/// The number of providers whose windows one cast considers.
const MAX_CHOICES: usize = 16;

impl CallDriver {
    /// Takes a slot in a window of this `size`, and directs the first attempt to its provider.
    pub(in crate::client) async fn take_slot(
        mut self: Box<Self>,
        (local_node, spec): (&CallingNode, &mut CallSpec<'_>),
        size: usize,
        wait: &SlotWait,
        slots: &mut Vec<Slot>,
    ) -> Result<Box<Self>, CallError> {
        let mut slot = None::<Slot>;
        let mut turn = None::<(u64, _)>;
        loop {
            let mut windows = Vec::new();
            for node in self.choices() {
                let window = self.plan.window(local_node, node, size);
                let held = slot.take_if(|slot| slot.window.key == window.key);
                if let Some(slot) = held.or_else(|| window.try_acquire()) {
                    if let Some(node) = node {
                        self.route.demote(|candidate| candidate.node != node);
                    }
                    slots.push(slot);
                    return Ok(self);
                }
                windows.push(window);
            }

            // The slot or the turn may be that of a provider which the cast no longer wants.
            slot = None;
            turn.take_if(|(key, _)| windows.iter().all(|window| window.key != *key));
            let next = async {
                if turn.is_none() {
                    turn = Some((windows[0].key, Arc::clone(&windows[0].queue).lock_owned().await));
                    return;
                }
                let any = select_all(windows.iter().map(|window| window.acquire().boxed()));
                slot = timeout(RECHECK_INTERVAL, any).await.ok().map(|(slot, ..)| slot);
            };
            wait.run(spec, &windows, next).await?;

            // The timeout starts again, and the cast is routed again.
            let (start, precheck) = CallStart::now(spec);
            precheck.inspect_err(|error| spec.record_failure(error))?;
            (self.plan.started, self.plan.time_budget) = (start.started, start.time_budget);
            self.plan.local = local_node.local_service_for(&self.plan.method);
            let mut pick = self.repick.take().map(|pick| pick.restart(&mut self.plan));
            if !self.use_known_candidates(&mut pick).inspect_err(|it| spec.record_failure(it))? {
                turn = None;
                self = self.search(None, pick).await?;
            }
        }
    }

    /// The nodes that may get the first attempt, best first. `None` stands for all nodes behind a
    /// proxy, because they share its limits.
    fn choices(&mut self) -> Vec<Option<NodeId>> {
        let Self { local_node, plan, candidates, route, .. } = self;
        let is_shared = candidates.route.is_some() && candidates.nodes.len() > 1;
        let providers = candidates.providers(local_node.as_deref(), plan).filter(|_| !is_shared);
        let choices = providers.map_or(&[][..], |providers| route.next_choices(&providers));

        // A sticky key and the order of a replica set yield only to a failure.
        let is_bound = matches!(plan.policy, Policy::Sticky(_)) || plan.uses_replica_order;
        let nodes = choices.iter().take(if is_bound { 1 } else { MAX_CHOICES });
        if choices.is_empty() { vec![None] } else { nodes.map(|it| Some(it.node)).collect() }
    }
}
