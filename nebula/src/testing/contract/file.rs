//! The contract of a release as a TOML file.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use nebula_util::text::decode;
use serde::Deserialize;

/// The comment at the beginning of each file.
const HEADER: &str = "\
# The contract that nodes of the last release speak, for `nebula::testing::assert_contract`.
# After a release, delete this file and run the test that has made it.
";

/// The line in which the user accepts changes.
const ACCEPTED_CHANGES_TEMPLATE: &str = "\
# Renamed fields whose new name the last release has as an alias, as \"old -> new\".
intended = []
";

/// The only version of the format so far. Readers ignore the keys that they do not know.
const FORMAT_VERSION: u32 = 1;

#[derive(Debug, Deserialize)]
pub(super) struct ContractFile {
    format: u32,
    pub(super) service: String,
    /// Whether the service is advertised to other nodes.
    #[serde(default)]
    pub(super) global: bool,
    #[serde(default)]
    pub(super) intended: Vec<String>,
    /// Set instead of the methods in the contract of an event.
    pub(super) event: Option<Samples>,
    #[serde(default, rename = "method")]
    pub(super) methods: Vec<MethodFile>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct MethodFile {
    pub(super) name: String,
    /// Informational, for human readers of the file.
    pub(super) signature: String,
    /// The hex-encoded signature keys, without and with optional arguments.
    pub(super) keys: Vec<String>,
    pub(super) arguments: Samples,
    /// The items of the method's input stream, if it has one.
    pub(super) input: Option<Samples>,
    /// The reply, or its items if the method returns a stream.
    pub(super) reply: Samples,
}

/// The arguments or the reply of a method, as samples.
#[derive(Debug, Deserialize)]
pub(super) struct Samples {
    /// The paths of the fields that are required to read the samples.
    pub(super) needs: Vec<String>,
    /// The paths of the maps that reject unknown entries.
    #[serde(default)]
    pub(super) closed: Vec<String>,
    /// Hex-encoded CBOR values.
    pub(super) samples: Vec<String>,
    /// `None` in a file without the field.
    pub(super) types: Option<Vec<TypeFile>>,
}

/// One argument, value or error.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct TypeFile {
    pub(super) path: String,
    /// Hex-encoded CBOR values, in which omitted fields are marked.
    pub(super) samples: Vec<String>,
    pub(super) fields: BTreeSet<Field>,
}

/// A field of a struct or a variant, at any depth.
#[derive(Clone, Debug, Default, Deserialize, Eq, Ord, PartialEq, PartialOrd)]
#[serde(default)]
pub(super) struct Field {
    pub(super) path: String,
    pub(super) aliases: Vec<String>,
    /// The value that the field gets if it is missing, as text. `None` if the field is required.
    pub(super) default: Option<String>,
    /// Whether the field is not sent while it has its default.
    pub(super) omitted: bool,
}

impl ContractFile {
    /// Creates a contract without methods.
    pub(super) fn new(service: &str, global: bool) -> Self {
        let service = service.to_owned();
        Self {
            format: FORMAT_VERSION,
            service,
            global,
            intended: Vec::new(),
            event: None,
            methods: Vec::new(),
        }
    }

    /// Reads a file; `None` if it does not exist.
    pub(super) fn load(path: &Path) -> Result<Option<Self>, String> {
        let text = match fs::read(path).and_then(|bytes| decode(&bytes).map_err(io::Error::other)) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(format!("cannot read {}: {error}", path.display())),
        };
        let advice = "restore it from the repository, or delete it and run the test again";
        let file: Self = toml::from_str(&text).map_err(|error| {
            format!("invalid contract file {}: {error}\n{advice}", path.display())
        })?;
        match file.format {
            FORMAT_VERSION => Ok(Some(file)),
            other => Err(format!(
                "cannot read {}: it has format {other}, but this release of nebula supports \
                 {FORMAT_VERSION}; upgrade nebula",
                path.display()
            )),
        }
    }

    pub(super) fn save(&self, path: &Path) -> Result<(), String> {
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
        let written = folder.map_or(Ok(()), fs::create_dir_all);
        written
            .and_then(|()| fs::write(path, self.to_toml()))
            .map_err(|error| format!("cannot write {}: {error}", path.display()))
    }

    fn to_toml(&self) -> String {
        let Self { format, service, global, event, methods, .. } = self;
        let service = toml_string(service);
        let head = format!("{HEADER}format = {format}\nservice = {service}\nglobal = {global}\n");
        let event = event.as_ref().map(|event| event.to_toml("event")).unwrap_or_default();
        methods.iter().fold(head + ACCEPTED_CHANGES_TEMPLATE + &event, |file, method| {
            file + "\n" + &method.to_toml()
        })
    }
}

impl MethodFile {
    fn to_toml(&self) -> String {
        let Self { name, signature, keys, arguments, input, reply } = self;
        format!(
            "[[method]]\nname = {}\nsignature = {}\nkeys = {}\n{}{}{}",
            toml_string(name),
            toml_string(signature),
            list(keys),
            arguments.to_toml("arguments"),
            input.as_ref().map(|input| input.to_toml("input")).unwrap_or_default(),
            reply.to_toml("reply"),
        )
    }
}

impl Samples {
    fn to_toml(&self, prefix: &str) -> String {
        let Self { needs, closed, samples, types } = self;
        let types = Vec::from_iter(types.iter().flatten().map(TypeFile::to_toml));
        format!(
            "{prefix}.needs = {}\n{prefix}.closed = {}\n{prefix}.samples = {}\n{prefix}.types = {}\n",
            list(needs),
            list(closed),
            list(samples),
            array(&types)
        )
    }
}

impl TypeFile {
    fn to_toml(&self) -> String {
        let fields = array(&Vec::from_iter(self.fields.iter().map(Field::to_toml)));
        let samples = list(&self.samples);
        format!("{{ path = {}, samples = {samples}, fields = {fields} }}", toml_string(&self.path))
    }
}

impl Field {
    fn to_toml(&self) -> String {
        let mut keys = vec![format!("path = {}", toml_string(&self.path))];
        keys.extend(
            (!self.aliases.is_empty()).then(|| format!("aliases = {}", list(&self.aliases))),
        );
        keys.extend(
            self.default.iter().map(|default| format!("default = {}", toml_string(default))),
        );
        keys.extend(self.omitted.then(|| "omitted = true".to_owned()));
        format!("{{ {} }}", keys.join(", "))
    }
}

/// Formats a TOML basic string.
fn toml_string(text: &str) -> String {
    let mut out = String::from("\"");
    for character in text.chars() {
        match character {
            '"' | '\\' => out.extend(['\\', character]),
            c if c.is_control() => out.push_str(&format!("\\u{:04x}", u32::from(c))),
            c => out.push(c),
        }
    }
    out + "\""
}

fn list(texts: &[String]) -> String {
    array(&Vec::from_iter(texts.iter().map(|item| toml_string(item))))
}

/// One line for each entry, so that changes are visible in a review.
fn array(entries: &[String]) -> String {
    if entries.len() > 1 {
        format!("[\n  {},\n]", entries.join(",\n").replace('\n', "\n  "))
    } else {
        format!("[{}]", entries.concat())
    }
}

pub(super) fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(super) fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digits = text.as_bytes().chunks(2);
    let byte = |pair| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    digits.map(byte).collect::<Option<_>>().filter(|_| text.len().is_multiple_of(2))
}
