//! The kind of value that a type expects at a position, and the name of its definition.

use serde_json::{Map, Value, json};

/// The maximum length of a definition's name.
const MAX_NAME_CHARS: usize = 64;
/// The identity prefix of an enum with `tag` and `content`.
pub(crate) const ADJACENTLY_TAGGED: &str = "adjacently tagged enum ";

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Kind {
    Null,
    Bool,
    Integer {
        bits: u32,
        is_signed: bool,
    },
    Float {
        bits: u32,
    },
    Char,
    Text,
    Bytes,
    Option,
    List,
    /// A tuple, with its length if known.
    Tuple(Option<usize>),
    Map,
    /// A struct with the names and aliases of its fields, or a type that does not list them.
    Object(Option<&'static [&'static str]>),
    /// An enum without `tag` or `untagged`, with its variants if it lists them.
    Enum(Option<&'static [&'static str]>),
    /// The name of a field or a variant.
    Identifier,
    /// Raw JSON.
    Raw,
    Unknown,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct ExpectedType {
    pub(crate) kind: Kind,
    /// The name of the type's schema definition; empty if the type has no name of its own.
    pub(crate) name: String,
    /// A string that distinguishes the type from others; empty if there is none.
    pub(crate) identity: String,
    /// Whether no other type has this identity. In serde's buffer, `Page<A>` and `Page<B>` have the
    /// same identity.
    pub(crate) is_unique: bool,
}

/// The Rust type names of a visitor and of its value.
#[derive(Clone, Copy, Default)]
pub(crate) struct TypeNames {
    pub(crate) visitor: &'static str,
    pub(crate) value: &'static str,
}

impl ExpectedType {
    pub(crate) fn plain(kind: Kind) -> Self {
        Self { kind, name: String::new(), identity: String::new(), is_unique: false }
    }

    /// Describes a type that called the deserializer, from the Rust type names of its visitor and
    /// value, and its serde name.
    pub(crate) fn from_request(kind: Kind, types: TypeNames, name: &str) -> Self {
        let TypeNames { visitor, value } = types;
        let path = value.split('<').next().unwrap_or(value);
        let is_renamed = path.rsplit("::").next() != Some(name);
        let identity = format!("{visitor} {name} {kind:?}");
        let name = if is_renamed { pascal_case(name) } else { without_paths(value) };
        Self { kind, name, identity, is_unique: true }
    }

    /// Describes a type that rejected the probe, by parsing the `expecting` message of serde's
    /// visitors.
    pub(crate) fn from_expecting(text: &str) -> Self {
        let has_prefix = |prefixes: &[&str]| prefixes.iter().any(|prefix| text.starts_with(prefix));
        let last = text.rsplit(' ').next().unwrap_or(text);
        let kind = match text {
            "unit" => Kind::Null,
            "a boolean" => Kind::Bool,
            "a string" | "path string" => Kind::Text,
            "a sequence" => Kind::List,
            "a map" => Kind::Map,
            "string or map" => Kind::Enum(None),
            "variant identifier" => Kind::Identifier,
            "an empty array" => Kind::Tuple(Some(0)),
            _ if has_prefix(&["unit struct ", "unit variant "]) => Kind::Null,
            _ if has_prefix(&["a tuple of size ", "an array of length "]) => {
                Kind::Tuple(last.parse().ok())
            }
            _ if has_prefix(&["tuple struct ", "tuple variant"]) => Kind::Tuple(None),
            _ if has_prefix(&["struct ", "internally tagged enum ", ADJACENTLY_TAGGED]) => {
                let name = if has_prefix(&["struct variant"]) { "" } else { last };
                let name = pascal_case(name);
                let identity = text.to_owned();
                return Self { kind: Kind::Object(None), name, identity, is_unique: false };
            }
            _ => numeric_kind(text.trim_prefix("a nonzero ")).unwrap_or(Kind::Unknown),
        };
        Self::plain(kind)
    }
}

/// The kind of a type such as `u32`.
fn numeric_kind(name: &str) -> Option<Kind> {
    let (letter, bits) = name.split_at_checked(1)?;
    let bits = if bits == "size" { 64 } else { bits.parse().ok()? };
    match (letter, bits) {
        ("f", 32 | 64) => Some(Kind::Float { bits }),
        ("u" | "i", 8 | 16 | 32 | 64 | 128) => {
            Some(Kind::Integer { bits, is_signed: letter == "i" })
        }
        _ => None,
    }
}

/// `PageOrder` for `shop::Page<shop::Order>`.
fn without_paths(ty: &str) -> String {
    let names = ty.split(['<', '>', ',', '(', '[']).filter_map(|path| path.rsplit("::").next());
    pascal_case(&names.collect::<Vec<_>>().join(" "))
}

/// Returns a name that is valid both for an OpenAPI schema and for a type in programming languages.
pub fn pascal_case(text: &str) -> String {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric());
    let letters = words.flat_map(|word| {
        word.char_indices().map(|(index, c)| if index == 0 { c.to_ascii_uppercase() } else { c })
    });
    letters.take(MAX_NAME_CHARS).collect()
}

/// The schema of a scalar kind.
pub(crate) fn scalar_schema(kind: Kind) -> Option<Value> {
    Some(match kind {
        Kind::Null => json!({ "type": "null" }),
        Kind::Bool => json!({ "type": "boolean" }),
        Kind::Integer { bits, is_signed } => integer_schema(bits, is_signed),
        Kind::Float { bits: 32 } => json!({ "type": "number", "format": "float" }),
        Kind::Float { .. } => json!({ "type": "number", "format": "double" }),
        Kind::Char => json!({ "type": "string", "minLength": 1, "maxLength": 1 }),
        Kind::Text | Kind::Identifier => json!({ "type": "string" }),
        Kind::Bytes => json!({ "type": "array", "items": integer_schema(8, false) }),
        Kind::Raw => json!({}),
        _ => return None,
    })
}

fn integer_schema(bits: u32, is_signed: bool) -> Value {
    let (min, max): (Option<Value>, Option<Value>) = match (64_u32.checked_sub(bits), is_signed) {
        (Some(shift), true) => (Some((i64::MIN >> shift).into()), Some((i64::MAX >> shift).into())),
        (Some(shift), false) => (Some(0.into()), Some((u64::MAX >> shift).into())),
        // A `Value` cannot hold 128-bit bounds.
        (None, _) => ((!is_signed).then(|| 0.into()), None),
    };
    let format = format!("{}int{bits}", if is_signed { "" } else { "u" });
    let keywords = [
        ("type", Some("integer".into())),
        ("format", Some(format.into())),
        ("minimum", min),
        ("maximum", max),
    ];
    let mut schema = Map::new();
    schema
        .extend(keywords.into_iter().filter_map(|(keyword, value)| Some((keyword.into(), value?))));
    schema.into()
}
