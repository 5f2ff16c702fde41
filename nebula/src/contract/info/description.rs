//! Descriptions of services for people and tools: what each method takes and returns, as written.
//!
//! Protocol: the reply to a [request](crate::contract::payload::reflection) for the description is the
//! [`ServiceDescription`] in CBOR.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::fmt;
use std::time::Duration;

use macula_selector::Selector;
#[cfg(feature = "json")]
use nebula_schema::SchemaDefinitions;
use nebula_util::text::Safe;
use serde::{Deserialize, Serialize};

use super::{MethodInfo, ServiceInfo};
#[cfg(feature = "json")]
use crate::contract::info::schemas::MethodSchemas;

/// A service as declared in its source. `Display` formats it like a Rust trait.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct ServiceDescription {
    /// The wire name of the service.
    pub name: String,
    /// The version of the instance that replied; empty if it has none.
    pub version: String,
    /// The documentation of the trait; may be empty.
    pub docs: String,
    /// The methods, in declaration order.
    pub methods: Vec<MethodDescription>,
    /// The JSON schemas of the structs and enums in its methods. Needs the feature `json`.
    #[cfg(feature = "json")]
    #[serde(default)]
    pub definitions: SchemaDefinitions,
    /// Whether the service is [keyed](crate::keyed), so that each call needs the header
    /// [`KEY_HEADER`](crate::call::KEY_HEADER).
    #[serde(default)]
    pub keyed: bool,
}

/// A method as declared in its source. Types are given by their Rust names.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct MethodDescription {
    /// The wire name of the method.
    pub name: String,
    /// The documentation of the method; may be empty.
    pub docs: String,
    /// The arguments, in order.
    pub arguments: Vec<ArgumentDescription>,
    /// The return type.
    pub returns: String,
    /// The method's error type, if it has one.
    pub error: Option<String>,
    /// Whether the method is idempotent.
    pub idempotent: bool,
    /// The default timeout of a call.
    pub timeout: Duration,
    /// The idle timeout of the method's stream, if set.
    pub idle: Option<Duration>,
    /// The selector of the method, or else of its service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selector: Option<Selector>,
    /// Whether the method takes a stream.
    pub takes_stream: bool,
    /// Whether the method returns a stream.
    pub returns_stream: bool,
    /// The JSON schemas of its types. Needs the feature `json`. `None` for nodes without that
    /// feature, and for nebula's own services.
    #[cfg(feature = "json")]
    #[serde(default)]
    pub schemas: Option<MethodSchemas>,
}

/// An argument of a method.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct ArgumentDescription {
    /// The name of the argument, for calls with named arguments.
    pub name: String,
    /// The type of the argument.
    pub ty: String,
}

impl ServiceDescription {
    pub(crate) fn new(info: &ServiceInfo, version: &str) -> Self {
        Self {
            name: info.service_name().to_owned(),
            version: version.to_owned(),
            docs: info.docs().to_owned(),
            methods: info.methods().iter().map(|method| describe(info, method)).collect(),
            #[cfg(feature = "json")]
            definitions: SchemaDefinitions::default(),
            keyed: info.is_keyed(),
        }
    }
}

fn describe(service: &ServiceInfo, method: &MethodInfo) -> MethodDescription {
    let argument = |(name, ty): &(&str, &str)| ArgumentDescription {
        name: (*name).to_owned(),
        ty: (*ty).to_owned(),
    };
    let source = method.source();
    let timeout = method.default_timeout().or(service.default_timeout());
    MethodDescription {
        name: method.method_name().to_owned(),
        docs: source.docs.to_owned(),
        arguments: source.arguments.iter().map(argument).collect(),
        returns: source.returns.to_owned(),
        error: source.error.map(str::to_owned),
        idempotent: method.is_idempotent(),
        timeout: timeout.unwrap_or(service.fallback_timeout()),
        idle: method.idle_timeout(),
        selector: service.default_selector(method),
        takes_stream: method.takes_a_stream(),
        returns_stream: method.returns_a_stream(),
        #[cfg(feature = "json")]
        schemas: None,
    }
}

impl fmt::Display for ServiceDescription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_docs(f, "", &self.docs)?;
        write!(f, "{}", Safe(&self.name))?;
        if !self.version.is_empty() {
            write!(f, " {}", Safe(&self.version))?;
        }
        if self.keyed {
            f.write_str(" (keyed)")?;
        }
        self.methods.iter().try_for_each(|method| {
            f.write_str("\n")?;
            write_docs(f, "  ", &method.docs)?;
            write!(f, "  {method}")
        })
    }
}

impl fmt::Display for MethodDescription {
    /// Writes the signature, such as `find(id: u64) -> Option<User>`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}(", Safe(&self.name))?;
        for (index, argument) in self.arguments.iter().enumerate() {
            let comma = if index > 0 { ", " } else { "" };
            write!(f, "{comma}{}: {}", Safe(&argument.name), Safe(&argument.ty))?;
        }
        f.write_str(")")?;
        match self.returns.as_str() {
            "()" | "" => Ok(()),
            returns => write!(f, " -> {}", Safe(returns)),
        }
    }
}

/// Writes documentation as comments, so that it cannot be mistaken for other output.
fn write_docs(f: &mut fmt::Formatter<'_>, indent: &str, docs: &str) -> fmt::Result {
    docs.lines().try_for_each(|line| match line.trim_end() {
        "" => writeln!(f, "{indent}//"),
        line => writeln!(f, "{indent}// {}", Safe(line)),
    })
}
