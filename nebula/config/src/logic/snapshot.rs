//! Immutable configuration snapshots, and planning of the next snapshot.
//!
//! Guarantee: planning has no side effects, and a plan is complete: each section was merged,
//! deserialized and validated. A rejected change has no effect.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use macula_selector::closest;
use toml::Table;

use super::error::{ConfigError, SectionId};
use super::layer_values::{LayerValues, PLUGINS_KEY};
use super::layers::OverrideLayers;
use super::location::KeyPath;
use super::reader::UnusedKey;
use super::section::{AnyConfig, CheckedSection, SectionDefinition, SectionDefinitions};
use super::value::ValueKind;

/// A change of a configuration.
pub enum ConfigChange {
    /// Sets the values of a layer. A runtime update is applied on top of earlier updates.
    Layer(LayerValues),
    /// Removes all runtime updates.
    Reset,
    /// Replaces the sections after the plugins have changed. For removed sections, drops the
    /// updates and the values supplied with their plugins.
    Sections(SectionDefinitions),
}

/// A snapshot of a configuration.
#[derive(Clone, Default)]
pub(crate) struct ConfigSnapshot {
    pub(crate) version: u64,
    layers: OverrideLayers,
    pub(crate) sections: SectionDefinitions,
    checked: BTreeMap<SectionId, CheckedSection>,
    unused: Vec<UnusedKey>,
}

/// A validated change, which can be committed and then rolled back.
pub struct ConfigPlan {
    pub(crate) before: Arc<ConfigSnapshot>,
    pub(crate) after: Arc<ConfigSnapshot>,
    changed: Vec<SectionId>,
    /// The newly unused keys, which are logged on commit.
    pub(crate) unused: Vec<UnusedKey>,
}

impl ConfigPlan {
    /// Returns the existing sections whose values change. Their plugins must be notified.
    pub fn changed(&self) -> &[SectionId] {
        &self.changed
    }
}

impl ConfigSnapshot {
    /// Plans `changes`, applied sequentially.
    ///
    /// # Errors
    ///
    /// The first error in the new state.
    pub(crate) fn plan(
        self: Arc<Self>,
        changes: Vec<ConfigChange>,
    ) -> Result<ConfigPlan, ConfigError> {
        let mut layers = self.layers.clone();
        let mut sections = self.sections.clone();
        let mut configured_plugins = Vec::new();
        let mut patches = Vec::new();
        for change in changes {
            match change {
                ConfigChange::Layer(mut layer_values) => {
                    patches
                        .push((layer_values.layer, std::mem::take(&mut layer_values.serialized)));
                    configured_plugins.extend(layer_values.configured_plugins());
                    layers.set(layer_values, &sections)?;
                }
                ConfigChange::Reset => layers.reset(),
                ConfigChange::Sections(new) => {
                    let removed =
                        sections.keys().filter(|section_id| !new.contains_key(section_id));
                    removed.for_each(|section_id| layers.remove_section(section_id));
                    let is_replaced = |section_id: &_, section: &SectionDefinition| {
                        sections.get(section_id).is_some_and(|old| !old.has_same_validator(section))
                    };
                    let replaced =
                        new.iter().filter(|(section_id, section)| is_replaced(section_id, section));
                    replaced.for_each(|(section_id, _)| layers.rebase_updates(section_id));
                    sections = new;
                }
            }
        }
        for (name, origin) in configured_plugins {
            if !sections.contains_key(&SectionId::Plugin(Arc::clone(&name))) {
                let names = || plugin_names(sections.keys());
                return Err(ConfigError::UnknownPlugin {
                    key: KeyPath::Root.field(PLUGINS_KEY).field(&name).to_string(),
                    origin: Box::new(origin),
                    close: closest(&name, names()),
                    known: names().map(str::to_owned).collect(),
                });
            }
        }
        let mut checked = BTreeMap::new();
        let mut changed = Vec::new();
        for (section_id, section) in &sections {
            let config_value = layers.merge_layers(section_id, section)?;
            for (layer, by_section) in &patches {
                let mut serialized = by_section.iter().filter(|(id, _)| id == section_id);
                serialized.try_for_each(|(_, it)| {
                    section.check_patch(section_id, it, *layer, &config_value)
                })?;
            }
            let before = self.checked.get(section_id);
            let unchanged = before.filter(|before| before.config_value.value_eq(&config_value));
            if before.is_some() && unchanged.is_none() {
                changed.push(section_id.clone());
            }
            let has_same_validator =
                self.sections.get(section_id).is_some_and(|old| old.has_same_validator(section));
            let checked_section = match unchanged {
                // An unchanged section keeps the same `Arc`.
                Some(unchanged) if has_same_validator => {
                    CheckedSection { config_value, ..unchanged.clone() }
                }
                _ => section.check(section_id, config_value)?,
            };
            checked.insert(section_id.clone(), checked_section);
        }
        let unused = find_unused_keys(&layers, &checked);
        let newly_unused =
            unused.iter().filter(|key| !self.unused.contains(key)).cloned().collect();
        let version = self.version + 1;
        let after = Arc::new(Self { version, layers, sections, checked, unused });
        Ok(ConfigPlan { before: self, after, changed, unused: newly_unused })
    }

    /// Returns the value of a section, if it has this type.
    pub(crate) fn get<C: Send + Sync + 'static>(&self, section_id: &SectionId) -> Option<Arc<C>> {
        self.value(section_id)?.clone().downcast().ok()
    }

    pub(crate) fn value(&self, section_id: &SectionId) -> Option<&AnyConfig> {
        self.checked.get(section_id).map(|checked| &checked.value)
    }

    /// Returns the table of a section after merging all layers.
    pub(crate) fn table(&self, section_id: &SectionId) -> Option<Table> {
        self.checked.get(section_id).map(|checked| checked.config_value.to_table())
    }
}

/// Returns the unused keys, and the values for unknown sections.
fn find_unused_keys(
    layers: &OverrideLayers,
    checked: &BTreeMap<SectionId, CheckedSection>,
) -> Vec<UnusedKey> {
    let mut unused_keys: Vec<UnusedKey> =
        checked.values().flat_map(|it| it.unused.clone()).collect();
    let unknown_sections: BTreeSet<&SectionId> =
        layers.section_ids().filter(|section_id| !checked.contains_key(section_id)).collect();
    for section_id in unknown_sections {
        let is_case_variant =
            checked.keys().any(|known| known.lowercased().as_ref() == Some(section_id));
        for config_value in layers.values_of(section_id) {
            if is_case_variant && config_value.origin.variable().is_some() {
                continue;
            }
            match section_id {
                SectionId::Plugin(name) => {
                    let key = KeyPath::Root.field(PLUGINS_KEY);
                    unused_keys.push(UnusedKey::new(
                        &key.field(name),
                        config_value,
                        plugin_names(checked.keys()),
                    ));
                }
                SectionId::Service => {
                    let ValueKind::Table(children) = &config_value.kind else { continue };
                    let keys = children.iter();
                    unused_keys.extend(keys.map(|(name, config_value)| {
                        UnusedKey::new(
                            &KeyPath::Root.field(name),
                            config_value,
                            [PLUGINS_KEY].into_iter(),
                        )
                    }));
                }
            }
        }
    }
    unused_keys
}

/// Returns the names of the plugins among these sections.
fn plugin_names<'p>(ids: impl Iterator<Item = &'p SectionId>) -> impl Iterator<Item = &'p str> {
    ids.filter_map(|section_id| match section_id {
        SectionId::Plugin(name) => Some(&**name),
        SectionId::Service => None,
    })
}
