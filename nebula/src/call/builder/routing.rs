//! The options of a call that steer it towards some of its eligible nodes.

use std::hash::Hash;

use crate::call::builder::Call;
use crate::cluster::IntoSelector;
use crate::cluster::routing::{Score, Share};
use crate::contract::payload::method::Method;

impl<M: Method, Targets> Call<'_, M, Targets> {
    /// Prefers the nodes that match the selector. The call goes to another eligible node if the
    /// preferred nodes are missing, unresponsive, ejected, rejecting calls or [falling
    /// behind](crate::guide::overload).
    ///
    /// A method falls behind if it has an adaptive limit, if its calls have become several times
    /// slower than usual, or if more calls are queued than its fixed limit lets run.
    ///
    /// Calls also leave the preferred nodes after about 20 errors per node, and return when those
    /// nodes recover.
    ///
    /// ```
    /// # use nebula::prelude::*;
    /// # #[service(global)]
    /// # trait Users { #[api(idempotent)] async fn find(&self, id: u64) -> Option<String>; }
    /// # async fn run(users: UsersClient) -> nebula::Result<()> {
    /// let name = users.find(7).prefer(sel!(&eu-west)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn prefer(mut self, selector: impl IntoSelector) -> Self {
        self.spec.options = self.spec.options.prefer(selector);
        self
    }

    /// Splits traffic: sends a fraction of the calls to a group of nodes, such as a canary, and the
    /// rest to the other nodes. The calls in the share [`prefer`](Self::prefer) the group.
    ///
    /// The side is random, unless the call has a [`share_key`](Self::share_key) or a
    /// [sticky](crate::nodes::Policy::sticky) policy.
    ///
    /// The fraction is a ceiling, even while the other nodes are slow or ejected. The group gets
    /// another call only if all of those are unreachable, or the call has failed over from each. Use
    /// a selector to exclude nodes.
    ///
    /// The closure of [`pick`](Self::pick) sees the group only within its share, unless it picks no
    /// other node.
    ///
    /// ```
    /// # use nebula::{Share, prelude::*};
    /// # #[service(global)]
    /// # trait Users { #[api(idempotent)] async fn find(&self, id: u64) -> Option<String>; }
    /// # async fn run(users: UsersClient) -> nebula::Result<()> {
    /// let canary = Share::new(sel!(&canary), 0.05)?;
    /// let name = users.find(7).share(canary).share_key(7).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn share(mut self, share: Share) -> Self {
        self.spec.options = self.spec.options.share(share);
        self
    }

    /// Makes the side of a [`share`](Self::share) depend on this key, such as a user id. All
    /// callers map a given key to the same side, and a key in the share stays there when the
    /// fraction grows. The key is hashed as for [`Policy::sticky`](crate::nodes::Policy::sticky).
    pub fn share_key(mut self, key: impl Hash) -> Self {
        self.spec.options = self.spec.options.share_key(key);
        self
    }

    /// Balances calls by a score, such as a [gauge](crate::Node::gauge), instead of the policy.
    ///
    /// The call goes to the better of two random nodes (power of two choices). Scores are up to two
    /// seconds old, so to prevent herding, a node loses regardless of its score if it has more than
    /// 1.25 times the other's calls plus two. For the exact best node, use [`pick`](Call::pick).
    ///
    /// A sticky policy of the call or its client overrides a score that is set for the whole node.
    ///
    /// ```
    /// # use nebula::{Score, prelude::*};
    /// # #[service(global)]
    /// # trait Render { #[api] async fn frame(&self, number: u32) -> Vec<u8>; }
    /// # async fn run(render: RenderClient) -> nebula::Result<()> {
    /// let image = render.frame(1).balance_by(Score::highest("gpu_free_mb")).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn balance_by(mut self, score: Score) -> Self {
        self.spec.options = self.spec.options.balance_by(score);
        self
    }
}
