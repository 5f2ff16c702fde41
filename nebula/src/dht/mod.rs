//! A distributed hash table of provider records: which nodes have this key? See [`Node::dht`] and
//! the [guide](crate::guide::dht).

pub use macula::dht::{Dht, DhtError, Provider, Providers, Publication, Record};

use crate::contract::status::{IntoStatus, Status};
use crate::node::Node;
use crate::node::support::impl_into_status_and_error;

impl Node {
    /// Returns a handle to the distributed hash table, in which nodes publish the keys that they
    /// have. The table costs no task or traffic until it is used.
    ///
    /// ```
    /// # use nebula::prelude::*;
    /// # #[service(global)]
    /// # trait Files { #[api(idempotent)] async fn size(&self, id: u64) -> u64; }
    /// # async fn run(node: Node, files: FilesClient) -> nebula::Result<()> {
    /// let providers = node.dht().lookup("file/7").await?;
    /// let size = files.size(7).among(&providers).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn dht(&self) -> Dht {
        self.mesh().dht()
    }
}

/// An invalid key or record maps to "bad request", and everything else to "unavailable".
impl IntoStatus for DhtError {
    fn status(&self) -> Status {
        match self {
            Self::KeyLength(_) | Self::ReservedKey | Self::MetadataLength(_) | Self::Ttl(_) => {
                Status::bad_request(self.to_string())
            }
            _ => Status::service_not_available(self.to_string()),
        }
    }
}

impl_into_status_and_error!(DhtError);
