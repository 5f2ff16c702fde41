//! The sample values that are fed to a type's `Deserialize` implementation.

use std::rc::Rc;

use serde_json::Value;

/// The character that represents a [`Sample::Probe`] in serde's buffer. Few types accept a
/// character, and serde's error then states what the type expected.
pub(crate) const PROBE: char = '§';
/// A sentinel character whose rejection shows that everything before it was accepted.
pub(crate) const SENTINEL: char = '¤';
/// A name that no field and no variant has.
pub(crate) const UNKNOWN_NAME: &str = "¿";
/// The first string to try. Types that parse a number accept it too.
pub const TEXT: &str = "1";

/// A JSON value whose objects preserve order and may have duplicate keys.
#[derive(Clone, Debug)]
pub(crate) enum Sample {
    Null,
    Bool(bool),
    Integer(i64),
    Float(f64),
    Char(char),
    Text(Rc<str>),
    List(Rc<[Sample]>),
    Map(Rc<[(Sample, Sample)]>),
    /// The content of an `Option`.
    Some(Rc<Sample>),
    /// Discovers what the type expects at this position.
    Probe,
    /// The value for which [events](crate::probe::notes) are recorded.
    Observed(Rc<Sample>),
}

impl Sample {
    pub(crate) fn text(text: &str) -> Self {
        Self::Text(text.into())
    }

    pub(crate) fn list(items: impl IntoIterator<Item = Self>) -> Self {
        Self::List(items.into_iter().collect())
    }

    pub(crate) fn map(entries: impl IntoIterator<Item = (Self, Self)>) -> Self {
        Self::Map(entries.into_iter().collect())
    }

    pub(crate) fn from_json(value: &Value) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::Bool(value) => Self::Bool(*value),
            Value::Number(number) => match number.as_i64() {
                Some(number) => Self::Integer(number),
                None => Self::Float(number.as_f64().unwrap_or_default()),
            },
            Value::String(text) => Self::text(text),
            Value::Array(items) => Self::list(items.iter().map(Self::from_json)),
            Value::Object(entries) => {
                Self::map(entries.iter().map(|(k, v)| (Self::text(k), Self::from_json(v))))
            }
        }
    }

    /// Returns two copies of an object, for types with cross-field validation. In the first copy
    /// the integer fields ascend, as in a range. In the second they are all an HTTP status code.
    pub(crate) fn variations(&self) -> Vec<Self> {
        let Self::Map(entries) = self else { return Vec::new() };
        let with_integers = |first: i64, step: i64| {
            Self::map((0..).zip(entries.iter()).map(|(index, (key, value))| match value {
                Self::Integer(_) => (key.clone(), Self::Integer(first + index * step)),
                other => (key.clone(), other.clone()),
            }))
        };
        vec![with_integers(1, 1), with_integers(500, 0)]
    }
}
