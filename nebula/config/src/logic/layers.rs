//! Stores the values of each layer and merges them.
//!
//! A *layer* is one source of values, and a *section* is the part of it that configures the service
//! or one plugin. In rising precedence: the defaults from code, the file, the environment, the
//! values given at the start, the values supplied with an added plugin, and runtime updates.
//!
//! Guarantee: later layers override earlier ones. Tables are deep-merged; all other values are
//! replaced, and so is another variant of an enum ([`typed_merge`](super::typed_merge)). Layers are
//! stored separately and re-merged after each change, so that a runtime update survives a reload of
//! the file.
//!
//! Protocol: [`set`](OverrideLayers::set) replaces the values of a layer, except in the runtime
//! layer, where each update is merged over earlier ones.
//! [`merge_layers`](OverrideLayers::merge_layers) merges the layers over the defaults from code.
//!
//! A section may have a *custom merge*: a function of the application, whose result is final. It is
//! called once per layer and once per runtime update, oldest update first.
//!
//! Limits: 10 000 values per layer. For a section with a custom merge, up to 64 updates are stored
//! separately. Beyond that they are compacted into their merged result, which includes the lower
//! layers, so later changes to lower layers no longer affect the section.

use std::collections::BTreeMap;

use super::error::{ConfigError, SectionId};
use super::layer_values::LayerValues;
use super::location::{Layer, MAX_VALUES};
use super::section::{SectionDefinition, SectionDefinitions};
use super::value::ConfigValue;

/// The maximum number of separate updates of a section with a custom merge.
const MAX_SEPARATE_UPDATES: usize = 64;

/// The layers that override the defaults from code.
#[derive(Clone, Default)]
pub(crate) struct OverrideLayers {
    /// The sections of each layer below the runtime layer.
    layer_values: BTreeMap<Layer, BTreeMap<SectionId, ConfigValue>>,
    /// The values supplied with plugins added at runtime. They take precedence over the start
    /// layer, but not over runtime updates.
    added_plugin_values: BTreeMap<SectionId, ConfigValue>,
    updates: BTreeMap<SectionId, RuntimeUpdates>,
}

/// The runtime updates of a section.
#[derive(Clone, Default)]
struct RuntimeUpdates {
    /// The result of the last compaction: the older updates, merged over all lower layers.
    base: Option<ConfigValue>,
    /// The updates since then, oldest first. Without a custom merge, they are combined on arrival.
    uncompacted: Vec<ConfigValue>,
    /// Whether these updates include the values supplied with the plugin, because those values
    /// arrived after some of the updates.
    includes_plugin_values: bool,
}

impl RuntimeUpdates {
    fn values(&self) -> impl Iterator<Item = &ConfigValue> {
        self.base.iter().chain(&self.uncompacted)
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
        layer_values: LayerValues,
        sections: &SectionDefinitions,
    ) -> Result<(), ConfigError> {
        let LayerValues { layer, from_added_plugin, by_section, .. } = layer_values;
        if layer != Layer::Runtime && !from_added_plugin {
            self.layer_values.insert(layer, by_section);
            return Ok(());
        }

        for (section_id, value) in by_section {
            if from_added_plugin {
                self.added_plugin_values.insert(section_id.clone(), value.clone());
                // The plugin's values rank below runtime updates, but must override those that
                // arrived earlier. If there are any, the values are also stored as an update.
                let Some(updates) = self.updates.get_mut(&section_id) else { continue };
                updates.includes_plugin_values = true;
            }
            self.add_update(&section_id, value, sections.get(&section_id));
        }

        self.compact_updates(sections)?;
        if self.runtime_value_count() > MAX_VALUES {
            return Err(ConfigError::TooMany { layer: Layer::Runtime });
        }
        Ok(())
    }

    /// Bounds the updates of the sections with a custom merge, which accumulate because they cannot
    /// be combined in advance. At a limit, a section's updates are replaced by its merged result.
    fn compact_updates(&mut self, sections: &SectionDefinitions) -> Result<(), ConfigError> {
        let has_too_many_values = self.runtime_value_count() > MAX_VALUES;
        for (section_id, section) in
            sections.iter().filter(|(_, section)| section.has_custom_merge())
        {
            let uncompacted =
                self.updates.get(section_id).map_or(0, |updates| updates.uncompacted.len());
            if uncompacted > MAX_SEPARATE_UPDATES || (has_too_many_values && uncompacted > 0) {
                let base = Some(self.merge_layers(section_id, section)?);
                let compacted = RuntimeUpdates { base, ..RuntimeUpdates::default() };
                self.updates.insert(section_id.clone(), compacted);
            }
        }
        Ok(())
    }

    /// Stores a runtime update, combined with the previous ones if possible.
    fn add_update(
        &mut self,
        section_id: &SectionId,
        update: ConfigValue,
        section: Option<&SectionDefinition>,
    ) {
        // With a custom merge, two updates cannot be combined in advance.
        let can_combine = !section.is_some_and(SectionDefinition::has_custom_merge);
        // The whole section including this update, or `None` if a plain deep merge suffices.
        let typed = section.filter(|_| can_combine).and_then(|section| {
            section.merge_by_type(&Vec::from_iter(self.values_of(section_id).chain([&update])))
        });

        let uncompacted = &mut self.updates.entry(section_id.clone()).or_default().uncompacted;
        match (uncompacted.last_mut(), typed) {
            // A plain merge would keep the variant or the alias of an earlier update, so the
            // runtime values of the type-aware merge replace all earlier updates.
            (Some(_), Some(mut merged)) => {
                merged.retain_from(Layer::Runtime);
                *uncompacted = vec![merged];
            }
            (Some(last), None) if can_combine => last.merge(update),
            _ => uncompacted.push(update),
        }
    }

    /// Returns the number of values in all updates.
    fn runtime_value_count(&self) -> usize {
        self.updates.values().flat_map(RuntimeUpdates::values).map(ConfigValue::count).sum()
    }

    /// Removes all runtime updates.
    pub(crate) fn reset(&mut self) {
        self.updates.clear();
    }

    /// Removes the updates of one section, and the values supplied with its plugin.
    pub(crate) fn remove_section(&mut self, section_id: &SectionId) {
        self.added_plugin_values.remove(section_id);
        self.updates.remove(section_id);
    }

    /// Keeps the runtime updates of a section whose definition was replaced. A compacted `base`
    /// would hide the new defaults, so it becomes the oldest update, and is merged over them.
    pub(crate) fn rebase_updates(&mut self, section_id: &SectionId) {
        if let Some(updates) = self.updates.get_mut(section_id) {
            // `base` contains all lower layers, and therefore the values supplied with the plugin.
            updates.includes_plugin_values |= updates.base.is_some();
            updates.uncompacted.splice(..0, updates.base.take());
        }
    }

    /// Returns the values of a section after merging all layers.
    ///
    /// # Errors
    ///
    /// Errors of a custom merge, and exceeded limits.
    pub(crate) fn merge_layers(
        &self,
        section_id: &SectionId,
        section: &SectionDefinition,
    ) -> Result<ConfigValue, ConfigError> {
        match self.updates.get(section_id) {
            Some(RuntimeUpdates { base: Some(base), uncompacted, .. }) => {
                section.merge_layers(section_id, Some(base), uncompacted.iter())
            }
            _ => section.merge_layers(section_id, None, self.values_of(section_id)),
        }
    }

    /// Returns the sections that have values in any layer.
    pub(crate) fn section_ids(&self) -> impl Iterator<Item = &SectionId> {
        let layer_values = self.layer_values.values().flat_map(BTreeMap::keys);
        layer_values.chain(self.added_plugin_values.keys()).chain(self.updates.keys())
    }

    /// Returns the values of a section, from the lowest-precedence layer to the highest.
    pub(crate) fn values_of(&self, section_id: &SectionId) -> impl Iterator<Item = &ConfigValue> {
        let lowercase_id = section_id.lowercased();
        let layer_values = self.layer_values.iter().filter_map(move |(layer, values)| {
            // Names from environment variables are always lowercased.
            let lowercase_id = lowercase_id.as_ref().filter(|_| *layer == Layer::Environment);
            values.get(section_id).or_else(|| values.get(lowercase_id?))
        });

        let updates = self.updates.get(section_id);
        let is_in_updates = updates.is_some_and(|updates| updates.includes_plugin_values);
        let added = self.added_plugin_values.get(section_id).filter(|_| !is_in_updates);
        layer_values.chain(added).chain(updates.into_iter().flat_map(RuntimeUpdates::values))
    }
}
