//! Node identity: the key, the TLS identity and the proof of realm membership.

pub(crate) mod cookie;
pub(crate) mod crypto;
pub(crate) mod file;
mod id;
pub(crate) mod key;
pub(crate) mod realm;
pub(crate) mod tls;
pub(crate) mod tunnel_tls;

pub use cookie::{Cookie, CookieError, config_dir};
pub use crypto::provider as crypto_provider;
pub use file::FileError;
pub(crate) use id::Member;
pub use id::{NodeId, ParseNodeIdError};
pub use key::{KeyError, SecretKey};
pub(crate) use key::{lock_key_file, next_generation};
pub use realm::{Realm, RealmNameError};
