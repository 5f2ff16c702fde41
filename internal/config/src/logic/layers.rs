//! Stores the values of each layer and merges them.
//!
//! Guarantee: later layers override earlier ones. Tables are deep-merged; all other values are
//! replaced. The result of a section's custom merge is final. Layers are stored separately and
//! re-merged after each change, so that a runtime update survives a reload of the file.
//!
//! Protocol: [`set`](OverrideLayers::set) replaces the values of a layer, except in the runtime
//! layer, where each update is merged over earlier ones. [`fold`](OverrideLayers::fold) merges the
//! layers over the defaults from code. A custom merge is called once per layer and once per runtime
//! update, oldest update first.
//!
//! Limits: 10 000 values per layer. For a section with a custom merge, up to 64 updates are stored
//! separately. Beyond that they are compacted into their merged result, which includes the lower
//! layers, so later changes to lower layers no longer affect the section.

use std::collections::BTreeMap;

use super::error::{ConfigError, SectionId};
use super::given::LayerValues;
use super::location::{Layer, MAX_VALUES};
use super::section::{SectionDefinition, SectionDefinitions};
use super::value::ConfigValue;

/// The maximum number of separate updates of a section with a custom merge.
const MAX_SEPARATE_UPDATES: usize = 64;

/// The layers that override the defaults from code.
#[derive(Clone, Default)]
pub(crate) struct OverrideLayers {
    /// The sections of each layer below the runtime layer.
    given: BTreeMap<Layer, BTreeMap<SectionId, ConfigValue>>,
    /// The values supplied with plugins added at runtime. They take precedence over the start
    /// layer, but not over runtime updates.
    added: BTreeMap<SectionId, ConfigValue>,
    updates: BTreeMap<SectionId, RuntimeUpdates>,
}

/// The runtime updates of a section.
#[derive(Clone, Default)]
struct RuntimeUpdates {
    /// The merged result of older updates, which includes all lower layers.
    base: Option<ConfigValue>,
    kept: Vec<ConfigValue>,
    /// Whether these updates include the values supplied with the plugin, because those values
    /// arrived after some of the updates.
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
            if kept > MAX_SEPARATE_UPDATES || crowded && kept > 0 {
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

    /// Removes all runtime updates.
    pub(crate) fn reset(&mut self) {
        self.updates.clear();
    }

    /// Removes the updates of one section, and the values supplied with its plugin.
    pub(crate) fn forget(&mut self, part: &SectionId) {
        self.added.remove(part);
        self.updates.remove(part);
    }

    /// Rebases the runtime updates of a replaced section onto its replacement.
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

    /// Returns the values of a section, from the lowest-precedence layer to the highest.
    pub(crate) fn values_of(&self, part: &SectionId) -> impl Iterator<Item = &ConfigValue> {
        let lower = part.lower_case();
        let given = self.given.iter().filter_map(move |(layer, values)| {
            // Names from environment variables are always lowercased.
            let lower = lower.as_ref().filter(|_| *layer == Layer::Environment);
            values.get(part).or_else(|| values.get(lower?))
        });
        let updates = self.updates.get(part);
        let is_among = updates.is_some_and(|updates| updates.with_added);
        let added = self.added.get(part).filter(|_| !is_among);
        given.chain(added).chain(updates.into_iter().flat_map(RuntimeUpdates::nodes))
    }
}
