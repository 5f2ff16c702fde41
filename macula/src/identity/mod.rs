//! Contains the identity of a node: its key, its TLS identity, and the proof that it belongs to the
//! realm.

pub(crate) mod cookie;
mod crypto;
pub(crate) mod file;
mod id;
pub(crate) mod key;
mod key_lock;
mod member;
pub(crate) mod realm;
pub(crate) mod tls;

pub use cookie::{Cookie, CookieError, config_dir};
pub use file::FileError;
pub use id::{NodeId, ParseNodeIdError};
pub use key::{KeyError, SecretKey, next_generation};
pub(crate) use key_lock::lock_key_file;
pub(crate) use member::Member;
pub use realm::{Realm, RealmNameError};
pub use tls::TlsError;
