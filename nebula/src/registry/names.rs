#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
//! Names with one value each.

use std::collections::BTreeMap;

use super::any_value::ErasedValue;

/// Values by their names.
#[derive(Debug, Default)]
pub(crate) struct UniqueNameTable(BTreeMap<Box<str>, ErasedValue>);

impl UniqueNameTable {
    /// Registers a value under a free name. If the name is taken, the error is the type of its
    /// value.
    pub(crate) fn take(&mut self, name: &str, value: ErasedValue) -> Result<(), &'static str> {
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
    pub(crate) fn free(&mut self, name: &str) -> Option<ErasedValue> {
        self.0.remove(name)
    }
}
