//! The schemas of the arguments, the result and the error of a method.

use std::any::Any;
use std::collections::BTreeSet;

use nebula_codec::wire::Wire;
use nebula_schema::{
    Direction, ReadFn, Refusal, SampleReader, SchemaDefinitions, TEXT, any_of, find, pascal_case,
    takes_null, write_value,
};
use serde_json::{Map, Value, json};

use crate::contract::schemas::MethodSchemas;
use crate::payload::method::Method;
use crate::payload::shape::ShapeOf as _;
use crate::status::Status;
use crate::status::withheld::unlogged;

/// Deserializes an error like a [`ReadFn`]. Returns its public status if an output buffer is given.
pub(crate) type ReadErrorFn =
    fn(SampleReader<'_>, Option<&mut Vec<u8>>) -> Result<Option<Status>, Refusal>;

/// The types of a reply.
#[derive(Debug)]
pub struct ReplyTypes {
    pub(crate) value: ReadFn,
    /// The error type of the method, and the error type of its stream items.
    pub(crate) errors: [Option<ReadErrorFn>; 2],
}

/// The types of a method.
pub(crate) struct MethodTypes {
    pub(crate) arguments: &'static [ReadFn],
    pub(crate) reply: ReplyTypes,
}

/// The [`ReadErrorFn`] for a `Result<T, E>` that is the reply of `M`, or an item of its stream.
pub(crate) fn read_error<M: Method, T: 'static, E: Wire>(
    from: SampleReader<'_>,
    written: Option<&mut Vec<u8>>,
) -> Result<Option<Status>, Refusal> {
    let error = E::deserialize(from)?;
    if written.is_none() {
        return Ok(None);
    }
    write_value(&error, written);
    let failed: &dyn Any = &Err::<T, E>(error);
    Ok(failed.downcast_ref().map_or_else(|| M::Shape::item_status(failed), M::Shape::error_status))
}

impl MethodSchemas {
    pub(crate) fn find(
        (method, names): (&str, &[&str]),
        types: &MethodTypes,
        definitions: &mut SchemaDefinitions,
    ) -> Self {
        let (mut properties, mut required, mut gaps) = (Map::new(), Vec::new(), Vec::new());
        let name_of = |part: &str| pascal_case(&format!("{method} {part}"));
        for (name, mut read) in names.iter().zip(types.arguments.iter().copied()) {
            let schema = find(&mut read, &name_of(name), Direction::Read, definitions);
            gaps.extend(definitions.gaps(name, &schema));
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
        let returns = find(&mut read, &name_of("result"), Direction::Written, definitions);
        gaps.extend(definitions.gaps("the result", &returns));
        let errors = types.reply.errors.into_iter().flatten();
        let mut errors: Vec<_> =
            errors.map(|it| find_error(it, &name_of("error"), definitions)).collect();
        // A streaming method may have two error types. If only one maps to a status, clients see
        // the schema of the other.
        if errors.iter().any(|(_, statuses)| statuses.is_none()) {
            errors.retain(|(_, statuses)| statuses.is_none());
        }
        let (errors, statuses): (Vec<_>, Vec<_>) = errors.into_iter().unzip();
        let statuses = statuses.into_iter().flatten().reduce(|all, more| &all | &more);
        let error = (!errors.is_empty()).then(|| any_of("anyOf", errors.into_iter()));
        // An error that has a status is hidden from gateway clients, including its type names.
        let shown = error.iter().filter(|_| statuses.is_none());
        gaps.extend(shown.flat_map(|error| definitions.gaps("the error", error)));
        let mut seen = BTreeSet::new();
        gaps.retain(|gap| seen.insert(gap.clone()));
        Self { arguments, returns, error, statuses, gaps }
    }
}

/// The schema of an error, and its statuses if it has any.
fn find_error(
    read: ReadErrorFn,
    name: &str,
    definitions: &mut SchemaDefinitions,
) -> (Value, Option<BTreeSet<(u16, String)>>) {
    let mut statuses = None::<BTreeSet<_>>;
    let mut read = |from: SampleReader<'_>, written: Option<&mut Vec<u8>>| {
        if let Some(status) = unlogged(|| read(from, written))? {
            // Skip the status of an error that wraps a `Status`, because it only echoes the sample.
            let own = (status.code() != TEXT).then(|| (status.http(), status.code().to_owned()));
            statuses.get_or_insert_default().extend(own);
        }
        Ok(())
    };
    (find(&mut read, name, Direction::Written, definitions), statuses)
}
