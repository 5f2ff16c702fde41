//! Stores the values of each layer and merges them.
//!
//! Guarantee: later layers override earlier ones. Tables are merged key by key, to any depth; all
//! other values are replaced. The result of a custom merge of a section is final. Layers are stored
//! separately and merged again after each change, so that an update at run time is not lost when
//! the file is read again.
//!
//! Protocol: [`set`](OverrideLayers::set) stores the values of a layer. It replaces the previous
//! values of that layer, except at run time, where each update is merged over earlier ones.
//! [`fold`](OverrideLayers::fold) begins with the defaults in code and merges the layers. A custom
//! merge is called once for each layer, and at run time once for each update, in their order.
//!
//! Limits: 10 000 values for each layer. For a section with a custom merge, up to 64 updates are
//! stored separately. Beyond that, they are stored as their merged result, which includes the lower
//! layers: later changes of lower layers then have no effect on the section.

use std::collections::BTreeMap;

use super::error::{ConfigError, SectionId};
use super::given::LayerValues;
use super::location::{Layer, MAX_VALUES};
use super::section::{SectionDefinition, SectionDefinitions};
use super::value::ConfigValue;

/// The maximum number of separate updates of a section with a custom merge.
const MAX_KEPT: usize = 64;

/// The layers above the code.
#[derive(Clone, Default)]
pub(crate) struct OverrideLayers {
    /// The sections of each layer below run time.
    given: BTreeMap<Layer, BTreeMap<SectionId, ConfigValue>>,
    /// The values that were given with plugins added at run time. They override the start layer,
    /// and updates override them.
    added: BTreeMap<SectionId, ConfigValue>,
    updates: BTreeMap<SectionId, RuntimeUpdates>,
}

/// The updates of a section at run time.
#[derive(Clone, Default)]
struct RuntimeUpdates {
    /// The merged result of older updates, which includes all lower layers.
    base: Option<ConfigValue>,
    kept: Vec<ConfigValue>,
    /// Whether the values that were given with the plugin are among these updates, because they
    /// came after some of them.
    with_added: bool,
}

impl RuntimeUpdates {
    fn nodes(&self) -> impl Iterator<Item = &ConfigValue> {
        self.base.iter().chain(&self.kept)
    }
}

impl OverrideLayers {
    /// Stores the values of a layer.
    ///
    /// # Errors
    ///
    /// [`TooMany`](ConfigError::TooMany) at run time, if all updates together have too many values,
    /// and errors of a custom merge. The layers must not be used after an error.
    pub(crate) fn set(
        &mut self,
        given: LayerValues,
        sections: &SectionDefinitions,
    ) -> Result<(), ConfigError> {
        let LayerValues { layer, added, parts, .. } = given;
        if layer != Layer::Runtime && !added {
            self.given.insert(layer, parts);
            return Ok(());
        }
        for (part, node) in parts {
            if added {
                self.added.insert(part.clone(), node.clone());
                // The latest values override earlier updates.
                let Some(updates) = self.updates.get_mut(&part) else { continue };
                updates.with_added = true;
            }
            // With a custom merge, two updates cannot be combined in advance.
            let apart = sections.get(&part).is_some_and(SectionDefinition::has_merge);
            let kept = &mut self.updates.entry(part).or_default().kept;
            match kept.last_mut() {
                Some(last) if !apart => last.merge(node),
                _ => kept.push(node),
            }
        }
        let crowded = self.count() > MAX_VALUES;
        for (part, section) in sections.iter().filter(|(_, section)| section.has_merge()) {
            let kept = self.updates.get(part).map_or(0, |updates| updates.kept.len());
            if kept > MAX_KEPT || crowded && kept > 0 {
                let base = Some(self.fold(part, section)?);
                let folded = RuntimeUpdates { base, ..RuntimeUpdates::default() };
                self.updates.insert(part.clone(), folded);
            }
        }
        match self.count() {
            0..=MAX_VALUES => Ok(()),
            _ => Err(ConfigError::TooMany { layer: Layer::Runtime }),
        }
    }

    /// Returns the number of values in all updates.
    fn count(&self) -> usize {
        self.updates.values().flat_map(RuntimeUpdates::nodes).map(ConfigValue::count).sum()
    }

    /// Removes all updates at run time.
    pub(crate) fn reset(&mut self) {
        self.updates.clear();
    }

    /// Removes the updates of one section, and the values that were given with its plugin.
    pub(crate) fn forget(&mut self, part: &SectionId) {
        self.added.remove(part);
        self.updates.remove(part);
    }

    /// Applies the updates of a section to the section that replaces it.
    pub(crate) fn rebase_updates(&mut self, part: &SectionId) {
        if let Some(updates) = self.updates.get_mut(part) {
            updates.with_added |= updates.base.is_some();
            updates.kept.splice(..0, updates.base.take());
        }
    }

    /// Returns the values of a section after merging all layers.
    ///
    /// # Errors
    ///
    /// Errors of a custom merge, and exceeded limits.
    pub(crate) fn fold(
        &self,
        part: &SectionId,
        section: &SectionDefinition,
    ) -> Result<ConfigValue, ConfigError> {
        match self.updates.get(part) {
            Some(RuntimeUpdates { base: Some(base), kept, .. }) => {
                section.fold(part, Some(base), kept.iter())
            }
            _ => section.fold(part, None, self.values_of(part)),
        }
    }

    /// Returns the sections that have values in any layer.
    pub(crate) fn parts(&self) -> impl Iterator<Item = &SectionId> {
        let given = self.given.values().flat_map(BTreeMap::keys);
        given.chain(self.added.keys()).chain(self.updates.keys())
    }

    /// Returns the values of a section, from the first layer to the last.
    pub(crate) fn values_of(&self, part: &SectionId) -> impl Iterator<Item = &ConfigValue> {
        let lower = part.lower_case();
        let given = self.given.iter().filter_map(move |(layer, values)| {
            // Names in variables are always in lower case.
            let lower = lower.as_ref().filter(|_| *layer == Layer::Environment);
            values.get(part).or_else(|| values.get(lower?))
        });
        let updates = self.updates.get(part);
        let is_among = updates.is_some_and(|updates| updates.with_added);
        let added = self.added.get(part).filter(|_| !is_among);
        given.chain(added).chain(updates.into_iter().flat_map(RuntimeUpdates::nodes))
    }
}
