//! Routes a cast to a provider whose window has a free slot.
//!
//! A *cast* is a fire-and-forget call. A *window* is a semaphore on the calling node that limits a
//! method's casts in flight to one provider, and a *slot* is one of its permits.
//!
//! If all the providers that the cast may go to are full, it queues at the best of them. Only the
//! head of each queue watches the windows and the cluster, so a long queue costs no CPU time.
//!
//! A cast that fails over keeps its slot. Otherwise a node that rejects casts would always have
//! a free one, and would pass an unlimited number on to the others.
//!
//! The providers behind a proxy share one window, because the proxy has a quota. Each may fill only
//! half of it, so that one that hangs does not stop the casts to the others. Other casts may
//! have a [shared window](crate::call::builder::shared_window) too.

use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::select_all;
use macula::identity::NodeId;
use tokio::time::timeout;

use super::CallDriver;
use crate::call::candidates::Candidates;
use crate::call::candidates::pick::UnusedPicks;
use crate::call::error::CallError;
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::cast_window::{RECHECK_INTERVAL, Slot, SlotWait, Window};
use crate::call::plan::spec::CallSpec;
use crate::call::plan::start::CallStart;
use crate::contract::info::policy::Policy;

/// The number of providers whose windows one cast considers.
const MAX_CHOICES: usize = 16;

impl CallDriver {
    /// Takes a slot in a window of this `size`, and directs the first attempt to its provider.
    ///
    /// A cast to one of several providers behind a proxy needs a second slot, in a shared window.
    /// The slots are appended to `slots`. After each wait, the cast is routed again.
    pub(in crate::call) async fn take_slot(
        mut self: Box<Self>,
        (local_node, spec): (&CallingNode, &mut CallSpec<'_>),
        size: usize,
        wait: &SlotWait,
        slots: &mut Vec<Slot>,
    ) -> Result<Box<Self>, CallError> {
        // A provider's slot from the previous iteration. `choose` releases it unless it picks that
        // provider.
        let mut slot = None::<Slot>;
        let mut shared_slot = None;
        // The window whose queue this cast heads, and the lock of that queue.
        let mut turn = None::<(Arc<Window>, _)>;

        loop {
            let is_proxied = self.candidates.route.is_some() && self.candidates.nodes.len() > 1;
            let share = if is_proxied { size.div_ceil(2) } else { size };
            match self.choose(local_node, share, slot.take()) {
                Ok(chosen) => {
                    // The casts behind this one may not know of the chosen provider, and would take
                    // their queue for stalled.
                    if let Some((queued_at, _)) = &turn {
                        queued_at.share_progress_of(&chosen.window);
                    }

                    // The cast can proceed unless it needs a shared slot and gets none.
                    let shared = is_proxied.then(|| self.plan.window(local_node, None, size));
                    shared_slot = shared_slot.or_else(|| shared.as_ref()?.try_acquire());
                    let Some(shared) = shared.filter(|_| shared_slot.is_none()) else {
                        slots.extend([chosen].into_iter().chain(shared_slot));
                        return Ok(self);
                    };

                    // The cast keeps its provider's slot while it waits for the shared window.
                    (slot, turn) = (Some(chosen), None);
                    shared_slot = Some(wait.acquire(spec, shared).await?);
                }
                Err(full) => {
                    shared_slot = None;
                    // Leave the queue of a provider that is no longer among the choices.
                    turn.take_if(|(queued_at, _)| {
                        full.iter().all(|window| window.key != queued_at.key)
                    });

                    if turn.is_none() {
                        // Wait to become the head of the best provider's queue.
                        let queue = Arc::clone(&full[0].queue).lock_owned();
                        turn = Some((Arc::clone(&full[0]), wait.run(spec, &full, queue).await?));
                    } else {
                        // As the head, wait for a slot in any of the windows. The timeout lets the
                        // cast notice a change of its providers.
                        let any = select_all(full.iter().map(|window| window.acquire().boxed()));
                        let acquired =
                            wait.run(spec, &full, timeout(RECHECK_INTERVAL, any)).await?;
                        slot = acquired.ok().map(|(slot, ..)| slot);
                    }
                }
            }

            // The wait does not count against the timeout, and the providers may have changed
            // meanwhile. So restart the timeout, and look up the candidates again.
            let (start, precheck) = CallStart::now(spec);
            precheck.inspect_err(|error| spec.record_failure(error))?;
            (self.plan.started, self.plan.time_budget) = (start.started, start.time_budget);
            self.plan.local = local_node.local_service_for(&self.plan.method);

            // A cast that leaves its queue in every iteration would never sleep. So it accepts a
            // partial view, and keeps a picked node until that is unresponsive or no candidate.
            self.leave_unresponsive_pick(local_node);
            if let found @ Ok(_) = Candidates::find_now(local_node, &self.plan) {
                self.use_candidates(found)?;
            } else {
                turn = None;
                self = self.search(None, None).await?;
            }
        }
    }

    /// Offers the untried nodes to a `pick_with_failover` closure whose node is unresponsive.
    fn leave_unresponsive_pick(&mut self, local_node: &CallingNode) {
        let Self { plan, candidates, repick, .. } = self;
        if repick.as_ref().is_some_and(|pick| pick.has_untried)
            && candidates.nodes.iter().all(|node| local_node.mesh.peer(&node.id).suspect)
        {
            Candidates::pick_again(local_node, plan, repick, UnusedPicks::Skip);
        }
    }

    /// Directs the first attempt to the best provider whose slot is free or `held`. Otherwise returns
    /// the full windows, of which there is at least one.
    fn choose(
        &mut self,
        local_node: &CallingNode,
        size: usize,
        mut held: Option<Slot>,
    ) -> Result<Slot, Vec<Arc<Window>>> {
        let mut full = Vec::new();
        for node in self.choices(local_node) {
            let window = self.plan.window(local_node, node, size);
            let slot = held.take_if(|slot| slot.window.key == window.key);
            if let Some(slot) = slot.or_else(|| window.try_acquire()) {
                // Moving all other candidates back makes this one the next.
                self.route.demote(|candidate| Some(candidate.node) != node);
                return Ok(slot);
            }
            full.push(window);
        }
        Err(full)
    }

    /// The nodes that may get the first attempt, best first. If there is no such node, the list is
    /// `[None]`, which stands for the window that belongs to no single provider.
    fn choices(&mut self, local_node: &CallingNode) -> Vec<Option<NodeId>> {
        let Self { plan, candidates, route, .. } = self;
        let providers = candidates.providers(Some(local_node), plan);
        let choices = providers.map_or(&[][..], |providers| route.next_choices(&providers));

        // A cast with a sticky key or a replica set leaves its first choice only if that node
        // fails, and not because its window is full.
        let is_bound = matches!(plan.policy, Policy::Sticky(_)) || plan.uses_replica_order;
        let nodes = choices.iter().take(if is_bound { 1 } else { MAX_CHOICES });
        if choices.is_empty() {
            vec![None]
        } else {
            nodes.map(|choice| Some(choice.node)).collect()
        }
    }
}
