//! A wait queue that tracks how many entries each flow holds, so that load is shed from the
//! heaviest flow.
//!
//! Limits: fair selection takes time linear in the number of flows with queued calls. All other
//! operations are logarithmic in the length of the queue.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::flow::Flow;

/// The flows whose calls may be evicted.
#[derive(Clone, Copy, Debug)]
pub(super) enum EvictionScope {
    LowerPriority,
    /// Also heavier flows of the same priority.
    Any,
}

/// Queued calls, keyed by a sequence number in arrival order.
pub(super) struct FairQueue<T> {
    next_id: u64,
    entries: BTreeMap<u64, (Option<Flow>, T)>,
    flows: BTreeMap<Flow, BTreeSet<u64>>,
}

impl<T> FairQueue<T> {
    pub(super) const fn new() -> Self {
        Self { next_id: 0, entries: BTreeMap::new(), flows: BTreeMap::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Appends an entry and returns its number. An entry without a flow is never a victim.
    pub(super) fn push(&mut self, flow: Option<Flow>, value: T) -> u64 {
        let entry_id = self.next_id;
        self.next_id += 1;
        self.entries.insert(entry_id, (flow, value));
        if let Some(flow) = flow {
            self.flows.entry(flow).or_default().insert(entry_id);
        }
        entry_id
    }

    pub(super) fn remove(&mut self, entry_id: u64) -> Option<T> {
        let (flow, value) = self.entries.remove(&entry_id)?;
        if let Some(flow) = flow
            && let Some(entry_ids) = self.flows.get_mut(&flow)
        {
            entry_ids.remove(&entry_id);
            if entry_ids.is_empty() {
                self.flows.remove(&flow);
            }
        }
        Some(value)
    }

    pub(super) fn oldest(&self) -> Option<&T> {
        self.entries.first_key_value().map(|(_, (_, value))| value)
    }

    /// Whether the oldest entry has a rival that should be evicted before it.
    pub(super) fn oldest_has_rival(&self) -> bool {
        let flow = self.entries.first_key_value().and_then(|(_, (flow, _))| *flow);
        flow.is_some_and(|flow| self.victims(flow, 1, EvictionScope::Any).is_some())
    }

    pub(super) fn pop_oldest(&mut self) -> Option<T> {
        self.remove(*self.entries.first_key_value()?.0)
    }

    pub(super) fn get(&self, entry_id: u64) -> Option<&T> {
        self.entries.get(&entry_id).map(|(_, value)| value)
    }

    pub(super) fn newest(&self) -> Option<&T> {
        self.entries.last_key_value().map(|(_, (_, value))| value)
    }

    pub(super) fn pop_newest(&mut self) -> Option<T> {
        self.remove(*self.entries.last_key_value()?.0)
    }

    /// Returns the number of the oldest entry of a flow.
    pub(super) fn oldest_in(&self, flow: Flow) -> Option<u64> {
        self.flows.get(&flow)?.first().copied()
    }

    /// Removes the newest entry of the lightest flow of the highest priority.
    pub(super) fn pop_fair(&mut self) -> Option<T> {
        let ranked = self.flows.iter().filter_map(|(flow, entry_ids)| {
            Some((flow.priority, Reverse(entry_ids.len()), *entry_ids.last()?))
        });
        self.remove(ranked.max()?.2)
    }

    /// Returns the numbers of `count` entries to evict in favour of a call of `flow`, or `None` if
    /// that would be unfair.
    ///
    /// Victims come from lower priorities first, then from a method with a larger share of the
    /// queue, then from a caller of the same method with a larger share. Within a flow, the newest
    /// entry is evicted first.
    pub(super) fn victims(
        &self,
        flow: Flow,
        count: usize,
        scope: EvictionScope,
    ) -> Option<Vec<u64>> {
        let rivals = self.flows.iter().filter(|(other, _)| match scope {
            EvictionScope::LowerPriority => other.priority < flow.priority,
            EvictionScope::Any => other.priority <= flow.priority,
        });
        // Fast path for the common case of a single flow: reject without allocating.
        rivals.clone().find(|(other, _)| **other != flow)?;
        let mut rivals: BTreeMap<_, _> =
            rivals.map(|(other, entry_ids)| (*other, entry_ids.iter())).collect();
        let mut evict = || {
            let shares = rivals.iter().map(|(other, entry_ids)| (*other, entry_ids.len()));
            let victim = heaviest_rival(flow, &Vec::from_iter(shares))?;
            rivals.get_mut(&victim)?.next_back().copied()
        };
        (0..count).map(|_| evict()).collect()
    }
}

/// Chooses the flow from which to evict an entry in favour of `flow`. `shares` are the queue
/// lengths, by flow.
fn heaviest_rival(flow: Flow, shares: &[(Flow, usize)]) -> Option<Flow> {
    let lowest = shares.iter().find(|(_, share)| *share > 0)?.0.priority;
    let methods =
        shares.chunk_by(|(a, _), (b, _)| (a.priority, a.method) == (b.priority, b.method));
    let mut methods = methods.filter(|callers| callers[0].0.priority == lowest);
    let total = |callers: &[(Flow, usize)]| callers.iter().map(|(_, share)| share).sum::<usize>();
    let heaviest = |callers: &[(Flow, usize)]| callers.iter().copied().max_by_key(|(_, n)| *n);

    let heavy_method = methods.clone().max_by_key(|callers| total(callers))?;
    let same_method = methods.find(|callers| callers[0].0.method == flow.method).unwrap_or(&[]);
    // Require a lead of two entries. With a lead of one, the flows would just swap places.
    if lowest < flow.priority || total(heavy_method) >= total(same_method) + 2 {
        return Some(heaviest(heavy_method)?.0);
    }
    let flow_share =
        same_method.iter().find(|(other, _)| *other == flow).map_or(0, |(_, share)| *share);
    heaviest(same_method).filter(|(_, share)| *share >= flow_share + 2).map(|(other, _)| other)
}

#[cfg(test)]
mod tests {
    use super::super::flow::Priority::{self, High, Low, Normal};
    use super::*;

    fn flow(priority: Priority, method: u64, caller: u64) -> Flow {
        Flow { priority, method, caller }
    }

    /// Queues this many calls of each flow. The value of an entry is its number.
    fn queue(shares: &[(Flow, usize)]) -> FairQueue<u64> {
        let mut queue = FairQueue::new();
        for flow in shares.iter().flat_map(|(flow, share)| vec![*flow; *share]) {
            queue.push(Some(flow), queue.next_id);
        }
        queue
    }

    #[test]
    fn heavy_caller_gives_up_its_newest_entries_down_to_an_equal_share() {
        let (heavy, light) = (flow(Normal, 1, 1), flow(Normal, 1, 2));
        let queue = queue(&[(heavy, 5), (light, 1)]);
        assert_eq!(queue.victims(light, 3, EvictionScope::Any), Some(vec![4, 3, 2]));
        assert_eq!(queue.victims(light, 4, EvictionScope::Any), None);
        assert_eq!(queue.victims(heavy, 1, EvictionScope::Any), None);
    }

    #[test]
    fn heavy_method_pays_even_if_each_of_its_callers_is_light() {
        let queue = queue(&[1, 2, 3].map(|caller| (flow(Normal, 1, caller), 1)));
        assert_eq!(queue.victims(flow(Normal, 2, 1), 2, EvictionScope::Any), Some(vec![2, 1]));
        assert_eq!(queue.victims(flow(Normal, 1, 4), 1, EvictionScope::Any), None);
    }

    #[test]
    fn lower_priority_pays_first_and_higher_priority_never() {
        let queue = queue(&[(flow(High, 1, 1), 4), (flow(Normal, 1, 1), 3), (flow(Low, 1, 1), 1)]);
        assert_eq!(queue.victims(flow(High, 1, 1), 4, EvictionScope::Any), Some(vec![7, 6, 5, 4]));
        assert_eq!(queue.victims(flow(Normal, 1, 2), 3, EvictionScope::Any), Some(vec![7, 6, 5]));
        assert_eq!(queue.victims(flow(Normal, 1, 2), 4, EvictionScope::Any), None);
        assert_eq!(queue.victims(flow(Normal, 1, 2), 2, EvictionScope::LowerPriority), None);
        assert_eq!(queue.victims(flow(Low, 2, 2), 1, EvictionScope::Any), None);
    }

    #[test]
    fn entry_without_a_flow_is_never_a_victim() {
        let mut queue = FairQueue::new();
        (0..4).for_each(|value| _ = queue.push(None, value));
        assert_eq!(queue.victims(flow(High, 1, 1), 1, EvictionScope::Any), None);
    }

    #[test]
    fn fair_order_is_priority_then_lightest_flow_then_newest() {
        let shares = [(Normal, 2, 1), (Normal, 1, 3), (High, 1, 2), (Low, 1, 1)];
        let mut queue = queue(&shares.map(|(priority, caller, n)| (flow(priority, 1, caller), n)));
        let order = Vec::from_iter(std::iter::from_fn(|| queue.pop_fair()));
        assert_eq!(order, [5, 4, 0, 3, 2, 1, 6]);
        assert!(queue.flows.is_empty());
    }
}
