//! Parses the arguments of a call.

use std::collections::BTreeMap;

use nebula::nodes::MethodDescription;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

/// Converts command-line arguments into the JSON arguments of a call.
///
/// Accepts `id=42` by name, `42` by position, or one JSON array or object with all arguments. If
/// the method description is available, string parameters are taken verbatim. Numbers keep their
/// full precision.
pub(crate) fn parse(
    words: &[String],
    method: Option<&MethodDescription>,
) -> Result<Box<RawValue>, String> {
    if let [only] = words
        // One JSON value holds all arguments.
        && let Ok(all @ (Value::Array(_) | Value::Object(_))) = serde_json::from_str(only)
        && !is_sole_argument_value(&all, method)
    {
        return RawValue::from_string(only.trim().to_owned()).map_err(|error| error.to_string());
    }

    let named: Vec<_> = words.iter().map_while(|text| split_name(text, method)).collect();
    let has_unnamed_word = named.len() < words.len();
    // Without a description, `a=b c` counts as two positional values instead of as an error.
    let is_positional = named.is_empty() || (has_unnamed_word && method.is_none());
    if is_positional {
        let ty = |index: usize| method.and_then(|method| Some(&*method.arguments.get(index)?.ty));
        let values = words.iter().enumerate().map(|(index, text)| parse_value(text, ty(index)));
        return to_raw_value(&Vec::from_iter(values)).map_err(|error| error.to_string());
    }

    if has_unnamed_word {
        return Err("cannot mix named and positional arguments".to_owned());
    }

    let mut values_by_name = BTreeMap::new();
    for (name, text) in named {
        let parameter =
            method.and_then(|method| method.arguments.iter().find(|known| known.name == name));
        let value = parse_value(text, parameter.map(|parameter| &*parameter.ty));
        if values_by_name.insert(name.to_owned(), value).is_some() {
            return Err(format!("argument `{name}` is given twice"));
        }
    }
    to_raw_value(&values_by_name).map_err(|error| error.to_string())
}

/// Whether a lone JSON array or object is the value of the method's only argument.
fn is_sole_argument_value(value: &Value, method: Option<&MethodDescription>) -> bool {
    let Some([only]) = method.map(|method| &method.arguments[..]) else { return false };
    match value {
        Value::Array(_) => {
            let lists = ["Vec<", "VecDeque<", "HashSet<", "BTreeSet<", "[", "("];
            lists.iter().any(|list| only.ty.starts_with(list))
        }
        Value::Object(fields) => !fields.contains_key(&only.name),
        _ => false,
    }
}

/// Splits `name=value`, if `name` is an argument name.
fn split_name<'t>(text: &'t str, method: Option<&MethodDescription>) -> Option<(&'t str, &'t str)> {
    let (name, value) = text.split_once('=')?;
    let is_name = |c: char| c == '_' || c.is_alphanumeric();
    let may_be_argument_name = match method {
        Some(method) if method.arguments.iter().any(|parameter| parameter.name == name) => true,
        // If the method takes a string, `text` may be a positional value that contains `=`.
        Some(method) => !method.arguments.iter().any(|parameter| parameter.ty.contains("String")),
        None => true,
    };
    (!name.is_empty() && name.chars().all(is_name) && may_be_argument_name).then_some((name, value))
}

/// Parses `text` as JSON, falling back to a string. If `ty`, the parameter's Rust type, is a
/// string, unquoted text such as `42` stays a string.
fn parse_value(text: &str, ty: Option<&str>) -> Box<RawValue> {
    let text_value = || to_raw_value(text).unwrap_or_default();
    match ty {
        Some("String") if !text.starts_with('"') => text_value(),
        Some("Option<String>") if !text.starts_with('"') && text != "null" => text_value(),
        _ => serde_json::from_str(text).unwrap_or_else(|_| text_value()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn described(arguments: &[(&str, &str)]) -> MethodDescription {
        let arguments: Vec<_> =
            arguments.iter().map(|(name, ty)| json!({ "name": name, "ty": ty })).collect();
        serde_json::from_value(json!({
            "name": "m", "docs": "", "arguments": arguments, "returns": "()", "error": null,
            "idempotent": false, "timeout": { "secs": 5, "nanos": 0 }, "takes_stream": false,
            "returns_stream": false,
        }))
        .unwrap()
    }

    fn args(words: &[&str], method: Option<&MethodDescription>) -> Result<Value, String> {
        let json = parse(&words.iter().map(|&text| text.to_owned()).collect::<Vec<_>>(), method)?;
        Ok(serde_json::from_str(json.get()).unwrap())
    }

    #[test]
    fn arguments_are_read_by_name_by_position_and_as_json() {
        assert_eq!(args(&[], None), Ok(json!([])));
        assert_eq!(args(&["id=42", "name=Ada"], None), Ok(json!({ "id": 42, "name": "Ada" })));
        assert_eq!(args(&["42", "Ada", "null"], None), Ok(json!([42, "Ada", null])));
        assert_eq!(args(&[r#"{"id": 1}"#], None), Ok(json!({ "id": 1 })));
        assert_eq!(args(&["[1, 2]"], None), Ok(json!([1, 2])));
    }

    #[test]
    fn description_disambiguates_strings_and_argument_names() {
        let say = described(&[("text", "String")]);
        assert_eq!(args(&["42"], Some(&say)), Ok(json!(["42"])));
        assert_eq!(args(&["a=b"], Some(&say)), Ok(json!(["a=b"])));
        assert_eq!(args(&["text=a=b"], Some(&say)), Ok(json!({ "text": "a=b" })));
        let sum = described(&[("numbers", "Vec<u64>")]);
        assert_eq!(args(&["[1, 2]"], Some(&sum)), Ok(json!([[1, 2]])));
        let put = described(&[("user", "User")]);
        assert_eq!(args(&[r#"{"id": 1}"#], Some(&put)), Ok(json!([{ "id": 1 }])));
        assert_eq!(args(&[r#"{"user": 1}"#], Some(&put)), Ok(json!({ "user": 1 })));
        let two = described(&[("id", "u64"), ("at", "u64")]);
        assert!(
            args(&["id=1", "2"], Some(&two))
                .unwrap_err()
                .contains("cannot mix named and positional")
        );
        assert!(args(&["id=1", "id=2"], Some(&two)).unwrap_err().contains("twice"));
    }
}
