//! Selects the `schemars` schema of a concrete type, if it has one, by the technique of
//! [`probe`](super::probe).

use std::borrow::Cow;
use std::marker::PhantomData;
use std::ops::Deref;

use nebula_schema::DeriveFn;
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::Value;

use super::borrowed::SerdeCopy;
use super::probe::next_level;
use crate::call::streams::streaming::Streaming;

/// Finds the derived schema of `T`, or of its items if `T` is a stream.
#[derive(Debug)]
pub struct SchemaProbe<T, const LEVEL: u8 = 0>(PhantomData<fn() -> T>);

next_level!(SchemaProbe<T> 0);
next_level!(SchemaProbe<T> 1);

impl<T> SchemaProbe<T> {
    /// The probe.
    pub const NEW: Self = Self(PhantomData);

    /// The probe for the type that `select` returns.
    pub fn of<A>(_select: fn(A) -> T) -> Self {
        Self::NEW
    }
}

impl<T: JsonSchema, E> SchemaProbe<Streaming<T, E>> {
    /// The schema of an item.
    pub fn nebula_schema(&self) -> Option<DeriveFn> {
        Some(derive::<T>)
    }
}

impl<T, E: JsonSchema> SchemaProbe<Streaming<T, E>> {
    /// The schema of an item's error.
    pub fn nebula_item_error_schema(&self) -> Option<DeriveFn> {
        Some(derive::<E>)
    }
}

impl<T: JsonSchema> SchemaProbe<T, 1> {
    /// The schema.
    pub fn nebula_schema(&self) -> Option<DeriveFn> {
        Some(derive::<T>)
    }
}

impl<T> SchemaProbe<T, 2> {
    /// The type has no schema.
    pub fn nebula_schema(&self) -> Option<DeriveFn> {
        None
    }

    /// The type has no items whose errors have a schema.
    pub fn nebula_item_error_schema(&self) -> Option<DeriveFn> {
        None
    }
}

fn derive<T: JsonSchema>(is_serializing: bool) -> Value {
    let settings = SchemaSettings::draft2020_12();
    let settings =
        if is_serializing { settings.for_serialize() } else { settings.for_deserialize() };
    let mut generator = settings.into_generator();
    let mut schema = generator.subschema_for::<T>();
    schema.insert("$defs".to_owned(), generator.take_definitions(true).into());
    schema.to_value()
}

impl<T: JsonSchema> JsonSchema for SerdeCopy<T> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        T::schema_name()
    }

    fn schema_id() -> Cow<'static, str> {
        format!("nebula::SerdeCopy<{}>", T::schema_id()).into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        generator.subschema_for::<T>()
    }
}
