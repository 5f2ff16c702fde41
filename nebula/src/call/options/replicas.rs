//! The replica set of a call, and the predicate by which a reply makes a call fail over.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use nebula_util::panics::panic_message;

use crate::contract::payload::values::{CallPayload, TypedPayload};

/// An ordered list of distinct node names, which is the union of one or more sets.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplicaSet {
    pub(crate) names: Vec<Arc<str>>,
    positions: BTreeMap<Arc<str>, usize>,
    /// The sorted positions of the members of each set.
    pub(crate) sets: Vec<Vec<usize>>,
}

impl ReplicaSet {
    pub(crate) fn new(names: impl IntoIterator<Item: AsRef<str>>) -> Arc<Self> {
        let mut replicas = Self::default();
        replicas.add_set(names);
        Arc::new(replicas)
    }

    pub(crate) fn add_set(&mut self, names: impl IntoIterator<Item: AsRef<str>>) {
        let mut set = Vec::from_iter(names.into_iter().map(|name| self.insert(name.as_ref())));
        set.sort_unstable();
        set.dedup();
        self.sets.push(set);
    }

    fn insert(&mut self, name: &str) -> usize {
        *self.positions.entry(name.into()).or_insert_with_key(|name| {
            self.names.push(Arc::clone(name));
            self.names.len() - 1
        })
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.positions.contains_key(name)
    }
}

type ReplyPredicate = dyn Fn(&dyn Any) -> bool + Send + Sync;

/// The type-erased closure of [`Call::failover_if`](crate::Call::failover_if).
pub(crate) struct FailoverPredicate {
    is_declined: AssertUnwindSafe<Box<ReplyPredicate>>,
    discard: fn(&mut dyn TypedPayload),
}

impl FailoverPredicate {
    pub(crate) fn new<R: Any>(is_declined: impl Fn(&R) -> bool + Send + Sync + 'static) -> Self {
        let is_declined = move |reply: &dyn Any| reply.downcast_ref().is_some_and(&is_declined);
        Self {
            is_declined: AssertUnwindSafe(Box::new(is_declined)),
            discard: |values| values.set_reply_from_any(&mut None::<R>),
        }
    }

    /// Removes the reply from the payload if the closure matches it, and returns whether it did.
    pub(crate) fn discard_if_declined(&self, payload: &mut dyn CallPayload) -> bool {
        let Some(values) = payload.values() else { return false };
        let evaluate = || values.reply().is_some_and(|reply| (self.is_declined.0)(reply));
        let is_declined = catch_unwind(AssertUnwindSafe(evaluate)).unwrap_or_else(|panic| {
            let message = panic_message(panic);
            tracing::warn!(
                target: "nebula::client::driver",
                %message,
                "`failover_if` closure panicked; the call returns the reply"
            );
            false
        });
        if is_declined {
            (self.discard)(values);
        }
        is_declined
    }
}

impl fmt::Debug for FailoverPredicate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FailoverPredicate").finish_non_exhaustive()
    }
}
