//! Support for errors that do not implement serde's traits: [`RemoteError`](crate::RemoteError), and adapters for
//! serde's `with` attribute.
//!
//! Local calls convert such errors too, because a downcast would otherwise work in tests and fail
//! between nodes.
//!
//! A method that returns `anyhow::Result`, `io::Result` or a boxed error needs nothing from this
//! module. Use it for an error enum that derives serde's traits and has a variant that wraps a
//! foreign error:
//!
//! ```
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Debug, thiserror::Error, Serialize, Deserialize)]
//! enum StoreError {
//!     #[error("no such key")]
//!     NotFound,
//!     #[error("cannot read the store")]
//!     Io(#[from] #[serde(with = "nebula::remote_error")] std::io::Error),
//! }
//! ```
//!
//! | the variant wraps | write |
//! |---|---|
//! | `io::Error`, `anyhow::Error`, `eyre::Report`, `Box<dyn Error + Send + Sync>`, `nebula::Error` | `#[serde(with = "nebula::remote_error")]` |
//! | any other error | [`RemoteError`](crate::RemoteError) as the type of the field |

pub use crate::contract::remote_error::{AsError, deserialize, serialize};
