//! The type-erased view of an application type that contract tests work with.

use nebula_codec::Format;
use nebula_codec::shape::{Names, filled_samples_of};
use nebula_codec::wire::{Malformed, Wire, decode, decode_message};
use nebula_codec::write::write_all_fields;
use nebula_util::probing;

/// An argument, a value, an error or an event.
#[derive(Debug)]
pub struct SampledType {
    /// Where the type is within the arguments or the reply, such as `/user` or `/Err`.
    pub(crate) path: String,
    pub(crate) samples: fn() -> TypeSamples,
    /// Decodes a value from CBOR, and encodes it again with [`write_all_fields`].
    pub(crate) round_trip: fn(&[u8]) -> Result<Vec<u8>, Malformed>,
    /// Decodes a message in CBOR as a node does.
    pub(crate) read_message: fn(&[u8]) -> Result<(), Malformed>,
}

#[derive(Clone)]
pub(crate) struct TypeSamples {
    /// Values in CBOR.
    pub(crate) values: Vec<Vec<u8>>,
    pub(crate) names: Names,
    /// Whether the values cover all fields and variants, as far as is known.
    pub(crate) is_complete: bool,
}

impl SampledType {
    pub(crate) fn new<T: Wire>() -> Self {
        Self {
            path: String::new(),
            samples: samples::<T>,
            round_trip: round_trip::<T>,
            read_message: |bytes| decode_message::<T>(bytes, Format::Cbor).map(drop),
        }
    }

    /// The same type as the content of this variant or argument.
    pub(crate) fn within(self, name: &str) -> Self {
        Self { path: format!("/{name}{}", self.path), ..self }
    }
}

fn round_trip<T: Wire>(bytes: &[u8]) -> Result<Vec<u8>, Malformed> {
    let run = || write_all_fields(&decode::<T>(bytes, Format::Cbor)?).map_err(Malformed::of);
    probing::catch(run).unwrap_or_else(|| Err(Malformed::of("the type panics")))
}

fn samples<T: Wire>() -> TypeSamples {
    let (values, names) = filled_samples_of::<T>();
    let samples =
        TypeSamples { values, is_complete: names.is_some(), names: names.unwrap_or_default() };
    #[cfg(feature = "json")]
    if !samples.is_complete {
        let subject = format!("schema of {}", std::any::type_name::<T>());
        let known = samples.clone();
        return probing::isolate(&subject, || with_schema_samples::<T>(known)).unwrap_or(samples);
    }
    samples
}

/// Adds the samples of schema inference, which also sees into `flatten`, `tag` and `untagged`.
#[cfg(feature = "json")]
fn with_schema_samples<T: Wire>(mut samples: TypeSamples) -> TypeSamples {
    use nebula_schema::{Direction, SampleReader, SchemaDefinitions, find, write_value};

    let mut read = |reader: SampleReader<'_>, out: Option<&mut Vec<u8>>| {
        let value = T::deserialize(reader)?;
        let mut bytes = Vec::new();
        if out.is_some() && nebula_codec::wire::encode(&value, Format::Cbor, &mut bytes).is_ok() {
            samples.values.push(bytes);
        }
        write_value(&value, out);
        Ok(())
    };
    let mut definitions = SchemaDefinitions::default();
    let schema = find(&mut read, None, "", Direction::Written, &mut definitions);
    samples.is_complete = !samples.values.is_empty() && definitions.gaps("", &schema).is_empty();
    add_aliases(&definitions.standalone(&schema), &mut samples.names);
    samples
}

/// Adds the names of the structs that have aliases. They are leaked, since only tests get here.
#[cfg(feature = "json")]
fn add_aliases(schema: &serde_json::Value, names: &mut Names) {
    let fields = schema["properties"].as_object();
    if let Some((fields, aliases)) = fields.zip(schema["x-aliases"].as_array()) {
        let all = fields
            .keys()
            .map(String::as_str)
            .chain(aliases.iter().filter_map(|alias| alias.as_str()));
        names.insert(Vec::from_iter(all.map(|name| &*name.to_owned().leak())).leak());
    }
    let items = schema.as_array().into_iter().flatten();
    let values = schema.as_object().into_iter().flat_map(|object| object.values());
    items.chain(values).for_each(|part| add_aliases(part, names));
}
