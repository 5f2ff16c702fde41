//! [`Key`], the input to the activation of an actor.

use std::any::Any;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use tokio_util::sync::CancellationToken;

use super::registry::Actors;
use crate::contract::error::{Error, Result};
use crate::locks::FencingToken;
use crate::node::Node;
use crate::serve::plugin::Host;

/// The key of an actor, with related state that the actor may need. The factory of
/// [`Service::keyed`](nebula::Service::keyed) takes this or a `String`. Clones refer to the same
/// actor.
///
/// ```
/// # use nebula::keyed::Key;
/// # async fn update(user: &str, version: u64) -> bool { true }
/// async fn save(key: &Key, version: u64) -> Result<(), String> {
///     if update(key.as_str(), version).await {
///         return Ok(());
///     }
///     key.discard(); // The database has a newer version, which the next call loads.
///     Err("try again".into())
/// }
/// ```
#[derive(Clone)]
pub struct Key(Arc<KeyState>);

struct KeyState {
    text: Arc<str>,
    token: FencingToken,
    is_discarded: AtomicBool,
    deactivated: CancellationToken,
    /// `None` for a detached key. These references are weak, and are only read.
    owner: Option<AssertUnwindSafe<(Host, Weak<dyn Any + Send + Sync>)>>,
}

impl Key {
    /// Creates a key without a node and with the token 0, for an actor that a test constructs directly.
    #[inline]
    pub fn detached(text: &str) -> Self {
        Self::new(text.into(), FencingToken::new(0), None)
    }

    pub(super) fn for_actor<T: Send + 'static>(
        text: Arc<str>,
        token: FencingToken,
        actors: &Arc<Actors<T>>,
    ) -> Self {
        let weak: Weak<Actors<T>> = Arc::downgrade(actors);
        Self::new(
            text,
            token,
            actors.host_context().map(|host_context| (host_context.host.clone(), weak as _)),
        )
    }

    #[inline]
    fn new(
        text: Arc<str>,
        token: FencingToken,
        owner: Option<(Host, Weak<dyn Any + Send + Sync>)>,
    ) -> Self {
        Self(Arc::new(KeyState {
            text,
            token,
            is_discarded: AtomicBool::new(false),
            deactivated: CancellationToken::new(),
            owner: owner.map(AssertUnwindSafe),
        }))
    }

    /// The node that hosts the actor, for making calls and publishing events.
    ///
    /// ```
    /// # use nebula::{keyed::Key, prelude::*};
    /// # #[service(global)]
    /// # trait Prices { #[api] async fn of(&self, item: String) -> u32; }
    /// async fn load_price(key: Key) -> nebula::Result<u32> {
    ///     Ok(PricesClient::new(&key.node()?).of(key.to_string()).await?)
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// The key is [detached](Self::detached), or the node has stopped.
    #[inline]
    pub fn node(&self) -> Result<Node> {
        let owner = self.0.owner.as_ref();
        let owner = owner.ok_or_else(|| Error::msg("a detached key has no node"))?;
        owner.0.0.node().ok_or_else(|| Error::msg("the node has stopped"))
    }

    /// The current [configuration](nebula::Service::config) of the actor's service. `None` if it
    /// has none of this type, or if the key has no [node](Self::node).
    pub fn config<C: Send + Sync + 'static>(&self) -> Option<Arc<C>> {
        let (host, _) = &self.0.owner.as_ref()?.0;
        host.node()?.service(host.service())?.config()
    }

    #[inline]
    pub(super) fn actors(&self) -> Option<Arc<dyn Any + Send + Sync>> {
        self.0.owner.as_ref()?.0.1.upgrade()
    }

    /// Cancelled when the actor has been dropped, or its loader has failed.
    #[inline]
    pub(super) fn deactivated(&self) -> &CancellationToken {
        &self.0.deactivated
    }

    /// Whether both keys belong to one activation.
    #[inline]
    pub(super) fn is_same_activation(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// The string that callers passed to `key(..)`.
    #[inline]
    pub fn as_str(&self) -> &str {
        &self.0.text
    }

    /// The [fencing token](crate::guide::locks#fencing-tokens) of this activation. A later
    /// activation of the key has an equal or greater token, and a strictly greater one if it is on
    /// another node.
    ///
    /// If the service is not `global`, each node has its own actors, and the token says when the
    /// service has started.
    #[inline]
    pub fn token(&self) -> FencingToken {
        self.0.token
    }

    /// Drops the actor without calling `on_leave`, after the current call or else before the next,
    /// which reactivates it.
    ///
    /// Use it when the actor has failed to save, or has found that another activation saved in the
    /// meantime.
    #[inline]
    pub fn discard(&self) {
        self.0.is_discarded.store(true, Ordering::Relaxed);
    }

    /// Whether [`discard`](Self::discard) was called.
    #[inline]
    pub(super) fn is_discarded(&self) -> bool {
        self.0.is_discarded.load(Ordering::Relaxed)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let KeyState { text, token, is_discarded, .. } = &*self.0;
        let mut key = f.debug_struct("Key");
        key.field("text", text).field("token", token).field("is_discarded", is_discarded).finish()
    }
}

impl fmt::Display for Key {
    #[inline]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0.text)
    }
}

impl From<Key> for String {
    #[inline]
    fn from(key: Key) -> Self {
        key.as_str().to_owned()
    }
}
