//! The contract of a release as a TOML file.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use serde::Deserialize;

use crate::contract::ServiceInfo;

/// The comment at the beginning of each file.
const HEADER: &str = "\
# The contract that nodes of the last release speak, for `nebula::testing::assert_contract`.
# After a release, delete this file and run the test that has made it.
";

/// The only version of the format so far.
const FORMAT: u32 = 1;

#[derive(Debug, Deserialize)]
pub(super) struct ContractFile {
    format: u32,
    pub(super) service: String,
    /// Whether the service is advertised to other nodes.
    #[serde(default)]
    pub(super) global: bool,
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
}

impl ContractFile {
    pub(super) fn new(service: &ServiceInfo, methods: Vec<MethodFile>) -> Self {
        let (service, global) = (service.service_name().to_owned(), service.is_global());
        Self { format: FORMAT, service, global, methods }
    }

    /// Reads a file; `None` if it does not exist.
    pub(super) fn load(path: &Path) -> Result<Option<Self>, String> {
        let text = match fs::read_to_string(path) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(format!("cannot read {}: {error}", path.display())),
        };
        let advice = "restore it from the repository, or delete it and run the test again";
        let file: Self = toml::from_str(text.trim_start_matches('\u{feff}')).map_err(|error| {
            format!("invalid contract file {}: {error}\n{advice}", path.display())
        })?;
        match file.format {
            FORMAT => Ok(Some(file)),
            other => Err(format!(
                "cannot read {}: it has format {other}, but this release of nebula supports \
                 {FORMAT}; upgrade nebula",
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
        let Self { format, service, global, methods } = self;
        let service = text(service);
        let head = format!("{HEADER}format = {format}\nservice = {service}\nglobal = {global}\n");
        methods.iter().fold(head, |file, method| file + "\n" + &method.to_toml())
    }
}

impl MethodFile {
    fn to_toml(&self) -> String {
        let Self { name, signature, keys, arguments, input, reply } = self;
        format!(
            "[[method]]\nname = {}\nsignature = {}\nkeys = {}\n{}{}{}",
            text(name),
            text(signature),
            list(keys),
            arguments.to_toml("arguments"),
            input.as_ref().map(|input| input.to_toml("input")).unwrap_or_default(),
            reply.to_toml("reply"),
        )
    }
}

impl Samples {
    fn to_toml(&self, of: &str) -> String {
        let Self { needs, closed, samples } = self;
        format!(
            "{of}.needs = {}\n{of}.closed = {}\n{of}.samples = {}\n",
            list(needs),
            list(closed),
            list(samples)
        )
    }
}

/// Formats a TOML basic string.
fn text(text: &str) -> String {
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

/// One line for each entry, so that changes are visible in a review.
fn list(texts: &[String]) -> String {
    match texts {
        [] => "[]".to_owned(),
        [one] => format!("[{}]", text(one)),
        several => {
            let lines: String = several.iter().map(|one| format!("  {},\n", text(one))).collect();
            format!("[\n{lines}]")
        }
    }
}
