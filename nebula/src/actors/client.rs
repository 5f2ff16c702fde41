//! The client of a keyed service: its actor key, and the typestates that require one.

use std::fmt::{self, Write as _};

use macula::rpc::Headers;

use crate::call::builder::Call;
use crate::call::options::Options;
use crate::call::quorum::threshold::ChoosesNodes;
use crate::cluster::{NodeInfo, Nodes};
use crate::contract::info::sticky_key::StickyKey;
use crate::contract::payload::method::Method;
use crate::contract::status::Status;
use crate::contract::wire_keys::{KEY_HEADER, MAX_KEY_BYTES};
use crate::serve::plugin::Refusal;

/// Returns the value of the header [`KEY_HEADER`] if it is a valid actor key.
///
/// # Errors
///
/// Fails if the key is missing, empty or too long. The status code is `key_required` or
/// `invalid_key`.
#[inline]
pub(super) fn check_key(key: Option<&str>) -> Result<&str, Refusal> {
    match key {
        Some(key) if (1..=MAX_KEY_BYTES).contains(&key.len()) => Ok(key),
        Some(_) => Err(invalid_key()),
        None => Err(missing_key()),
    }
}

#[cold]
fn invalid_key() -> Refusal {
    Refusal::Denied(Status::new("invalid_key", 400, "the actor key must be 1 to 256 bytes long"))
}

#[cold]
fn missing_key() -> Refusal {
    let message = "this service has one actor per key; send the key in the `nebula-key` header";
    Refusal::Denied(Status::new("key_required", 400, message))
}

/// The type parameter of a keyed service's client before `key(..)` has selected an actor.
#[derive(Clone, Copy, Debug)]
pub struct NoKey;

/// The type parameter of the client that `key(..)` returns: `CartClient<WithKey>` calls one actor.
#[derive(Clone, Debug)]
pub struct WithKey(
    /// The header with the key, and the key's hash. `None` if the key is invalid.
    Option<(Headers, StickyKey)>,
);

impl WithKey {
    #[doc(hidden)]
    pub fn new(key: &dyn fmt::Display) -> Self {
        // A key that does not fit is invalid. Its calls are rejected, because `key(..)` cannot
        // fail.
        let mut text = KeyBuffer { bytes: [0; MAX_KEY_BYTES], len: 0 };
        let key =
            write!(text, "{key}").ok().and_then(|()| str::from_utf8(&text.bytes[..text.len]).ok());

        Self(check_key(key).ok().and_then(|key| {
            let mut headers = Headers::new();
            headers.insert(KEY_HEADER, key).ok()?;
            Some((headers, StickyKey::of(key)))
        }))
    }

    fn options(&self) -> Options {
        let mut options = Options::default();
        match &self.0 {
            Some((headers, hash)) => options.set_key(headers.clone(), *hash),
            None => options.reject(invalid_key()),
        }
        options
    }
}

/// A buffer for formatting a key without allocating.
struct KeyBuffer {
    bytes: [u8; MAX_KEY_BYTES],
    len: usize,
}

impl fmt::Write for KeyBuffer {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let target = self.bytes.get_mut(self.len..self.len + text.len()).ok_or(fmt::Error)?;
        target.copy_from_slice(text.as_bytes());
        self.len += text.len();
        Ok(())
    }
}

/// Implemented by the typestate of a client that has an actor key, and so can make calls.
#[diagnostic::on_unimplemented(
    message = "a call to a `keyed` service needs an actor key",
    label = "this client has no key",
    note = "add `.key(..)` before the method, as in `carts.key(\"ada\").add(..)`"
)]
pub trait HasKey {
    /// Addresses the call to the actor.
    fn address<'a, M: Method>(&self, call: Call<'a, M>) -> Call<'a, M, OneObject>;
}

impl HasKey for WithKey {
    fn address<'a, M: Method>(&self, mut call: Call<'a, M>) -> Call<'a, M, OneObject> {
        call.spec.options = self.options();
        call.into_typestate()
    }
}

/// Marks a call that goes to a key's actor, on whichever node hosts it.
#[derive(Clone, Copy, Debug)]
pub struct OneObject;

/// No method satisfies the bound: these stubs exist only for their compiler diagnostics.
#[doc(hidden)]
impl<M: Method> Call<'_, M, OneObject> {
    pub fn on(self, _: impl Sized) -> Self
    where
        M: ChoosesNodes,
    {
        self
    }

    pub fn to(self, _: impl Sized) -> Self
    where
        M: ChoosesNodes,
    {
        self
    }

    pub fn pick(self, _: impl FnOnce(Nodes) -> Option<NodeInfo>) -> Self
    where
        M: ChoosesNodes,
    {
        self
    }
}
