//! What a client may reach and learn.

mod login;
mod redaction;
mod scope;
