//! A single value: [`Register`].

use std::marker::PhantomData;
use std::sync::Arc;

use nebula::Node;
use nebula::codec::Wire;

use super::super::encoded::Encoded;
use super::super::equal_keys::KeyReader;
use super::super::handle::impl_shared_object;
use super::super::key::private::OpenObject;
use super::super::watch::WatchedObject as _;
use super::super::{Key, SharedError, Watch};
use super::object::{ReplicatedObject, ReplicatedWrite};
use super::versions::Kind;

/// A single value that all nodes can replace.
///
/// If two nodes set it at the same time, the later one wins, by the clocks of these nodes.
///
/// ```
/// use nebula::prelude::*;
/// use nebula::shared::{Key, Register};
///
/// const BANNER: Key<Register<String>> = Key::new("banner");
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> nebula::Result<()> {
/// let node = Node::builder("web-1").realm("doc-register").start().await?;
/// let banner = node.shared(BANNER);
/// assert_eq!(banner.get(), None);
/// banner.set("closed on Monday".into())?;
/// assert_eq!(banner.get().as_deref(), Some("closed on Monday"));
/// # node.shutdown().await
/// # }
/// ```
pub struct Register<T> {
    object: Arc<ReplicatedObject>,
    value: PhantomData<fn() -> T>,
}

/// The only key of a register.
fn key() -> Encoded {
    [][..].into()
}

impl<T: Wire> Register<T> {
    /// Sets the value.
    ///
    /// # Errors
    ///
    /// The value is larger than 16 KiB, the shared objects take up 64 MiB, or the node has stopped. The
    /// register keeps its value then.
    pub fn set(&self, value: T) -> Result<ReplicatedWrite<'_>, SharedError> {
        self.object.put(key(), Encoded::value(&value)?)
    }

    /// The value. `None` if it was never set.
    pub fn get(&self) -> Option<T> {
        self.object.get(&key())?.decode(self.object.name())
    }

    /// Follows the value: first as it is, if it was set, then each change. Changes that nobody has read become
    /// one.
    pub fn watch(&self) -> Watch<T> {
        Watch::new(Arc::clone(&self.object) as _, |name, change| {
            change.values.first()?.decode(name)
        })
    }

    /// Waits until this node knows what the others knew when it started, at most 10 seconds. Later calls return at
    /// once.
    ///
    /// # Errors
    ///
    /// [`SharedError::NotSynced`]: it has not arrived in time. [`SharedError::SourceLeft`]: the node that had it
    /// has left too early. Or this node has stopped.
    pub async fn synced(&self) -> Result<(), SharedError> {
        self.object.synced().await
    }
}

impl<T: Wire> OpenObject for Register<T> {
    fn open(node: &Node, key: Key<Self>) -> Self {
        let object =
            ReplicatedObject::open(node, Kind::REGISTER, key.name(), KeyReader::for_keys::<u64>());
        Self { object, value: PhantomData }
    }
}

impl_shared_object!(Register<T> { object, value });
