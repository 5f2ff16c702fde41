//! Converts Rust type names into JSON schemas, as a fallback for nodes that send no schemas.
//!
//! Only standard library types are recognized. Any other type is described by its name and accepts
//! any value, which the service validates.

use serde_json::{Value, json};

/// Recursion limit, so that a long type name cannot overflow the stack.
const MAX_DEPTH: usize = 16;

/// The schema of a type such as `Option<Vec<u64>>`.
pub(super) fn type_schema(ty: &str) -> Value {
    schema(ty.trim(), MAX_DEPTH)
}

/// Whether an argument of this type may be omitted.
pub(super) fn is_optional(ty: &str) -> bool {
    parse(ty).0 == "Option"
}

/// The success type of a method: `T` of `Result<T, E>` and of `impl Stream<Item = T>`.
pub(super) fn value_type(returns: &str) -> &str {
    let item = |ty| match parse(ty) {
        ("Stream", arguments) => arguments.first()?.split_once('=').map(|(_, item)| item.trim()),
        _ => None,
    };
    let value = ok_type(returns);
    item(value).map_or(value, ok_type)
}

fn ok_type(ty: &str) -> &str {
    match parse(ty) {
        ("Result", arguments) => arguments.first().unwrap_or(&ty),
        _ => ty,
    }
}

fn schema(ty: &str, depth: usize) -> Value {
    let unknown = || json!({ "description": format!("Not described: `{ty}`") });
    let Some(depth) = depth.checked_sub(1) else { return unknown() };
    if let Some(inner) = ty.strip_circumfix('(', ')') {
        return match &split(inner)[..] {
            [] => json!({ "type": "null" }),
            items => {
                let schemas: Vec<_> = items.iter().map(|item| schema(item, depth)).collect();
                let count = items.len();
                json!({ "type": "array", "prefixItems": schemas, "minItems": count, "maxItems": count })
            }
        };
    }
    let (name, arguments) = parse(ty);
    match (name, &arguments[..]) {
        ("bool", []) => json!({ "type": "boolean" }),
        // The format tells client generators that a JavaScript `number` may be too small.
        ("u8" | "u16" | "u32" | "u64" | "u128" | "usize", []) => {
            json!({ "type": "integer", "format": format!("uint{}", bits(name)), "minimum": 0 })
        }
        ("i8" | "i16" | "i32" | "i64" | "i128" | "isize", []) => {
            json!({ "type": "integer", "format": format!("int{}", bits(name)) })
        }
        ("Bytes", []) => schema("Vec<u8>", depth),
        ("f32" | "f64", []) => json!({ "type": "number" }),
        ("String" | "str" | "char", []) => json!({ "type": "string" }),
        ("Box" | "Arc" | "Rc" | "Cow", [inner]) => schema(inner, depth),
        ("Option", [inner]) => json!({ "anyOf": [schema(inner, depth), { "type": "null" }] }),
        ("Vec" | "VecDeque" | "HashSet" | "BTreeSet", [item]) => {
            json!({ "type": "array", "items": schema(item, depth) })
        }
        ("HashMap" | "BTreeMap", [_, value]) => {
            json!({ "type": "object", "additionalProperties": schema(value, depth) })
        }
        _ => unknown(),
    }
}

/// Splits a type into its unqualified name and its generic arguments.
fn parse(ty: &str) -> (&str, Vec<&str>) {
    let (path, arguments) = match ty.split_once('<') {
        Some((path, rest)) => (path, rest.rsplit_once('>').map_or("", |(inner, _)| inner)),
        None => (ty, ""),
    };
    let name = path.rsplit("::").next().unwrap_or(path).trim();
    (name.trim_prefix("impl "), split(arguments))
}

/// The width of an integer type.
fn bits(name: &str) -> &str {
    if name.ends_with("size") { "64" } else { &name[1..] }
}

/// Splits a list of types at its top-level commas.
fn split(list: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    let mut level = 0_usize;
    let mut start = 0;
    for (index, c) in list.char_indices() {
        match c {
            '<' | '(' | '[' => level += 1,
            '>' | ')' | ']' => level = level.saturating_sub(1),
            ',' if level == 0 => {
                parts.push(list[start..index].trim());
                start = index + 1;
            }
            _ => {}
        }
    }
    parts.push(list[start..].trim());
    parts.retain(|part| !part.is_empty());
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schema_follows_types_of_the_standard_library() {
        let integer = json!({ "type": "integer", "format": "uint64", "minimum": 0 });
        let text = json!({ "type": "string" });
        assert_eq!(type_schema("u64"), integer);
        assert_eq!(type_schema("()"), json!({ "type": "null" }));
        assert_eq!(
            type_schema("Option<std::collections::BTreeMap<String, Vec<u64>>>"),
            json!({ "anyOf": [
                { "type": "object", "additionalProperties": { "type": "array", "items": integer } },
                { "type": "null" },
            ] })
        );
        let pair = json!({ "type": "array", "prefixItems": [text, integer], "minItems": 2, "maxItems": 2 });
        assert_eq!(type_schema("(String, usize)"), pair);
        assert_eq!(type_schema("Vec<(String, u64)>"), json!({ "type": "array", "items": pair }));
    }

    #[test]
    fn every_spelling_of_option_is_optional() {
        for ty in ["Option<u8>", "core::option::Option<Vec<u8>>", "::std::option::Option<a::B>"] {
            assert!(is_optional(ty), "{ty}");
        }
        for ty in ["Vec<Option<u8>>", "Options<u8>", "(Option<u8>, u8)", "my::NoOption<u8>"] {
            assert!(!is_optional(ty), "{ty}");
        }
    }

    #[test]
    fn value_type_is_found_within_results_and_streams() {
        for returns in [
            "Vec<i8>",
            "Result<Vec<i8>, Status>",
            "nebula::Result<Vec<i8>>",
            "impl Stream<Item = Vec<i8>>",
            "impl futures::Stream<Item = Vec<i8>> + Send",
            "Result<impl Stream<Item = Result<Vec<i8>, A>>, B>",
        ] {
            assert_eq!(value_type(returns), "Vec<i8>", "{returns}");
        }
    }

    #[test]
    fn schema_of_other_types_accepts_every_value() {
        for ty in
            ["User", "Option", "Result<u8, Error>", "Vec<u8", "<", "", "&'static str", "[u8; 4]"]
        {
            let schema = type_schema(ty);
            assert!(schema.get("type").is_none_or(|known| known == "array"), "{ty}: {schema}");
        }
        let deep = format!("{}u8{}", "Vec<".repeat(10_000), ">".repeat(10_000));
        assert!(type_schema(&deep).to_string().len() < 100_000);
    }
}
