//! Typed, layered service configuration that can be updated at run time.
//!
//! A service and each of its plugins have their own configuration type, deserialized with serde.
//! The configuration is merged from five layers; later layers override earlier ones:
//!
//! 1. the defaults in code, which the service or the plugin is built with;
//! 2. a TOML file;
//! 3. environment variables with a given prefix;
//! 4. values passed when the instance is started or the plugin is added;
//! 5. updates made while the service runs.
//!
//! **Tables merge by key, and any other value replaces.** Keys at the top level belong to the
//! service; the section of a plugin is `[plugins.<name>]`. The keys `name`, `class`, `version`,
//! `paused` and `silent` at the top level can be set in code only.
//!
//! A change is validated as a whole before any of it is applied. It is rejected with a
//! [`ConfigError`] if a key is unknown, if a value does not match its type or fails validation, or
//! if the type would drop a value.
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
//! #[derive(serde::Deserialize, serde::Serialize, PartialEq)]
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
//! # Enums and aliases
//!
//! | enum | a layer selects another variant |
//! |---|---|
//! | externally tagged, serde's default | by naming it: `store.Disk.path = "/a"` |
//! | with `tag` | by changing the tag; fields that both variants have keep their values |
//! | `untagged`, flattened, or with `tag` and `content` | only if the new variant uses all keys of the old one |
//!
//! So a change of `port` cannot turn an untagged `Tls { port, cert }` into `Plain { port }`: it is
//! rejected, because `cert` would be dropped. An enum with `tag` has the same limit if it has
//! `deny_unknown_fields`, or is inside a flattened field or a variant with `tag` or `untagged`.
//!
//! Write a key as the type serializes it. A `#[serde(alias)]` is another key, which is rejected if
//! a lower layer has the field. Inside `flatten` and the variants of an enum, serde does not name
//! the fields, so a key counts as unknown if the result does not serialize it. Such keys cannot be
//! checked inside a field that is not serialized at all, so give its type `deny_unknown_fields`.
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
//! a key with uppercase letters, but it matches the name of a plugin in any case.
//!
//! A section for a plugin that the service does not have is an error. A plugin that is added later
//! gets its values when it is added.
//!
//! # Skipped fields
//!
//! The defaults are merged in their serialized form. While no layer changes a section, its value
//! from code is used as is. A change is rejected unless the defaults equal what is read back from
//! that form, so a field that serde skips or masks is never reset. [`Schema::keep`] copies such a
//! field. A default of NaN equals nothing, so use an `Option` instead.

#[doc(no_inline)]
pub use toml::{Table, Value};

pub use crate::serve::settings::{ConfigError, Invalid, Patch, Schema, Watched};
