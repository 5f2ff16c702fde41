//! Gives a call by name the selector of a contract that this program lacks.

use nebula_codec::wire::Wire;

use super::RawCall;
use crate::cluster::Selector;
use crate::contract::info::description::ServiceDescription;

impl<V: Wire> RawCall<'_, V> {
    /// Applies the method's selector from a [description](crate::nodes::ClusterHandle::describe), as a
    /// generated client would. [`on`](Self::on), [`to`](Self::to) and [`among`](Self::among)
    /// replace that selector.
    ///
    /// It has no effect if this program has the method's contract, which then decides, or if the
    /// call goes to another cluster, whose tags mean nothing here.
    ///
    /// ```
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// let users = node.cluster().describe("Users").await?;
    /// node.call_raw("Users", "find", serde_json::json!([7])).selector_from(&users).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn selector_from(self, service: &ServiceDescription) -> Self {
        let method = service.methods.iter().find(|method| method.name == self.method.names().1);
        let Some(selector) = method.and_then(|method| method.selector.as_ref()) else {
            return self;
        };
        if self.method.contract().is_some() || self.goes_to_another_cluster() {
            return self;
        }
        if self.selector().is_some() { self } else { self.on(selector) }
    }

    /// The selector that was set on this call, for the CLI.
    pub(crate) fn selector(&self) -> Option<&Selector> {
        self.options.selector()
    }

    fn goes_to_another_cluster(&self) -> bool {
        let view = self.local_node.mesh.view();
        let (service, _) = self.method.names();
        self.local_node.proxies.iter().any(|proxy| proxy.is_foreign(&view, service))
    }
}
