//! The methods of a call to the replicas of some data: naming them, failing over between them, and
//! requiring that they agree.

use std::sync::Arc;

use crate::call::builder::Call;
use crate::call::multicast::agreed::Agreed;
use crate::call::options::replicas::{FailoverPredicate, ReplicaSet};
use crate::call::plan::spec::CallTarget;
use crate::call::quorum::threshold::{ChoosesNodes, Configured, Threshold};
use crate::contract::payload::method::{Error, Idempotent, Method, Value};
use crate::contract::payload::streams::SentToMany;

impl<'a, M: Method> Call<'a, M> {
    /// Restricts the call to a replica set: an ordered list of full node names.
    ///
    /// - A unicast call tries the members in order, except that unresponsive, ejected and
    ///   overloaded members come last. A [`policy`](Call::policy) on the call replaces the order.
    /// - [`majority`](crate::call::majority) is more than half of the names, live or not.
    /// - [`all`](Call::all) returns one entry per name, in order. The entry of an absent member has
    ///   [`NoProvider`](crate::CallError::NoProvider), and a node id of zeros.
    ///
    /// The set replaces any selector, ignores the topology, and stays in this cluster. A repeated
    /// name counts once, and an empty set fails the call. Of several live nodes with one name, the
    /// newest responsive node is called.
    ///
    /// ```
    /// # use nebula::prelude::*;
    /// # #[service(global)]
    /// # trait Blocks { #[api(idempotent)] async fn delete(&self, id: u64); }
    /// # async fn run(blocks: BlocksClient) -> nebula::Result<()> {
    /// let votes = blocks.delete(7).among(["db-4", "db-1", "db-2"]).quorum(majority()).await?;
    /// assert_eq!((votes.required(), votes.total()), (2, 3));
    /// # Ok(())
    /// # }
    /// ```
    pub fn among(mut self, names: impl IntoIterator<Item: AsRef<str>>) -> Call<'a, M, Configured> {
        self.spec.set_target(CallTarget::Among(ReplicaSet::new(names)));
        self.into_typestate()
    }
}

impl<M: Method, Targets> Call<'_, M, Targets> {
    /// Fails over to the next node if `is_declined` matches the method's return value, such as "not
    /// here". This is not charged to the retry budget.
    ///
    /// The call returns such a reply only if every candidate has given one. If a node failed, a
    /// node is [missing](Call::missing_nodes), fewer run than the replica count, or the limit of 32
    /// attempts is reached, the call fails instead, because another node may have the data. A closure that panics does not
    /// match. Multicast calls ignore the closure, and have `success` instead.
    ///
    /// ```
    /// # use nebula::prelude::*;
    /// # #[service(global)]
    /// # trait Blocks { #[api(idempotent)] async fn get(&self, id: u64) -> Option<Vec<u8>>; }
    /// # async fn run(blocks: BlocksClient) -> nebula::Result<()> {
    /// let block = blocks.get(7).among(["db-4", "db-1"]).failover_if(Option::is_none).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn failover_if(
        mut self,
        is_declined: impl Fn(&M::Reply) -> bool + Send + Sync + 'static,
    ) -> Self
    where
        Targets: ChoosesNodes,
        M: Idempotent,
        M::Input: SentToMany,
        M::Shape: SentToMany,
    {
        self.spec.options.extra().failover_if = Some(Arc::new(FailoverPredicate::new(is_declined)));
        self
    }
}

impl<'a, M: Method, Targets: ChoosesNodes> Call<'a, M, Targets>
where
    M::Input: SentToMany,
    M::Shape: SentToMany,
{
    /// Sends the call to every target, and returns as soon as enough nodes have returned equal
    /// values, or that has become impossible. Either way, the result lists each node's answer.
    ///
    /// The threshold works as for [`quorum`](Self::quorum). If it is half of the nodes or less,
    /// the first value that reaches it wins. Errors never agree, not even equal ones.
    ///
    /// To require that all nodes agree, use `at_least` with the number of nodes that you expect.
    ///
    /// ```
    /// # use nebula::prelude::*;
    /// # #[service(global)]
    /// # trait Config { #[api] async fn version(&self) -> u64; }
    /// # async fn run(config: ConfigClient) -> nebula::Result<()> {
    /// let agreement = config.version().agreed(majority()).await?;
    /// for other in agreement.dissenting() {
    ///     println!("{} has {}, not {}", other.node, other.value, agreement.value());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn agreed(self, equal: impl Threshold<Targets>) -> Agreed<'a, Value<M>, Error<M>>
    where
        Value<M>: PartialEq,
    {
        Agreed::new(self.into_unsent().multicast(), equal)
    }
}
