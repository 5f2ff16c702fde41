//! Contains an immutable snapshot of a configuration, and plans the next one.
//!
//! Guarantee: planning changes nothing, and a plan is complete: each section was merged,
//! deserialized and validated. A refused change has no effect.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::sync::Arc;

use macula::sorted::{SortedMap, SortedSet};
use toml::Table;

use super::error::{ConfigError, SectionId};
use super::given::{LayerValues, PLUGINS};
use super::key::KeyPath;
use super::layers::OverrideLayers;
use super::node::{ValueContent, ValueWithOrigin};
use super::section::{AnyConfig, SectionDefinition};
use super::unused::UnusedKey;
use crate::cluster::closest;

/// All sections of a configuration.
pub(crate) type SectionDefinitions = SortedMap<SectionId, SectionDefinition>;

/// A change of a configuration.
pub(crate) enum ConfigChange {
    /// Sets the values of a layer. At run time, they are added to earlier updates.
    Layer(LayerValues),
    /// Removes all updates at run time.
    Reset,
    /// Replaces the sections, because the plugins have changed. Removes the updates of removed
    /// sections and the values that were given with their plugins.
    Sections(SectionDefinitions),
}

/// A snapshot of a configuration.
pub(super) struct ConfigSnapshot {
    pub(super) version: u64,
    layers: OverrideLayers,
    sections: SectionDefinitions,
    folded: SortedMap<SectionId, MergedSection>,
    unused: Vec<UnusedKey>,
}

/// A section after merging all layers.
#[derive(Clone)]
struct MergedSection {
    node: ValueWithOrigin,
    value: AnyConfig,
    unused: Vec<UnusedKey>,
}

/// The result of [`ConfigSnapshot::plan`].
pub(super) struct ChangePlanResult {
    pub(super) state: ConfigSnapshot,
    /// The existing sections whose values have changed.
    pub(super) changed: Vec<SectionId>,
    /// The new unused keys.
    pub(super) unused: Vec<UnusedKey>,
}

impl ConfigSnapshot {
    /// Creates a state without sections and layers.
    pub(super) fn empty() -> Self {
        Self {
            version: 0,
            layers: OverrideLayers::default(),
            sections: SectionDefinitions::new(),
            folded: SortedMap::new(),
            unused: Vec::new(),
        }
    }

    /// Returns the state after these changes, which are applied in their order.
    ///
    /// # Errors
    ///
    /// The first error in the new state.
    pub(super) fn plan(&self, changes: Vec<ConfigChange>) -> Result<ChangePlanResult, ConfigError> {
        let (mut layers, mut sections) = (self.layers.clone(), self.sections.clone());
        let (mut addressed, mut patches) = (Vec::new(), Vec::new());
        for change in changes {
            match change {
                ConfigChange::Layer(mut given) => {
                    patches.push((given.layer, std::mem::take(&mut given.written)));
                    addressed.extend(given.for_plugins());
                    layers.set(given, &sections)?;
                }
                ConfigChange::Reset => layers.reset(),
                ConfigChange::Sections(new) => {
                    let gone = sections.keys().filter(|part| !new.contains_key(part));
                    gone.for_each(|part| layers.forget(part));
                    let is_other = |part: &_, section: &SectionDefinition| {
                        sections.get(part).is_some_and(|old| !old.is_checked_like(section))
                    };
                    let others = new.iter().filter(|(part, section)| is_other(part, section));
                    others.for_each(|(part, _)| layers.rebase_updates(part));
                    sections = new;
                }
            }
        }
        for (name, origin) in addressed {
            if !sections.contains_key(&SectionId::Plugin(Arc::clone(&name))) {
                let names = || plugins(sections.keys());
                return Err(ConfigError::UnknownPlugin {
                    key: KeyPath::Top.field(PLUGINS).field(&name).to_string(),
                    origin: Box::new(origin),
                    close: closest(&name, names()),
                    known: names().map(str::to_owned).collect(),
                });
            }
        }
        let mut folded = SortedMap::new();
        let mut changed = Vec::new();
        for (part, section) in &sections {
            let node = layers.fold(part, section)?;
            for (layer, parts) in &patches {
                let mut written = parts.iter().filter(|(of, _)| of == part);
                written.try_for_each(|(_, it)| section.check_patch(part, it, *layer, &node))?;
            }
            let (now, differs) = self.refold(part, section, node)?;
            if differs {
                changed.push(part.clone());
            }
            folded.insert(part.clone(), now);
        }
        let unused = unused(&layers, &folded);
        let new = unused.iter().filter(|key| !self.unused.contains(key)).cloned().collect();
        let version = self.version + 1;
        let state = Self { version, layers, sections, folded, unused };
        Ok(ChangePlanResult { state, changed, unused: new })
    }

    /// Returns a section after a change, and whether it existed before with other values. An
    /// unchanged section keeps the same `Arc`.
    fn refold(
        &self,
        part: &SectionId,
        section: &SectionDefinition,
        node: ValueWithOrigin,
    ) -> Result<(MergedSection, bool), ConfigError> {
        let before = self.folded.get(part).zip(self.sections.get(part));
        let is_same = before.is_some_and(|(folded, _)| folded.node.same(&node));
        match before {
            Some((folded, checked)) if is_same && checked.is_checked_like(section) => {
                Ok((MergedSection { node, ..folded.clone() }, false))
            }
            _ => {
                let (value, unused) = section.check(part, &node)?;
                Ok((MergedSection { node, value, unused }, before.is_some() && !is_same))
            }
        }
    }

    /// Copies the state with another version.
    pub(super) fn with_version(&self, version: u64) -> Self {
        Self {
            version,
            layers: self.layers.clone(),
            sections: self.sections.clone(),
            folded: self.folded.clone(),
            unused: self.unused.clone(),
        }
    }

    pub(super) fn value(&self, part: &SectionId) -> Option<&AnyConfig> {
        self.folded.get(part).map(|folded| &folded.value)
    }

    pub(super) fn sections(&self) -> &SectionDefinitions {
        &self.sections
    }

    /// Returns the table of a section after merging all layers.
    pub(super) fn table(&self, part: &SectionId) -> Option<Table> {
        self.folded.get(part).map(|folded| folded.node.to_table())
    }
}

/// Returns the unused keys, and the values for unknown sections.
fn unused(layers: &OverrideLayers, folded: &SortedMap<SectionId, MergedSection>) -> Vec<UnusedKey> {
    let mut all: Vec<UnusedKey> = folded.values().flat_map(|f| f.unused.clone()).collect();
    let unclaimed: SortedSet<&SectionId> =
        layers.parts().filter(|part| !folded.contains_key(part)).collect();
    for part in unclaimed {
        let is_case_variant = folded.keys().any(|known| known.lower_case().as_ref() == Some(part));
        for node in layers.values_of(part) {
            if is_case_variant && node.origin.variable().is_some() {
                continue;
            }
            match part {
                SectionId::Plugin(name) => {
                    let key = KeyPath::Top.field(PLUGINS);
                    all.push(UnusedKey::new(&key.field(name), node, plugins(folded.keys())));
                }
                SectionId::Service => {
                    let ValueContent::Table(nodes) = &node.kind else { continue };
                    let keys = nodes.iter();
                    all.extend(keys.map(|(name, node)| {
                        UnusedKey::new(&KeyPath::Top.field(name), node, [PLUGINS].into_iter())
                    }));
                }
            }
        }
    }
    all
}

/// Returns the names of the plugins among these sections.
fn plugins<'p>(parts: impl Iterator<Item = &'p SectionId>) -> impl Iterator<Item = &'p str> {
    parts.filter_map(|part| match part {
        SectionId::Plugin(name) => Some(&**name),
        SectionId::Service => None,
    })
}

/// Returns the value of a section, if it has this type.
pub(super) fn typed<C: Send + Sync + 'static>(
    state: &ConfigSnapshot,
    part: &SectionId,
) -> Option<Arc<C>> {
    state.value(part).and_then(|value| value.clone().downcast().ok())
}
