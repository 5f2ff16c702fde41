//! Typed, layered service configuration that can be updated at run time.
//!
//! A service and each of its plugins have their own configuration type, deserialized with serde.
//! The configuration is merged from five layers; later layers override earlier ones:
//!
//! | layer | what it is |
//! |---|---|
//! | [`Code`](Layer::Code) | the value that the service or the plugin is built with |
//! | [`File`](Layer::File) | a TOML file |
//! | [`Environment`](Layer::Environment) | environment variables with a given prefix |
//! | [`Start`](Layer::Start) | values passed when the instance is started or the plugin is added |
//! | [`Runtime`](Layer::Runtime) | updates made while the service runs |
//!
//! Tables are merged key by key, to any depth; arrays and all other values are replaced. Keys at
//! the top level belong to the service; the section of a plugin is `[plugins.<name>]`. The keys
//! `name`, `class`, `version`, `paused` and `silent` at the top level can be set in code only. The
//! layers are kept and merged again after each change: a value that was set at run time stays set
//! when the file is read again.
//!
//! A change is validated as a whole before any of it is applied. A value that does not match the
//! type, or that fails `validate`, is rejected with a [`ConfigError`] that reports the key, the
//! layer, the value and what was expected. An unknown key is logged as a warning, with the most
//! similar known key; a type with `#[serde(deny_unknown_fields)]` rejects it.
//!
//! ```
//! # use nebula::prelude::*;
//! # #[service]
//! # trait Sums {
//! #     #[api]
//! #     async fn add(&self, left: f64, right: f64) -> f64;
//! # }
//! # struct Plain;
//! # impl Sums for Plain {
//! #     async fn add(&self, left: f64, right: f64) -> f64 {
//! #         left + right
//! #     }
//! # }
//! #[derive(serde::Deserialize, serde::Serialize)]
//! struct Store {
//!     path: String,
//!     pool: u32,
//! }
//!
//! let service = nebula::Service::new(Plain)
//!     .config(Store { path: "/var/lib/sums".into(), pool: 4 })
//!     .config_env("SUMS")
//!     .start_with("pool = 16");
//! # drop(service);
//! ```
//!
//! Defaults and [`Patch::of`] are merged in their serialized form. A value that would be lost
//! because its `Serialize` skips or masks it is rejected with [`ConfigError::NotWritten`].
//!
//! # Enums and aliases
//!
//! A layer that selects another variant of an enum replaces the variant, whatever the enum's tagging.
//! Unless the enum is externally tagged, fields that both variants have keep their values, if these
//! fit the new variant. For an `untagged` enum, set all required fields of the new variant, or the
//! keys are logged as unused.
//! A key with `#[serde(alias)]` overrides and merges like the field's own name.
//!
//! Both are found by deserializing trial values, so they are off with `NEBULA_PROBING=0`, and may fail
//! in a section with over a thousand values, or if a layer changes over a hundred enums. No value is
//! dropped to pass a validation, unless serde hides that inside an `untagged` variant, or it reports
//! a missing field. An `untagged` enum with `deny_unknown_fields` cannot change its variant if it is
//! flattened or has `expecting`, because its error may be a failed validation.
//!
//! # Environment variables
//!
//! With the prefix `USERS`, the variable `USERS__RATE_LIMIT__PER_SECOND` sets the key
//! `rate_limit.per_second`: the part after the prefix is split at each `__` and converted to lower
//! case. A value is read as TOML if it is valid TOML (`500`, `true`, `[80, 443]`, `{ burst = 5 }`,
//! `"5"`), and as a string otherwise. A field of a string type receives the text unchanged (`007`),
//! except that a quoted string is unquoted. Two variables cannot set the same key.
//!
//! # Limits
//!
//! 1 MiB per file, TOML string or environment variable; 32 levels of nesting; 10 000 values per
//! layer. Integers have TOML's range, from `i64::MIN` to `i64::MAX`. `None` is represented as an
//! absent key, so a later layer cannot unset a value from an earlier one, or
//! [remove an entry of a map](crate::ServiceHandle::reconfigure).
//!
//! # Names
//!
//! An environment prefix may contain letters, digits and single underscores. A variable cannot set
//! a key with uppercase letters, but plugin names are matched case-insensitively.
//!
//! A section for a plugin that the service does not have is a warning in the file or the
//! environment, which services may share, and an error in the other layers.
//!
//! # Skipped fields
//!
//! For two kinds of field, serde gives no way to detect a lost value. They are silently reset to
//! their default when another layer changes their section, unless [`Schema::keep`] copies them:
//!
//! - fields with `#[serde(skip)]`;
//! - fields with `skip_serializing` and a default that are inside a `flatten` field, in a struct
//!   that has one, or in an enum with `tag` or `untagged`.
//!
//! Supply skipped or masked values, especially secrets, in the file or the environment, and change
//! them with a TOML string.

#[doc(no_inline)]
pub use toml::{Table, Value};

pub use nebula_config::{ConfigError, Invalid, Layer, Origin, Patch, Schema, Watched};
