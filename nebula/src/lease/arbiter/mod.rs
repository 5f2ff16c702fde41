//! Where the views of leases are stored.

pub(super) mod file;
#[cfg(feature = "testing")]
pub(crate) mod memory;
#[cfg(feature = "postgres")]
mod postgres;

use std::collections::BTreeSet;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use nebula_util::panics::panic_message;

use crate::contract::error::{Error, Result};

/// A store of your own for [leases](crate::lease): named records with compare-and-swap. Pass it to
/// [`NodeBuilder::custom_arbiter`](crate::NodeBuilder::custom_arbiter).
///
/// Both methods must be linearizable, and a swap must be durable before it returns. So read from
/// the primary, or with a quorum.
///
/// Each node reads each of its records once per second, and swaps only when the holders change. A
/// name has at most 193 bytes, and a record about 65 bytes per holder. A record never gets the same
/// value twice.
///
/// A future is dropped after 40 % of the [lease's duration](crate::NodeBuilder::lease_duration).
/// After that, an error or a panic, the node retries. A swap that has failed may still take effect.
///
/// ```
/// use std::collections::HashMap;
/// use std::sync::Mutex;
///
/// /// Only for nodes in one process, which would share it.
/// struct InMemory(Mutex<HashMap<String, Vec<u8>>>);
///
/// impl nebula::lease::Arbiter for InMemory {
///     async fn read(&self, name: &str) -> nebula::Result<Option<Vec<u8>>> {
///         Ok(self.0.lock().unwrap().get(name).cloned())
///     }
///
///     async fn swap(&self, name: &str, current: Option<&[u8]>, new: &[u8]) -> nebula::Result<bool> {
///         let mut records = self.0.lock().unwrap();
///         let is_current = records.get(name).map(Vec::as_slice) == current;
///         if is_current {
///             records.insert(name.to_owned(), new.to_vec());
///         }
///         Ok(is_current)
///     }
/// }
/// ```
pub trait Arbiter: Send + Sync + 'static {
    /// Returns the record, or `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// The store cannot be read. Never return `None` for that.
    fn read(&self, name: &str) -> impl Future<Output = Result<Option<Vec<u8>>>> + Send;

    /// Writes `new` if the record is still `current`, and returns whether it was. `None` means that
    /// the record must not exist.
    ///
    /// # Errors
    ///
    /// The outcome is unknown.
    fn swap(
        &self,
        name: &str,
        current: Option<&[u8]>,
        new: &[u8],
    ) -> impl Future<Output = Result<bool>> + Send;
}

/// A record, with what only the built-in arbiters know.
#[derive(Debug, Default)]
pub(crate) struct Record {
    pub(crate) value: Option<Vec<u8>>,
    /// Fencing tokens must be higher than this.
    pub(crate) floor: u64,
    /// The runs whose process has provably exited.
    pub(crate) exited: BTreeSet<u64>,
}

/// A type-erased arbiter.
pub(crate) trait Store: Send + Sync {
    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Record>>;

    fn swap<'a>(
        &'a self,
        name: &'a str,
        current: Option<&'a [u8]>,
        new: &'a [u8],
    ) -> BoxFuture<'a, Result<bool>>;
}

impl<A: Arbiter> Store for A {
    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Record>> {
        let read = catch_panic(async move { Arbiter::read(self, name).await });
        read.map(|value| Ok(Record { value: value?, ..Record::default() })).boxed()
    }

    fn swap<'a>(
        &'a self,
        name: &'a str,
        current: Option<&'a [u8]>,
        new: &'a [u8],
    ) -> BoxFuture<'a, Result<bool>> {
        catch_panic(async move { Arbiter::swap(self, name, current, new).await }).boxed()
    }
}

async fn catch_panic<T>(request: impl Future<Output = Result<T>>) -> Result<T> {
    let result = AssertUnwindSafe(request).catch_unwind().await;
    result.unwrap_or_else(|panic| Err(Error::msg(format!("panicked: {}", panic_message(panic)))))
}

/// The setting `arbiter` of a node.
#[derive(Clone, Default)]
pub(crate) enum ArbiterSetting {
    #[default]
    Unset,
    /// `voters`, or a Postgres URL.
    Named(String),
    Custom(Arc<dyn Store>),
}

/// The same after its validation.
pub(crate) enum Choice {
    /// A file if the node is confined to its machine, and otherwise the voters if there are any.
    Automatic {
        runtime_dir: Option<PathBuf>,
    },
    Voters,
    Store(Arc<dyn Store>),
}

impl ArbiterSetting {
    /// Does not contact the arbiter, because the node may never need it.
    pub(crate) fn choose(&self, mesh: &macula::Settings) -> Result<Choice> {
        let is_postgres = |url: &str| {
            ["postgres://", "postgresql://"].iter().any(|scheme| url.starts_with(scheme))
        };
        match self {
            #[cfg(feature = "testing")]
            Self::Unset if let Some((network, addr)) = mesh.memory.as_ref().zip(mesh.listen) => {
                Ok(Choice::Store(Arc::new(memory::MemoryArbiter::connect(network, addr))))
            }
            Self::Unset => Ok(Choice::Automatic { runtime_dir: mesh.runtime_dir.clone() }),
            Self::Custom(store) => Ok(Choice::Store(Arc::clone(store))),
            Self::Named(name) if name == "voters" => Ok(Choice::Voters),
            Self::Named(url) if is_postgres(url) => cfg_select! {
                feature = "postgres" => Ok(Choice::Store(Arc::new(postgres::Postgres::new(url)?))),
                _ => Err(Error::msg("`arbiter` needs the Cargo feature `postgres` of nebula-rpc")),
            },
            // The value is not quoted, because it may have a password.
            Self::Named(_) => Err(Error::msg(
                "`arbiter` must be `voters`, or a URL that starts with `postgres://`",
            )),
        }
    }
}

impl fmt::Debug for ArbiterSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unset => "Unset",
            Self::Named(_) => "Named(..)",
            Self::Custom(_) => "Custom(..)",
        })
    }
}
