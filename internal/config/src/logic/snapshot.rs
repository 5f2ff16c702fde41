//! Immutable configuration snapshots, and planning of the next snapshot.
//!
//! Guarantee: planning has no side effects, and a plan is complete: each section was merged,
//! deserialized and validated. A rejected change has no effect.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use macula_selector::closest;
use toml::Table;

use super::error::{ConfigError, SectionId};
use super::given::{LayerValues, PLUGINS};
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
        let mut addressed = Vec::new();
        let mut patches = Vec::new();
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
        let mut checked = BTreeMap::new();
        let mut changed = Vec::new();
        for (part, section) in &sections {
            let node = layers.fold(part, section)?;
            for (layer, parts) in &patches {
                let mut written = parts.iter().filter(|(of, _)| of == part);
                written.try_for_each(|(_, it)| section.check_patch(part, it, *layer, &node))?;
            }
            let before = self.checked.get(part);
            let same = before.filter(|before| before.node.same(&node));
            if before.is_some() && same.is_none() {
                changed.push(part.clone());
            }
            let is_checked_alike =
                self.sections.get(part).is_some_and(|old| old.is_checked_like(section));
            let now = match same {
                // An unchanged section keeps the same `Arc`.
                Some(same) if is_checked_alike => CheckedSection { node, ..same.clone() },
                _ => section.check(part, node)?,
            };
            checked.insert(part.clone(), now);
        }
        let unused = unused(&layers, &checked);
        let new = unused.iter().filter(|key| !self.unused.contains(key)).cloned().collect();
        let version = self.version + 1;
        let after = Arc::new(Self { version, layers, sections, checked, unused });
        Ok(ConfigPlan { before: self, after, changed, unused: new })
    }

    /// Returns the value of a section, if it has this type.
    pub(crate) fn get<C: Send + Sync + 'static>(&self, part: &SectionId) -> Option<Arc<C>> {
        self.value(part)?.clone().downcast().ok()
    }

    pub(crate) fn value(&self, part: &SectionId) -> Option<&AnyConfig> {
        self.checked.get(part).map(|checked| &checked.value)
    }

    /// Returns the table of a section after merging all layers.
    pub(crate) fn table(&self, part: &SectionId) -> Option<Table> {
        self.checked.get(part).map(|checked| checked.node.to_table())
    }
}

/// Returns the unused keys, and the values for unknown sections.
fn unused(
    layers: &OverrideLayers,
    checked: &BTreeMap<SectionId, CheckedSection>,
) -> Vec<UnusedKey> {
    let mut all: Vec<UnusedKey> = checked.values().flat_map(|it| it.unused.clone()).collect();
    let unclaimed: BTreeSet<&SectionId> =
        layers.parts().filter(|part| !checked.contains_key(part)).collect();
    for part in unclaimed {
        let is_case_variant = checked.keys().any(|known| known.lower_case().as_ref() == Some(part));
        for node in layers.values_of(part) {
            if is_case_variant && node.origin.variable().is_some() {
                continue;
            }
            match part {
                SectionId::Plugin(name) => {
                    let key = KeyPath::Top.field(PLUGINS);
                    all.push(UnusedKey::new(&key.field(name), node, plugins(checked.keys())));
                }
                SectionId::Service => {
                    let ValueKind::Table(nodes) = &node.kind else { continue };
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
