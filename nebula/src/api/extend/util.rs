//! General helpers that nebula shares with its extensions.

pub use macula::disk;
pub use macula_selector::closest;
pub use nebula_util::cancel::SpawnOnDrop;
pub use nebula_util::discard::Discard;
pub use nebula_util::sync::Mutex;
pub use nebula_util::utc::Utc;
pub use nebula_util::{backoff, duration, event_store, fnv, task, text};
