//! Topological sort of the plugins of a service: each plugin is placed before the plugins that it
//! depends on. Otherwise the listed order is kept.
//!
//! Guarantee: the order depends only on the list. Each plugin occurs once. A dependency that is not
//! listed is added after all plugins that need it. Plugins that do not depend on each other keep
//! their listed order.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::any::TypeId;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::Plugin;
use super::erased::ErasedPlugin;

/// The position of a plugin among the plugins of a service. The dependencies of a plugin start
/// before it and stop after it, and are placed inside it: for each call, the plugin's `before` hook
/// runs before theirs, and its `after` hook runs after theirs.
///
/// ```
/// use nebula::plugin::{Order, Plugin};
///
/// #[derive(Default)]
/// struct Accounts;
/// impl Plugin for Accounts {}
///
/// struct Audit;
/// impl Plugin for Audit {
///     fn order(&self) -> Order {
///         Order::new().after::<Accounts>() // added automatically if missing
///     }
/// }
/// ```
#[derive(Clone, Debug, Default)]
pub struct Order {
    dependencies: Vec<PluginDependency>,
    group: Option<Cow<'static, str>>,
}

/// A dependency on another plugin.
#[derive(Clone, Debug)]
struct PluginDependency {
    plugin_type: TypeId,
    name: &'static str,
    missing: MissingPluginAction,
}

/// How to handle a dependency that is not listed.
#[derive(Clone, Copy, Debug)]
enum MissingPluginAction {
    Create(fn() -> Arc<dyn ErasedPlugin>),
    Reject,
    Ignore,
}

impl Order {
    /// Creates an order without constraints.
    pub fn new() -> Self {
        Self::default()
    }

    /// Depends on `P`. If the service does not have this plugin, `P::default()` is added.
    pub fn after<P: Plugin + Default>(self) -> Self {
        self.with_dependency::<P>(MissingPluginAction::Create(|| Arc::new(P::default())))
    }

    /// Depends on `P`. If the service does not have this plugin, the service is rejected.
    pub fn after_listed<P: Plugin>(self) -> Self {
        self.with_dependency::<P>(MissingPluginAction::Reject)
    }

    /// Depends on `P`, if the service has this plugin.
    pub fn after_optional<P: Plugin>(self) -> Self {
        self.with_dependency::<P>(MissingPluginAction::Ignore)
    }

    /// Adds the plugin to a group. Within a group, each listed plugin is placed outside those
    /// listed before it, so that the last one listed is the outermost.
    pub fn group(mut self, name: impl Into<Cow<'static, str>>) -> Self {
        self.group = Some(name.into());
        self
    }

    /// Whether this order requires a plugin of this type, which may be listed or added.
    pub(crate) fn requires(&self, plugin_type: TypeId) -> bool {
        let is_required = |missing| !matches!(missing, MissingPluginAction::Ignore);
        self.dependencies.iter().any(|dependency| {
            dependency.plugin_type == plugin_type && is_required(dependency.missing)
        })
    }

    fn with_dependency<P: Plugin>(mut self, missing: MissingPluginAction) -> Self {
        let name = super::type_name::<P>();
        self.dependencies.push(PluginDependency { plugin_type: TypeId::of::<P>(), name, missing });
        self
    }
}

/// An error ordering the plugins. Nothing has changed.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum OrderError {
    /// The dependencies contain a cycle. Each plugin depends on the next one, and the last is the
    /// same as the first.
    #[error("plugin dependency cycle: {}", .0.join(" -> "))]
    Cycle(Vec<String>),
    /// A required plugin is not listed, and cannot be created.
    #[error(
        "plugin `{plugin}` depends on `{missing}`, which the service does not have; add it with `.plugin(..)`"
    )]
    Missing {
        /// The plugin with the dependency.
        plugin: String,
        /// The type of the missing plugin.
        missing: String,
    },
    /// Two plugins have the same name.
    #[error("duplicate plugin name `{0}`; rename one of the plugins")]
    Twice(String),
    /// There are more than [`MAX_PLUGINS`] plugins.
    #[error("a service must have at most {MAX_PLUGINS} plugins, got {0}")]
    TooMany(usize),
}

/// The maximum number of plugins of a service.
pub const MAX_PLUGINS: usize = 64;

/// Sorts the plugins of a service, the outermost first, and adds missing dependencies. A plugin
/// from `existing` is reused if it has the right type; otherwise a new one is created.
pub(crate) fn resolve(
    listed: &[Arc<dyn ErasedPlugin>],
    existing: &[Arc<dyn ErasedPlugin>],
) -> Result<Vec<Arc<dyn ErasedPlugin>>, OrderError> {
    let mut plugins = listed.to_vec();
    let mut orders: Vec<Order> = Vec::new();
    // `plugins` is a worklist: an added dependency may have dependencies of its own.
    let mut index = 0;
    while let Some(plugin) = plugins.get(index).cloned() {
        let order = plugin.order();
        for dependency in &order.dependencies {
            if plugins.iter().any(|other| other.plugin_type() == dependency.plugin_type) {
                continue;
            }
            match dependency.missing {
                MissingPluginAction::Create(factory) => {
                    let installed = existing
                        .iter()
                        .find(|installed| installed.plugin_type() == dependency.plugin_type);
                    plugins.push(installed.cloned().unwrap_or_else(factory));
                }
                MissingPluginAction::Ignore => {}
                MissingPluginAction::Reject => {
                    let plugin = plugin.name().into_owned();
                    return Err(OrderError::Missing {
                        plugin,
                        missing: dependency.name.to_owned(),
                    });
                }
            }
        }
        if plugins.len() > MAX_PLUGINS {
            return Err(OrderError::TooMany(plugins.len()));
        }
        orders.push(order);
        index += 1;
    }
    let names: Vec<String> = plugins.iter().map(|plugin| plugin.name().into_owned()).collect();
    let duplicate = names.iter().enumerate().find(|(index, name)| names[..*index].contains(name));
    if let Some((_, name)) = duplicate {
        return Err(OrderError::Twice(name.clone()));
    }
    let mut dependencies: Vec<Vec<usize>> = vec![Vec::new(); plugins.len()];
    let mut groups: BTreeMap<&str, usize> = BTreeMap::new();
    for (index, order) in orders.iter().enumerate() {
        for dependency in &order.dependencies {
            let needed = plugins.iter().enumerate();
            let needed = needed.filter(|(other, plugin)| {
                *other != index && plugin.plugin_type() == dependency.plugin_type
            });
            dependencies[index].extend(needed.map(|(other, _)| other));
        }
        // Only listed plugins: an added plugin has no defined position in a group.
        let group = order.group.as_deref().filter(|_| index < listed.len());
        if let Some(earlier) = group.and_then(|group| groups.insert(group, index)) {
            dependencies[index].push(earlier);
        }
    }
    let sorted = sort(&dependencies).map_err(|cycle| {
        OrderError::Cycle(cycle.into_iter().map(|index| names[index].clone()).collect())
    })?;
    Ok(sorted.into_iter().map(|index| plugins[index].clone()).collect())
}

/// Topologically sorts the adjacency list `dependencies`: `i` comes before every index in
/// `dependencies[i]`. Ties go to the lowest index.
///
/// # Errors
///
/// Returns a shortest cycle, with its first index repeated at the end.
fn sort(dependencies: &[Vec<usize>]) -> Result<Vec<usize>, Vec<usize>> {
    let mut in_degree = vec![0_usize; dependencies.len()];
    let edges =
        |index: usize| dependencies[index].iter().copied().filter(move |other| *other != index);
    (0..dependencies.len()).flat_map(edges).for_each(|other| in_degree[other] += 1);
    let mut placed = vec![false; dependencies.len()];
    let mut sorted = Vec::with_capacity(dependencies.len());
    while let Some(next) =
        (0..dependencies.len()).find(|index| !placed[*index] && in_degree[*index] == 0)
    {
        placed[next] = true;
        sorted.push(next);
        edges(next).for_each(|other| in_degree[other] -= 1);
    }
    if sorted.len() == dependencies.len() {
        return Ok(sorted);
    }
    let unsorted: Vec<usize> = (0..dependencies.len()).filter(|index| !placed[*index]).collect();
    let cycles = unsorted.iter().filter_map(|start| shortest_cycle(*start, dependencies));
    Err(cycles.min_by_key(Vec::len).unwrap_or(unsorted))
}

/// Finds a shortest path from an index back to itself.
fn shortest_cycle(start: usize, dependencies: &[Vec<usize>]) -> Option<Vec<usize>> {
    let mut came_from: BTreeMap<usize, usize> = BTreeMap::new();
    let mut level = vec![start];
    while !level.is_empty() {
        let mut next = Vec::new();
        for index in level {
            for &other in dependencies[index].iter().filter(|other| **other != index) {
                if other == start {
                    let mut path = vec![start, index];
                    while let Some(&predecessor) =
                        path.last().and_then(|index| came_from.get(index))
                    {
                        path.push(predecessor);
                    }
                    if path.last() != Some(&start) {
                        path.push(start);
                    }
                    path.reverse();
                    return Some(path);
                }
                came_from.entry(other).or_insert_with(|| {
                    next.push(other);
                    index
                });
            }
        }
        level = next;
    }
    None
}

#[cfg(test)]
mod tests;
