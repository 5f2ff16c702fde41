//! Fair queuing in the store in memory. It mirrors `nebula_jobs_pick` in `migration/fairness.sql`.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::table::{Row, Table};
use crate::id::JobId;
use crate::policy::flow::{Flow, MAX_HASH, NO_ACTOR};
use crate::store::types::Quota;

/// The keys of the flows of jobs that have none.
const FIRST_ATTEMPTS_KEY: i64 = -1;
const RETRIES_KEY: i64 = -2;
/// The key under which a job with a flow is indexed until it is due.
const NOT_DUE_KEY: i64 = -3;
/// How many more actors are sampled than needed.
const EXTRA_SAMPLES: usize = 16;

/// The method, priority, flow, due time and id of a job that runners may claim.
pub(super) type FlowEntry = (Arc<str>, i16, Flow, SystemTime, JobId);

fn without_actor(key: i64) -> Flow {
    Flow { key, actor: NO_ACTOR }
}

fn entry(quota: &Quota, flow: Flow, due: SystemTime, id: JobId) -> FlowEntry {
    (Arc::clone(&quota.method), quota.priority as i16, flow, due, id)
}

impl Row {
    pub(super) fn flow_entry(&self) -> Option<FlowEntry> {
        let (method, priority, due, id) = self.ready_key()?;
        let flow = match self.job.flow {
            Some(flow) if self.indexed_due == Some(due) => flow,
            Some(_) => without_actor(NOT_DUE_KEY),
            None if self.attempts == 0 => without_actor(FIRST_ATTEMPTS_KEY),
            None => without_actor(RETRIES_KEY),
        };
        Some((method, priority, flow, due, id))
    }
}

impl Table {
    /// Chooses up to `limit` jobs, or returns `None` if the oldest jobs will do.
    pub(super) fn pick(&mut self, quota: &Quota, limit: usize, seed: i64) -> Option<Vec<JobId>> {
        for id in Vec::from_iter(self.due_jobs(quota, without_actor(NOT_DUE_KEY))) {
            self.update(id, |row| row.indexed_due = Some(row.due));
        }

        let next_key = |key: &i64| Some(self.first_flow(quota, without_actor(key + 1))?.key);
        let mut keys = Vec::from_iter(successors(next_key(&0), next_key));
        if keys.is_empty() && quota.max_retries.is_none() {
            return None;
        }
        keys.extend([FIRST_ATTEMPTS_KEY, RETRIES_KEY]);

        let mut in_flight = BTreeMap::<i64, usize>::new();
        let mut busy_actors = BTreeSet::new();
        for row in self.leased.iter().map(|id| &self.rows[id]) {
            if let Some(flow) = row.job.flow.filter(|_| row.is_leased(self.now())) {
                *in_flight.entry(flow.key).or_default() +=
                    usize::from(*row.job.method == *quota.method);
                busy_actors.insert(flow.actor);
            }
        }

        let mut random = StdRng::seed_from_u64(seed as u64);
        keys.shuffle(&mut random);
        keys.sort_by_key(|key| in_flight.get(key).copied().unwrap_or(0));

        let mut picked = Vec::new();
        let mut round = 0;
        while picked.len() < limit && !keys.is_empty() {
            keys.retain(|&key| {
                if picked.len() == limit || key == RETRIES_KEY && quota.max_retries == Some(round) {
                    return false;
                }
                let job = self.due_jobs(quota, without_actor(key)).nth(round).or_else(|| {
                    let actor = self.free_actor(quota, key, &busy_actors, &mut random)?;
                    busy_actors.insert(actor);
                    self.due_jobs(quota, Flow { key, actor }).next()
                });
                picked.extend(job);
                job.is_some()
            });
            round += 1;
        }
        Some(picked)
    }

    /// A random actor that has a due job with this fairness key.
    fn free_actor(
        &self,
        quota: &Quota,
        key: i64,
        busy: &BTreeSet<i64>,
        random: &mut StdRng,
    ) -> Option<i64> {
        let next = |actor: &i64| {
            let flow = self.first_flow(quota, Flow { key, actor: actor + 1 })?;
            (flow.key == key).then_some(flow.actor)
        };
        let start = random.random_range(0..MAX_HASH);
        let wrapped = successors(next(&NO_ACTOR), next).take_while(|actor| *actor <= start);
        let free =
            successors(next(&start), next).chain(wrapped).filter(|actor| !busy.contains(actor));
        free.take(1 + EXTRA_SAMPLES).min_by_key(|_| random.random::<u32>())
    }

    fn first_flow(&self, quota: &Quota, from: Flow) -> Option<Flow> {
        let bound = |flow| entry(quota, flow, UNIX_EPOCH, 0);
        Some(self.flows.range(bound(from)..bound(without_actor(i64::MAX))).next()?.2)
    }

    /// Oldest first.
    fn due_jobs(&self, quota: &Quota, flow: Flow) -> impl Iterator<Item = JobId> {
        let due = entry(quota, flow, UNIX_EPOCH, 0)..=entry(quota, flow, self.now(), JobId::MAX);
        self.flows.range(due).map(|(.., id)| *id)
    }
}
