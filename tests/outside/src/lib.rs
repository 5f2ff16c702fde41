//! The folders of nebula that use only its public API, compiled from outside of nebula.
//!
//! Inside of nebula, the compiler would also accept its private items. If a folder uses one, this
//! package does not compile.

#[path = "../../../nebula/src/builtin/mod.rs"]
mod builtin;

#[allow(dead_code, unreachable_pub, reason = "the folders `node` and `diagnostics` use the rest")]
#[path = "../../../nebula/src/keyed/mod.rs"]
pub mod keyed;

#[path = "../../../nebula/src/lock/mod.rs"]
pub mod lock;

#[allow(dead_code, unused_imports, reason = "the folder `diagnostics` uses the rest")]
#[path = "../../../nebula/src/pubsub/mod.rs"]
pub mod pubsub;

#[allow(dead_code, unused_imports, reason = "the folders `node` and `diagnostics` use the rest")]
#[path = "../../../nebula/src/shared/mod.rs"]
pub mod shared;
