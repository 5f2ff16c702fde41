//! The schemas of the arguments, the result and the error of a method.

use std::any::Any;
use std::collections::BTreeSet;

use nebula_codec::wire::Wire;
use nebula_schema::{
    DeriveFn, Direction, ReadFn, Refusal, SampleReader, SchemaDefinitions, TEXT, any_of, find,
    pascal_case, takes_null, write_value,
};
use nebula_util::probing;
use serde_json::{Map, Value, json};

use crate::contract::info::MethodInfo;
use crate::contract::info::argument_docs::argument_docs;
use crate::contract::info::schemas::MethodSchemas;
use crate::contract::payload::method::Method;
use crate::contract::payload::shape::ShapeOf as _;
use crate::contract::status::Status;
use crate::contract::status::withheld::unlogged;

/// Deserializes an error like a [`ReadFn`]. Returns its public status if an output buffer is given.
pub(crate) type ReadErrorFn =
    fn(SampleReader<'_>, Option<&mut Vec<u8>>) -> Result<Option<Status>, Refusal>;

/// The types of a reply.
#[derive(Clone, Debug)]
pub struct ReplyTypes {
    pub(crate) value: ReadFn,
    /// The error type of the method, and the error type of its stream items.
    pub(crate) errors: [Option<ReadErrorFn>; 2],
}

/// The types of a method.
#[derive(Clone)]
pub(crate) struct MethodTypes {
    pub(crate) arguments: &'static [ReadFn],
    pub(crate) reply: ReplyTypes,
    pub(crate) derived: DerivedSchemas,
}

/// The schemas that the types of a method provide themselves.
#[derive(Clone, Debug, Default)]
pub struct DerivedSchemas {
    /// One per argument; empty if the method was compiled without the feature `schemars`.
    pub arguments: Vec<Option<DeriveFn>>,
    /// That of the result, or of a stream's item.
    pub value: Option<DeriveFn>,
    /// Those of the method's error and of an item's error.
    pub errors: [Option<DeriveFn>; 2],
}

/// The [`ReadErrorFn`] for a `Result<T, E>` that is the reply of `M`, or an item of its stream.
pub(crate) fn read_error<M: Method, T: 'static, E: Wire>(
    reader: SampleReader<'_>,
    out: Option<&mut Vec<u8>>,
) -> Result<Option<Status>, Refusal> {
    let error = E::deserialize(reader)?;
    if out.is_none() {
        return Ok(None);
    }
    write_value(&error, out);
    let failed: &dyn Any = &Err::<T, E>(error);
    Ok(failed.downcast_ref().map_or_else(|| M::Shape::item_status(failed), M::Shape::error_status))
}

impl MethodSchemas {
    /// Returns `None` if a type panics on a sample, and the program cannot unwind.
    pub(crate) fn find(
        info: &'static MethodInfo,
        types: &MethodTypes,
        definitions: &mut SchemaDefinitions,
    ) -> Option<Self> {
        if !cfg!(panic = "unwind") {
            // A dry run, because a probe that panics would not return the definitions.
            let subject = format!("schemas of {}.{}", info.service_name(), info.method_name());
            let types = types.clone();
            let dry_run = move || Self::infer(info, &types, &mut SchemaDefinitions::default());
            probing::isolate(&subject, dry_run)?;
        }
        Some(Self::infer(info, types, definitions))
    }

    fn infer(info: &MethodInfo, types: &MethodTypes, definitions: &mut SchemaDefinitions) -> Self {
        let mut properties = Map::new();
        let mut required = Vec::new();
        let mut gaps = Vec::new();
        let method = info.method_name();
        let derived = &types.derived;
        let name_of = |part: &str| pascal_case(&format!("{method} {part}"));
        let arguments = info.arguments().iter().zip(types.arguments.iter().copied());
        for (at, (name, mut read)) in arguments.enumerate() {
            let derive = derived.arguments.get(at).copied().flatten();
            let mut schema = find(&mut read, derive, &name_of(name), Direction::Read, definitions);
            gaps.extend(definitions.gaps(name, &schema));
            if let Some(docs) = argument_docs(info, name) {
                prepend_description(&mut schema, docs);
            }
            properties.insert((*name).to_owned(), schema);
            // An omitted argument is decoded from `null`.
            required.extend((!takes_null(&mut read)).then_some(*name));
        }
        let arguments = json!({
            "type": "object",
            "properties": properties,
            "required": required,
            "additionalProperties": false,
        });
        let mut read = types.reply.value;
        let returns =
            find(&mut read, derived.value, &name_of("result"), Direction::Written, definitions);
        gaps.extend(definitions.gaps("the result", &returns));
        let errors = types.reply.errors.into_iter().zip(derived.errors);
        let mut errors: Vec<_> = errors
            .filter_map(|(read, derive)| {
                Some(find_error(read?, derive, &name_of("error"), definitions))
            })
            .collect();
        // A streaming method may have two error types. If only one maps to a status, clients see
        // the schema of the other.
        if errors.iter().any(|(_, statuses)| statuses.is_none()) {
            errors.retain(|(_, statuses)| statuses.is_none());
        }
        let (errors, statuses): (Vec<_>, Vec<_>) = errors.into_iter().unzip();
        let statuses = statuses.into_iter().flatten().reduce(|all, more| &all | &more);
        let error = (!errors.is_empty()).then(|| any_of("anyOf", errors.into_iter()));
        // An error that has a status is hidden from gateway clients, including its type names.
        let visible_error = error.iter().filter(|_| statuses.is_none());
        gaps.extend(visible_error.flat_map(|error| definitions.gaps("the error", error)));
        let mut seen = BTreeSet::new();
        gaps.retain(|gap| seen.insert(gap.clone()));
        Self { arguments, returns, error, statuses, gaps }
    }
}

fn prepend_description(schema: &mut Value, mut docs: String) {
    let Some(keywords) = schema.as_object_mut() else { return };
    if let Some(Value::String(rest)) = keywords.get("description") {
        docs = format!("{docs}\n\n{rest}");
    }
    keywords.insert("description".to_owned(), docs.into());
}

/// The schema of an error, and its statuses if it has any.
fn find_error(
    read: ReadErrorFn,
    derived: Option<DeriveFn>,
    name: &str,
    definitions: &mut SchemaDefinitions,
) -> (Value, Option<BTreeSet<(u16, String)>>) {
    let mut statuses = None::<BTreeSet<_>>;
    let mut read = |reader: SampleReader<'_>, out: Option<&mut Vec<u8>>| {
        if let Some(status) = unlogged(|| read(reader, out))? {
            // Skip the status of an error that wraps a `Status`, because it only echoes the sample.
            let is_declared = ![TEXT, ""].contains(&status.code());
            let entry = is_declared.then(|| (status.http(), status.code().to_owned()));
            statuses.get_or_insert_default().extend(entry);
        }
        Ok(())
    };
    (find(&mut read, derived, name, Direction::Written, definitions), statuses)
}
