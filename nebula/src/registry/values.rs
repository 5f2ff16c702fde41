#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
//! Values by domain and key, with the updates that are in progress.
//!
//! An update that runs application code has a number, which is stored beside the value until it
//! ends. Any other write of the value removes the number, and the update then has no effect.

use std::collections::BTreeMap;
use std::mem;

use super::any_value::ErasedValue;

/// The values of a node. Drop the values that its functions return without holding the lock.
#[derive(Debug, Default)]
pub(crate) struct ValuesByDomain {
    /// By domain, then by key. No domain is empty.
    domains: BTreeMap<Box<str>, BTreeMap<Box<str>, DomainEntry>>,
    /// The number of the latest update.
    latest: u64,
}

#[derive(Debug)]
pub(crate) struct DomainEntry {
    value: ErasedValue,
    update: Option<u64>,
}

impl ValuesByDomain {
    pub(crate) fn get(&self, domain: &str, key: &str) -> Option<&ErasedValue> {
        Some(&self.domains.get(domain)?.get(key)?.value)
    }

    /// Whether an update of the value is in progress.
    pub(crate) fn is_changing(&self, domain: &str, key: &str) -> bool {
        let slot = self.domains.get(domain).and_then(|keys| keys.get(key));
        slot.is_some_and(|slot| slot.update.is_some())
    }

    /// Stores a value and returns the previous one.
    pub(crate) fn put(
        &mut self,
        domain: &str,
        key: &str,
        value: ErasedValue,
    ) -> Option<ErasedValue> {
        if let Some(slot) = self.slot(domain, key) {
            slot.update = None;
            return Some(mem::replace(&mut slot.value, value));
        }
        let slot = DomainEntry { value, update: None };
        self.domains.entry(domain.into()).or_default().insert(key.into(), slot);
        None
    }

    pub(crate) fn remove(&mut self, domain: &str, key: &str) -> Option<ErasedValue> {
        let keys = self.domains.get_mut(domain)?;
        let gone = keys.remove(key)?;
        if keys.is_empty() {
            self.domains.remove(domain);
        }
        Some(gone.value)
    }

    /// Starts an update of a value.
    pub(crate) fn begin(&mut self, domain: &str, key: &str) -> Option<(ErasedValue, u64)> {
        let update = self.latest + 1;
        let slot = self.slot(domain, key)?;
        slot.update = Some(update);
        let value = slot.value.clone();
        self.latest = update;
        Some((value, update))
    }

    /// Ends an update with a new value. Returns the previous value, or the new one as an error if
    /// the update was overtaken.
    pub(crate) fn commit(
        &mut self,
        domain: &str,
        key: &str,
        update: u64,
        value: ErasedValue,
    ) -> Result<ErasedValue, ErasedValue> {
        match self.slot(domain, key).filter(|slot| slot.update == Some(update)) {
            Some(slot) => Ok(mem::replace(&mut slot.value, value)),
            None => Err(value),
        }
    }

    /// Marks an update as ended, if it is still in progress.
    pub(crate) fn end(&mut self, domain: &str, key: &str, update: u64) {
        if let Some(slot) = self.slot(domain, key).filter(|slot| slot.update == Some(update)) {
            slot.update = None;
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    /// An update that was overtaken does not affect the next one.
    #[test]
    fn overtaken_update_does_not_affect_the_next() {
        let any_value = |number: i64| ErasedValue::new(Arc::new(number));
        let mut values = ValuesByDomain::default();
        assert!(values.begin("d", "k").is_none());
        values.put("d", "k", any_value(1));
        let (_, first) = values.begin("d", "k").unwrap();
        values.put("d", "k", any_value(2));
        assert!(!values.is_changing("d", "k"));

        let (value, second) = values.begin("d", "k").unwrap();
        assert_eq!(value.get().as_deref(), Some(&2_i64));
        values.end("d", "k", first);
        assert!(values.is_changing("d", "k") && !values.is_changing("d", "other"));
        assert!(values.commit("d", "k", first, any_value(3)).is_err());
        assert!(values.commit("d", "k", second, any_value(4)).is_ok());
        assert!(values.is_changing("d", "k"));
        values.end("d", "k", second);
        assert!(!values.is_changing("d", "k"));
        assert_eq!(values.get("d", "k").and_then(ErasedValue::get).as_deref(), Some(&4_i64));
    }
}
