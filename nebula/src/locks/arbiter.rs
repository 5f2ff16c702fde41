//! The Raft voters as the arbiter of [leases](crate::lease).

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::contract::MAX_COUNT;
use super::session::voters::VoterClient;
use crate::contract::error::{Error, Result};
use crate::lease::arbiter::{Record, Store};
use crate::node::Node;

/// How long a request looks for the Raft leader, before it fails with the reason.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// The node owns its arbiter, so the client, which holds the node, is one of the node's extensions.
pub(super) struct VoterStore(Box<dyn Fn() -> Option<Node> + Send + Sync>);

impl VoterStore {
    pub(super) fn new(node: &Node) -> Self {
        Self(Box::new(node.downgrade()))
    }

    fn client(&self) -> Result<Arc<VoterClient>> {
        let node = self.0().ok_or_else(|| Error::msg("the node has stopped"))?;
        Ok(node.extensions().get_or_insert_with(|| VoterClient::new(&node)))
    }
}

impl Store for VoterStore {
    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Record>> {
        Box::pin(async move {
            let voters = self.client()?;
            let read = voters.call_leader(MAX_WAIT, |client, voter| {
                client.read_lease(name.to_owned()).to(voter).no_wait()
            });
            let record = read.await?;
            Ok(Record { value: record.value, floor: record.token, ..Record::default() })
        })
    }

    fn swap<'a>(
        &'a self,
        name: &'a str,
        current: Option<&'a [u8]>,
        new: &'a [u8],
    ) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let voters = self.client()?;
            let swap = voters.call_leader(MAX_WAIT, |client, voter| {
                let current = current.map(<[u8]>::to_vec);
                client.swap_lease(name.to_owned(), current, new.to_vec()).to(voter).no_wait()
            });
            let full = || Error::msg(format!("the Raft voters store at most {MAX_COUNT} leases"));
            swap.await?.ok_or_else(full)
        })
    }
}
