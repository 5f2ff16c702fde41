//! The registry's tables: a map of values by domain and key, a map of unique names, and a multimap.
//!
//! An update that runs application code has an id, which is stored with the value until the update
//! finishes. Any other write to the value clears the id, so that the update's commit has no effect.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::any::{Any, type_name};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::{fmt, mem};

/// The domain values of a node. Values that these methods return must be dropped outside the lock.
#[derive(Debug, Default)]
pub(crate) struct ValuesByDomain {
    /// By domain, then by key. No domain is empty.
    domains: BTreeMap<Box<str>, BTreeMap<Box<str>, DomainEntry>>,
    /// The id of the latest update.
    last_update_id: u64,
}

#[derive(Debug)]
pub(crate) struct DomainEntry {
    value: ErasedValue,
    update_id: Option<u64>,
}

impl ValuesByDomain {
    pub(crate) fn get(&self, domain: &str, key: &str) -> Option<&ErasedValue> {
        Some(&self.domains.get(domain)?.get(key)?.value)
    }

    /// Whether an update of the value is in progress.
    pub(crate) fn has_update_in_progress(&self, domain: &str, key: &str) -> bool {
        let slot = self.domains.get(domain).and_then(|keys| keys.get(key));
        slot.is_some_and(|slot| slot.update_id.is_some())
    }

    /// Stores a value and returns the previous one.
    pub(crate) fn put(
        &mut self,
        domain: &str,
        key: &str,
        value: ErasedValue,
    ) -> Option<ErasedValue> {
        if let Some(slot) = self.slot(domain, key) {
            slot.update_id = None;
            return Some(mem::replace(&mut slot.value, value));
        }
        let slot = DomainEntry { value, update_id: None };
        self.domains.entry(domain.into()).or_default().insert(key.into(), slot);
        None
    }

    pub(crate) fn remove(&mut self, domain: &str, key: &str) -> Option<ErasedValue> {
        let keys = self.domains.get_mut(domain)?;
        let removed = keys.remove(key)?;
        if keys.is_empty() {
            self.domains.remove(domain);
        }
        Some(removed.value)
    }

    /// Starts an update of a value.
    pub(crate) fn begin(&mut self, domain: &str, key: &str) -> Option<(ErasedValue, u64)> {
        let update_id = self.last_update_id + 1;
        let slot = self.slot(domain, key)?;
        slot.update_id = Some(update_id);
        let value = slot.value.clone();
        self.last_update_id = update_id;
        Some((value, update_id))
    }

    /// Commits an update, and returns the previous value. If a concurrent write superseded the
    /// update, returns `value` as the error.
    pub(crate) fn commit(
        &mut self,
        domain: &str,
        key: &str,
        update_id: u64,
        value: ErasedValue,
    ) -> Result<ErasedValue, ErasedValue> {
        match self.slot(domain, key).filter(|slot| slot.update_id == Some(update_id)) {
            Some(slot) => Ok(mem::replace(&mut slot.value, value)),
            None => Err(value),
        }
    }

    /// Marks an update as ended, if it is still in progress.
    pub(crate) fn end(&mut self, domain: &str, key: &str, update_id: u64) {
        if let Some(slot) = self.slot(domain, key).filter(|slot| slot.update_id == Some(update_id))
        {
            slot.update_id = None;
        }
    }

    /// Removes all values.
    pub(crate) fn clear(&mut self) -> BTreeMap<Box<str>, BTreeMap<Box<str>, DomainEntry>> {
        mem::take(&mut self.domains)
    }

    fn slot(&mut self, domain: &str, key: &str) -> Option<&mut DomainEntry> {
        self.domains.get_mut(domain)?.get_mut(key)
    }
}

/// Values by their names.
#[derive(Debug, Default)]
pub(crate) struct UniqueNameTable(BTreeMap<Box<str>, ErasedValue>);

impl UniqueNameTable {
    /// Registers a value under an unused name. If the name is taken, the error is the type name of
    /// the existing value.
    pub(crate) fn register(&mut self, name: &str, value: ErasedValue) -> Result<(), &'static str> {
        match self.0.get(name) {
            Some(holder) => Err(holder.type_name()),
            None => {
                self.0.insert(name.into(), value);
                Ok(())
            }
        }
    }

    pub(crate) fn get(&self, name: &str) -> Option<&ErasedValue> {
        self.0.get(name)
    }

    /// Frees a name. Drop the returned value without holding the lock.
    pub(crate) fn unregister(&mut self, name: &str) -> Option<ErasedValue> {
        self.0.remove(name)
    }
}

/// The values of each key, in the order in which they were added.
#[derive(Debug, Default)]
pub(crate) struct SharedNameTable {
    keys: BTreeMap<Box<str>, BTreeMap<u64, ErasedValue>>,
    /// The id of the next value.
    next_id: u64,
}

impl SharedNameTable {
    /// Appends a value to a key. Returns the id needed to remove it.
    pub(crate) fn add(&mut self, key: &str, value: ErasedValue) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        self.keys.entry(key.into()).or_default().insert(id, value);
        id
    }

    pub(crate) fn values(&self, key: &str) -> impl Iterator<Item = &ErasedValue> {
        self.keys.get(key).into_iter().flat_map(BTreeMap::values)
    }

    pub(crate) fn count(&self, key: &str) -> usize {
        self.keys.get(key).map_or(0, BTreeMap::len)
    }

    /// Removes a value. Drop the returned value without holding the lock.
    pub(crate) fn remove(&mut self, key: &str, id: u64) -> Option<ErasedValue> {
        let values = self.keys.get_mut(key)?;
        let removed = values.remove(&id);
        if values.is_empty() {
            self.keys.remove(key);
        }
        removed
    }
}

/// A shared value of any type. `Debug` shows the name of that type.
#[derive(Clone)]
pub(crate) struct ErasedValue {
    value: Arc<dyn Any + Send + Sync>,
    type_name: &'static str,
}

impl ErasedValue {
    pub(crate) fn new<T: Send + Sync + 'static>(value: Arc<T>) -> Self {
        Self { value, type_name: type_name::<T>() }
    }

    /// The value, if it is of this type.
    pub(crate) fn get<T: Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        Arc::clone(&self.value).downcast().ok()
    }

    pub(crate) fn type_name(&self) -> &'static str {
        self.type_name
    }
}

impl fmt::Debug for ErasedValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.type_name)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    /// An update that was superseded by a write does not affect the next one.
    #[test]
    fn overtaken_update_does_not_affect_the_next() {
        let any_value = |number: i64| ErasedValue::new(Arc::new(number));
        let mut values = ValuesByDomain::default();
        assert!(values.begin("d", "k").is_none());
        values.put("d", "k", any_value(1));
        let (_, first) = values.begin("d", "k").unwrap();
        values.put("d", "k", any_value(2));
        assert!(!values.has_update_in_progress("d", "k"));

        let (value, second) = values.begin("d", "k").unwrap();
        assert_eq!(value.get().as_deref(), Some(&2_i64));
        values.end("d", "k", first);
        assert!(
            values.has_update_in_progress("d", "k") && !values.has_update_in_progress("d", "other")
        );
        assert!(values.commit("d", "k", first, any_value(3)).is_err());
        assert!(values.commit("d", "k", second, any_value(4)).is_ok());
        assert!(values.has_update_in_progress("d", "k"));
        values.end("d", "k", second);
        assert!(!values.has_update_in_progress("d", "k"));
        assert_eq!(values.get("d", "k").and_then(ErasedValue::get).as_deref(), Some(&4_i64));
    }
}
