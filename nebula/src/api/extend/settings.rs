//! The parsers and defaults of a node's settings, for a program that checks them before it starts
//! a node.

pub use macula::identity::{Cookie, CookieError, Realm, config_dir, crypto_provider};
pub use macula::{
    DEFAULT_PORT, Joining, Tried, check_seed, local_realms, parse_advertise, parse_listen,
};
