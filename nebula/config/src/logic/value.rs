//! A tree of configuration values with their origins, and their formatting in messages.
//!
//! [`ConfigValue`] is like `toml::Value`, but each value knows the layer and the line or variable
//! that it came from, so that an error can point there even after the layers were merged.

use std::collections::BTreeMap;
use std::sync::Arc;

use nebula_util::text::Safe;
use toml::{Table, Value};

use super::error::ConfigError;
use super::location::{KeyPath, KeySegment, Layer, MAX_DEPTH, MAX_VALUES, Origin};

/// A value with its origin. Nested values have their own origins.
#[derive(Clone)]
pub(crate) struct ConfigValue {
    pub(crate) kind: ValueKind,
    pub(crate) origin: Origin,
    /// The raw value of the environment variable, if it did not parse as a string. Used where a
    /// string is expected (`007`, not `7`).
    pub(crate) raw: Option<Arc<str>>,
    /// Whether this table replaced another value. It then replaces the values of lower layers
    /// instead of being merged with them, which keeps the merge associative: `a.b = 1`, then
    /// `a = 0`, then `a.c = 1` has no `a.b`, even if the last two are merged first.
    pub(crate) replaces_lower_layers: bool,
}

#[derive(Clone)]
pub(crate) enum ValueKind {
    /// Neither an array nor a table.
    Scalar(Value),
    Array(Vec<ConfigValue>),
    Table(BTreeMap<String, ConfigValue>),
    /// An `Option` without a value. Never occurs in a layer: inserted only for the deserializer.
    None,
}

impl ConfigValue {
    pub(crate) fn new(kind: ValueKind, origin: Origin) -> Self {
        Self { kind, origin, raw: None, replaces_lower_layers: false }
    }

    pub(crate) fn empty(origin: Origin) -> Self {
        Self::new(ValueKind::Table(BTreeMap::new()), origin)
    }

    /// Converts a value that has a single origin, and checks the limits.
    pub(crate) fn from_value(value: Value, origin: &Origin) -> Result<Self, ConfigError> {
        ValueBudget::new().convert(value, origin, &KeyPath::Root)
    }

    pub(crate) fn to_value(&self) -> Value {
        match &self.kind {
            ValueKind::Scalar(value) => value.clone(),
            ValueKind::Array(children) => {
                Value::Array(children.iter().map(Self::to_value).collect())
            }
            ValueKind::Table(_) | ValueKind::None => Value::Table(self.to_table()),
        }
    }

    /// Returns the table without origins. Returns an empty table for other values.
    pub(crate) fn to_table(&self) -> Table {
        match &self.kind {
            ValueKind::Table(children) => {
                children.iter().map(|(name, child)| (name.clone(), child.to_value())).collect()
            }
            _ => Table::new(),
        }
    }

    /// Checks the limits of a value that was merged from several values.
    pub(crate) fn check_limits(&self) -> Result<(), ConfigError> {
        if self.count() > MAX_VALUES {
            return Err(ConfigError::TooMany { layer: self.origin.layer() });
        }
        ValueBudget::new().charge_recursively(self, &KeyPath::Root)
    }

    /// Returns the number of values, including this one.
    pub(crate) fn count(&self) -> usize {
        1 + match &self.kind {
            ValueKind::Scalar(_) | ValueKind::None => 0,
            ValueKind::Array(children) => children.iter().map(Self::count).sum(),
            ValueKind::Table(children) => children.values().map(Self::count).sum(),
        }
    }

    /// Returns the entry of this table with this name.
    pub(crate) fn get(&self, name: &str) -> Option<&Self> {
        self.entries()?.get(name)
    }

    pub(crate) fn entries(&self) -> Option<&BTreeMap<String, Self>> {
        match &self.kind {
            ValueKind::Table(children) => Some(children),
            _ => None,
        }
    }

    /// Returns the entries of the table at a path of fields.
    pub(crate) fn entries_at(
        &mut self,
        path: &[KeySegment],
    ) -> Option<&mut BTreeMap<String, Self>> {
        let ValueKind::Table(children) = &mut self.kind else { return None };
        match path.split_first() {
            None => Some(children),
            Some((KeySegment::Field(name), rest)) => children.get_mut(name)?.entries_at(rest),
            Some((KeySegment::Index(_), _)) => None,
        }
    }

    /// Removes the values of the layers below `lowest`, and the tables that this leaves empty. The
    /// rest can be deep-merged over the lower layers again. Returns whether any value remains.
    pub(crate) fn retain_from(&mut self, lowest: Layer) -> bool {
        self.replaces_lower_layers = false;
        match &mut self.kind {
            ValueKind::Table(children) if !children.is_empty() => {
                children.retain(|_, child| child.retain_from(lowest));
                !children.is_empty()
            }
            _ => self.origin.layer() >= lowest,
        }
    }

    /// Returns the value at a path in text form (`pool.sizes[2]`), if it exists.
    pub(crate) fn find(&self, path: &str) -> Option<&Self> {
        path.split('.').filter(|segment| !segment.is_empty()).try_fold(self, |parent, segment| {
            let mut parts = segment.split('[');
            let field = parent.get(parts.next()?)?;
            parts.try_fold(field, |parent, index| match &parent.kind {
                ValueKind::Array(children) => {
                    children.get(index.strip_suffix(']')?.parse::<usize>().ok()?)
                }
                _ => None,
            })
        })
    }

    /// Sets the value at a path. Does nothing if the parent table or the array element does not
    /// exist.
    pub(crate) fn set_at(&mut self, path: &[KeySegment], kind: ValueKind) {
        let Some((segment, rest)) = path.split_first() else {
            *self = Self::new(kind, self.origin.clone());
            return;
        };

        let next = match (segment, &mut self.kind) {
            (KeySegment::Field(name), ValueKind::Table(children)) if rest.is_empty() => {
                children.insert(name.clone(), Self::new(kind, self.origin.clone()));
                return;
            }
            (KeySegment::Field(name), ValueKind::Table(children)) => children.get_mut(name),
            (KeySegment::Index(index), ValueKind::Array(children)) => children.get_mut(*index),
            _ => None,
        };
        if let Some(next) = next {
            next.set_at(rest, kind);
        }
    }

    /// Returns whether both values look equal to the deserializer. Origins are ignored.
    pub(crate) fn value_eq(&self, other: &Self) -> bool {
        self.raw == other.raw && self.kind_eq(other)
    }

    /// Like `value_eq`, but ignores the `raw` text of these two values.
    fn kind_eq(&self, other: &Self) -> bool {
        match (&self.kind, &other.kind) {
            // NaN is not equal to itself, so the bits are compared.
            (ValueKind::Scalar(Value::Float(a)), ValueKind::Scalar(Value::Float(b))) => {
                a.to_bits() == b.to_bits()
            }
            (ValueKind::Scalar(a), ValueKind::Scalar(b)) => a == b,
            (ValueKind::Array(a), ValueKind::Array(b)) => {
                a.len() == b.len() && a.iter().zip(b).all(|(a, b)| a.value_eq(b))
            }
            (ValueKind::Table(a), ValueKind::Table(b)) => {
                a.len() == b.len()
                    && a.iter()
                        .zip(b)
                        .all(|((name_a, a), (name_b, b))| name_a == name_b && a.value_eq(b))
            }
            _ => false,
        }
    }

    /// Merges a later layer into this one. Tables are deep-merged; all other values, including
    /// arrays, are replaced.
    ///
    /// The merge is associative, so that updates can be merged with each other first.
    pub(crate) fn merge(&mut self, overlay: Self) {
        match (&mut self.kind, overlay) {
            (
                ValueKind::Table(children),
                Self {
                    kind: ValueKind::Table(overlay_children),
                    origin,
                    replaces_lower_layers: false,
                    ..
                },
            ) => {
                merge_entries(children, overlay_children);
                self.origin = origin;
                // The raw text no longer represents the whole merged table.
                self.raw = None;
            }
            (_, overlay) => *self = Self { replaces_lower_layers: true, ..overlay },
        }
    }

    /// Restores the origins in the result of a custom merge of `current` and `update`, which works
    /// on plain TOML tables and so loses them. A value that equals its counterpart in `update`
    /// inherits that origin, falling back to `current`. Other values keep their own origin.
    ///
    /// An argument is `None` if that input has no value at this path.
    pub(crate) fn restore_origins<'a>(
        &mut self,
        current: Option<&'a Self>,
        update: Option<&'a Self>,
    ) {
        for source in [update, current].into_iter().flatten() {
            // For a table, origins are restored per entry.
            if !matches!(self.kind, ValueKind::Table(_)) && self.kind_eq(source) {
                *self = source.clone();
                return;
            }
        }

        if let ValueKind::Table(children) = &mut self.kind {
            for (name, config_value) in children {
                let entry = |source: Option<&'a Self>| source.and_then(|source| source.get(name));
                config_value.restore_origins(entry(current), entry(update));
            }
        }

        // If the merge has changed an array, its unchanged elements keep their origin in `current`.
        if let (ValueKind::Array(children), Some(ValueKind::Array(source))) =
            (&mut self.kind, current.map(|current| &current.kind))
        {
            let unchanged = children
                .iter_mut()
                .zip(source)
                .filter(|(config_value, source)| config_value.kind_eq(source));
            unchanged.for_each(|(config_value, source)| config_value.clone_from(source));
        }
    }
}

/// Merges the entries of a later layer's table into `table`.
pub(crate) fn merge_entries(
    table: &mut BTreeMap<String, ConfigValue>,
    overlay: BTreeMap<String, ConfigValue>,
) {
    for (name, overlay_child) in overlay {
        match table.get_mut(&name) {
            Some(config_value) => config_value.merge(overlay_child),
            None => drop(table.insert(name, overlay_child)),
        }
    }
}

/// How many more values a layer may have. Charging a value also enforces [`MAX_DEPTH`].
pub(crate) struct ValueBudget(usize);

impl ValueBudget {
    pub(crate) fn new() -> Self {
        Self(MAX_VALUES)
    }

    /// Counts one value and checks its depth.
    pub(crate) fn charge(&mut self, key: &KeyPath<'_>, origin: &Origin) -> Result<(), ConfigError> {
        if key.depth() > MAX_DEPTH {
            return Err(ConfigError::TooDeep {
                key: key.to_string(),
                origin: Box::new(origin.clone()),
            });
        }
        self.0 = self.0.checked_sub(1).ok_or(ConfigError::TooMany { layer: origin.layer() })?;
        Ok(())
    }

    fn charge_recursively(
        &mut self,
        config_value: &ConfigValue,
        key: &KeyPath<'_>,
    ) -> Result<(), ConfigError> {
        self.charge(key, &config_value.origin)?;
        match &config_value.kind {
            ValueKind::Scalar(_) | ValueKind::None => Ok(()),
            ValueKind::Array(children) => children
                .iter()
                .enumerate()
                .try_for_each(|(index, child)| self.charge_recursively(child, &key.index(index))),
            ValueKind::Table(children) => children
                .iter()
                .try_for_each(|(name, child)| self.charge_recursively(child, &key.field(name))),
        }
    }

    /// Converts a TOML value recursively, and charges each value to the budget.
    fn convert(
        &mut self,
        value: Value,
        origin: &Origin,
        key: &KeyPath<'_>,
    ) -> Result<ConfigValue, ConfigError> {
        self.charge(key, origin)?;

        let kind = match value {
            Value::Array(values) => {
                let children = values.into_iter().enumerate();
                let children =
                    children.map(|(index, value)| self.convert(value, origin, &key.index(index)));
                ValueKind::Array(children.collect::<Result<_, _>>()?)
            }
            Value::Table(values) => {
                let children = values.into_iter().map(|(name, value)| {
                    let config_value = self.convert(value, origin, &key.field(&name))?;
                    Ok((name, config_value))
                });
                ValueKind::Table(children.collect::<Result<_, _>>()?)
            }
            scalar => ValueKind::Scalar(scalar),
        };
        Ok(ConfigValue::new(kind, origin.clone()))
    }
}

/// The maximum number of characters of a string that are shown.
const MAX_SHOWN_CHARS: usize = 64;

/// Formats a value. Scalars are truncated to 64 characters. Arrays, tables and possible secrets are
/// described only by their kind.
pub(crate) fn describe_value(config_value: &ConfigValue, secret: bool) -> String {
    let scalar = match &config_value.kind {
        ValueKind::Array(children) => return format!("an array of length {}", children.len()),
        ValueKind::None => return "`None`".to_owned(),
        ValueKind::Table(_) => return "a table".to_owned(),
        ValueKind::Scalar(scalar) if secret || has_credentials(scalar) => {
            return format!("a hidden {}", scalar.type_str());
        }
        ValueKind::Scalar(scalar) => scalar,
    };

    match scalar {
        Value::String(text) if text.chars().nth(MAX_SHOWN_CHARS).is_some() => {
            let truncated: String = text.chars().take(MAX_SHOWN_CHARS).collect();
            format!("\"{}…\"", Safe(&truncated))
        }
        Value::String(text) => format!("\"{}\"", Safe(text)),
        Value::Integer(number) => number.to_string(),
        Value::Float(number) => format!("{number:?}"),
        Value::Boolean(boolean) => boolean.to_string(),
        Value::Datetime(time) => time.to_string(),
        Value::Array(_) | Value::Table(_) => scalar.type_str().to_owned(),
    }
}

/// Returns whether this looks like a URL with a password: `postgres://user:word@host`.
fn has_credentials(value: &Value) -> bool {
    value
        .as_str()
        .and_then(|text| text.split_once("://"))
        .is_some_and(|(_, rest)| rest.contains('@'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(value: impl Into<Value>, secret: bool) -> String {
        let config_value = ConfigValue::from_value(value.into(), &Origin::in_layer(Layer::Start));
        describe_value(
            &config_value.unwrap_or_else(|_| panic!("the value should be within the limits")),
            secret,
        )
    }

    #[test]
    fn messages_truncate_strings_to_64_characters_and_only_describe_arrays_and_tables() {
        assert_eq!(describe("many", false), r#""many""#);
        assert_eq!(describe("x".repeat(64), false), format!("\"{}\"", "x".repeat(64)));
        assert_eq!(describe("é".repeat(65), false), format!("\"{}…\"", "é".repeat(64)));
        assert_eq!(describe("a\u{1b}[2J", false), r#""a\u{1b}[2J""#);
        assert_eq!(describe(3, false), "3");
        assert_eq!(describe(1.0, false), "1.0");
        assert_eq!(describe(true, false), "true");
        assert_eq!(describe(vec![1, 2], false), "an array of length 2");
        assert_eq!(describe(toml::Table::new(), false), "a table");
    }

    #[test]
    fn messages_hide_secrets_and_urls_with_a_password() {
        assert_eq!(describe("hunter2", true), "a hidden string");
        assert_eq!(describe(1234, true), "a hidden integer");
        assert_eq!(describe("postgres://ada:hunter2@db/users", false), "a hidden string");
        assert_eq!(describe("postgres://db/users", false), r#""postgres://db/users""#);
    }
}
