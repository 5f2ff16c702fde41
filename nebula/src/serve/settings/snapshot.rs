//! An immutable configuration, and the computation of the next one.
//!
//! Guarantee: applying changes has no side effects, and each section of the result
//! is deserialized and validated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use macula_selector::suggestion;

use super::error::ConfigError;
use super::schema::{Checked, PLUGINS_KEY, Schema, SectionId};
use super::sources::{Patch, Sources, check_limits, check_reserved};
use super::tree::{Key, Kind, Origin, Setting};

/// A change of a configuration. The layers of one snapshot must arrive from lowest to highest.
pub(crate) enum ConfigChange {
    /// Sets the schema of a section. Without one, the section goes, and with it its updates and the
    /// values that were supplied with its plugin.
    Schema(SectionId, Option<Schema>),
    Sources(Box<Sources>),
    /// The values supplied at the start of the service.
    Start(Patch),
    /// The values supplied with an added plugin: its section, without `[plugins.<name>]`.
    Plugin(SectionId, Patch),
    /// A runtime update, which applies on top of earlier ones.
    Update(Patch),
    /// Removes all runtime updates.
    Reset,
}

/// The values of one layer, by section.
type Layer = BTreeMap<SectionId, Setting>;

#[derive(Clone, Default)]
pub(super) struct Snapshot {
    schemas: BTreeMap<SectionId, Arc<Schema>>,
    file: Layer,
    environment: Layer,
    start: Layer,
    added_plugins: Layer,
    /// All runtime updates, merged with each other.
    updates: Layer,
    /// The rank of the latest layer or update.
    rank: u64,
    pub(super) sections: BTreeMap<SectionId, Checked>,
}

impl Snapshot {
    /// Returns the snapshot after `changes`, or the first error in it.
    pub(super) fn apply(&self, changes: Vec<ConfigChange>) -> Result<Self, ConfigError> {
        let mut next = self.clone();
        let mut touched = BTreeSet::new();
        for change in changes {
            touched.extend(next.record(change)?);
        }

        for id in touched {
            let Some(schema) = next.schemas.get(&id) else { continue };
            let checked = schema.check(&id, next.layers_of(&id))?;
            // Watchers compare by identity, so an unchanged section keeps its value.
            if next.sections.get(&id).is_none_or(|before| before.table != checked.table) {
                next.sections.insert(id, checked);
            }
        }
        Ok(next)
    }

    /// Stores a change, and returns the sections that it may affect.
    fn record(&mut self, change: ConfigChange) -> Result<Vec<SectionId>, ConfigError> {
        match change {
            ConfigChange::Schema(id, schema) => {
                self.sections.remove(&id);
                if let Some(schema) = schema {
                    self.schemas.insert(id.clone(), Arc::new(schema));
                } else {
                    self.schemas.remove(&id);
                    self.added_plugins.remove(&id);
                    self.updates.remove(&id);
                }
                Ok(vec![id])
            }
            ConfigChange::Sources(sources) => {
                self.file = self.split(sources.file)?;
                self.environment = self.split(sources.environment)?;
                self.known_sections(&self.file)?;
                self.check_environment()?;
                Ok(self.schemas.keys().cloned().collect())
            }
            ConfigChange::Start(patch) => {
                self.start = self.split(patch.parse(&Origin::new("the startup values"))?)?;
                self.known_sections(&self.start)
            }
            ConfigChange::Plugin(id, patch) => {
                let mut values = patch.parse(&Origin::new("the startup values"))?;
                self.rank += 1;
                values.set_rank(self.rank);
                self.added_plugins.insert(id, values);
                self.known_sections(&self.added_plugins)
            }
            ConfigChange::Update(patch) => self.record_update(patch),
            ConfigChange::Reset => Ok(std::mem::take(&mut self.updates).into_keys().collect()),
        }
    }

    fn record_update(&mut self, patch: Patch) -> Result<Vec<SectionId>, ConfigError> {
        let origin = Origin::new("a runtime update");
        let update = self.split(patch.parse(&origin)?)?;
        let touched = self.known_sections(&update)?;
        for (id, values) in update {
            match self.updates.get_mut(&id) {
                Some(earlier) => {
                    earlier.merge(values);
                    check_limits(earlier, &origin)?;
                }
                None => drop(self.updates.insert(id, values)),
            }
        }
        Ok(touched)
    }

    /// Ranks a document above all earlier ones, and splits it into its sections.
    fn split(&mut self, mut document: Setting) -> Result<Layer, ConfigError> {
        check_reserved(&document)?;
        self.rank += 1;
        document.set_rank(self.rank);

        let mut layer = Layer::new();
        if let Kind::Table(table) = &mut document.kind
            && let Some(plugins) = table.remove(PLUGINS_KEY)
        {
            let Kind::Table(sections) = plugins.kind else {
                let cause = "expected one section per plugin, such as `[plugins.rate_limit]`";
                return Err(ConfigError::invalid(&Key(PLUGINS_KEY.into()), &plugins, cause));
            };
            for (name, section) in sections {
                let id = SectionId::Plugin(name.into());
                if !matches!(section.kind, Kind::Table(_)) {
                    return Err(ConfigError::invalid(&id.key(), &section, "expected a table"));
                }
                layer.insert(id, section);
            }
        }

        // What remains belongs to the service.
        let Some((name, entry)) = document.entries().next() else { return Ok(layer) };
        if !self.schemas.contains_key(&SectionId::Service) {
            let key = Key::default().field(name);
            return Err(ConfigError::unknown(&key, &entry.origin, &[PLUGINS_KEY.into()]));
        }
        layer.insert(SectionId::Service, document);
        Ok(layer)
    }

    /// Returns the sections of a layer. Fails if one of them has no schema.
    fn known_sections(&self, layer: &Layer) -> Result<Vec<SectionId>, ConfigError> {
        match layer.iter().find(|(id, _)| !self.schemas.contains_key(id)) {
            Some((id, values)) => Err(self.unknown_plugin(id, &values.origin)),
            None => Ok(layer.keys().cloned().collect()),
        }
    }

    /// Fails if a variable names a plugin without a schema. Variables have no case.
    fn check_environment(&self) -> Result<(), ConfigError> {
        let is_known = |id: &SectionId| self.schemas.keys().any(|known| lowercase(known) == *id);
        match self.environment.iter().find(|(id, _)| !is_known(id)) {
            Some((id, values)) => Err(self.unknown_plugin(id, &values.origin)),
            None => Ok(()),
        }
    }

    fn unknown_plugin(&self, id: &SectionId, origin: &Origin) -> ConfigError {
        let name = |id: &SectionId| match id {
            SectionId::Plugin(name) => Some(name.to_string()),
            SectionId::Service => None,
        };
        let known = Vec::from_iter(self.schemas.keys().filter_map(name));
        let hint = suggestion(&name(id).unwrap_or_default(), "plugins", &known);
        let key = id.key();
        let message = format!(
            "unknown plugin {key} {origin}: the service has no configurable plugin with this \
             name{hint}"
        );
        ConfigError::at(&key, message)
    }

    /// Returns the values of a section above its defaults, from the lowest layer to the highest.
    fn layers_of(&self, id: &SectionId) -> Vec<Setting> {
        let layers = [
            self.file.get(id),
            self.environment.get(&lowercase(id)),
            self.start.get(id),
            self.added_plugins.get(id),
            self.updates.get(id),
        ];
        layers.into_iter().flatten().cloned().collect()
    }
}

/// Returns the section as an environment variable names it.
fn lowercase(id: &SectionId) -> SectionId {
    match id {
        SectionId::Service => SectionId::Service,
        SectionId::Plugin(name) => SectionId::Plugin(name.to_lowercase().into()),
    }
}
