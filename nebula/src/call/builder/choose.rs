//! The methods that choose the nodes of a call with a closure.

use crate::call::builder::Call;
use crate::call::options::picker::NodePicker;
use crate::call::quorum::threshold::{ChoosesNodes, PickedTarget};
use crate::cluster::{NodeInfo, Nodes};
use crate::contract::payload::method::Method;

impl<'a, M: Method, Targets: ChoosesNodes> Call<'a, M, Targets> {
    /// Restricts the call to the nodes that the closure accepts, by their state in the
    /// [snapshot](crate::Node::nodes). The selector and all filters of the call and its client must
    /// agree on a node. Balancing, failover and waiting for a provider then work as without a filter.
    ///
    /// The closure runs for each provider, possibly several times per call, so it should be cheap. A
    /// node for which it panics is not called.
    ///
    /// A multicast call goes to the accepted nodes. A member that is down cannot be judged, so it is
    /// still [missing](crate::call::Replies::missing), and [`majority`](crate::call::majority) still
    /// counts all members.
    ///
    /// The call stays in this cluster. It fails if it is stored, or comes from or goes to a leaf.
    ///
    /// ```
    /// # use nebula::prelude::*;
    /// # #[service(global)]
    /// # trait Render { #[api] async fn frame(&self, number: u32) -> Vec<u8>; }
    /// # async fn run(render: RenderClient) -> nebula::Result<()> {
    /// let call = render.frame(7).on(sel!(&gpu));
    /// let image = call.filter(|node| node.gauge("gpu_free_mb") >= Some(4000.0)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn filter(mut self, accepts: impl Fn(&NodeInfo) -> bool + Send + Sync + 'static) -> Self {
        self.spec.options = self.spec.options.filter(accepts);
        self
    }

    /// Sends the call to the node that `choose` picks from the eligible providers.
    ///
    /// The providers are sorted by name, and their metrics can be seconds old, so many callers that
    /// pick a minimum choose the same node. To spread load, use [`filter`](Self::filter) and
    /// [`balance_by`](Self::balance_by).
    ///
    /// The closure first gets the healthy providers, and the others only if it picks none of those. If
    /// an attempt fails and the call may fail over, it picks again from the untried providers. If it
    /// picks none at all, the call [waits](Self::wait_for_provider) as for any missing provider, and
    /// runs the closure after each change. If it panics, the call fails.
    ///
    /// ```
    /// # use nebula::prelude::*;
    /// # #[service(global)]
    /// # trait Render { #[api(idempotent)] async fn frame(&self, number: u32) -> Vec<u8>; }
    /// # async fn run(render: RenderClient) -> nebula::Result<()> {
    /// let call = render.frame(7).on(sel!(&gpu));
    /// let image = call.pick(|nodes| nodes.iter().min_by_key(|node| node.memory_permille())).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn pick(
        mut self,
        choose: impl FnMut(Nodes) -> Option<NodeInfo> + Send + 'static,
    ) -> Call<'a, M, PickedTarget> {
        self.spec.set_picker(NodePicker::one(choose));
        self.into_typestate()
    }

    /// Makes the nodes that `choose` picks from the eligible providers the targets of the call.
    ///
    /// The closure runs until it picks a node, as for [`pick`](Self::pick), but not on failover. The
    /// order of its result, duplicates, and nodes that it was not given are ignored. For a multicast
    /// call, it also sees unresponsive and ejected nodes. A quorum of picked nodes cannot use
    /// `majority()`.
    pub fn pick_many<I: IntoIterator<Item = NodeInfo>>(
        mut self,
        mut choose: impl FnMut(Nodes) -> I + Send + 'a,
    ) -> Call<'a, M, PickedTarget> {
        let choose = Box::new(move |nodes| Vec::from_iter(choose(nodes)));
        self.spec.set_picker(NodePicker::Many(choose));
        self.into_typestate()
    }
}
