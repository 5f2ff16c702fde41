//! The `relay` command, which runs a relay or a hub.

use std::time::Duration;

use nebula::extend::NodeExt as _;
use nebula::extend::directory::HUB;
use nebula::nodes::RelayLimits;
use nebula::{Limits, NodeBuilder};

use super::log_to_stderr;
use crate::cli;
use crate::connect::{ClusterOptions, TargetCluster, member_builder};
use crate::error::{CommandError, CommandResult, not_run, usage};

pub(crate) async fn relay(options: &ClusterOptions, relay: &cli::RelayCommand) -> CommandResult {
    log_to_stderr();
    let mut limits = RelayLimits::default();
    if let Some(limit) = relay.max_bytes_per_second {
        limits.bytes_per_second = limit;
    }

    let target = TargetCluster::find(options)?;
    let wants_hub = relay.hub || relay.max_leaves.is_some();
    let is_hub = target.certs.as_ref().map_or(wants_hub, |certs| certs.id.tags.contains(HUB));
    if wants_hub && !is_hub {
        return Err(usage(format!(
            "the certificate of a hub must have the tag `{HUB}`; issue one with `nebula cert new NAME --tag {HUB}`"
        )));
    }

    let mut builder =
        member_builder("relay", &target, &relay.node).listen(relay.listen).relay(limits);
    if is_hub {
        builder = as_hub(builder, relay.max_leaves);
    }
    builder = relay.tcp.into_iter().fold(builder, NodeBuilder::relay_tcp);
    builder = relay.advertise.into_iter().fold(builder, NodeBuilder::advertise);
    let node = builder.start().await.map_err(|error| {
        CommandError::NoNodeFound(error.to_string().replace("`relay_tcp`", "`--tcp`"))
    })?;

    let port = node.membership().record(&node.id()).and_then(|record| record.tcp_port());
    let tcp = port.map(|port| format!(", and at TCP port {port}"));
    // Install the signal handlers first: a script may send a signal as soon as this line is
    // printed.
    let announce =
        async { eprintln!("nebula: relaying at {}{}", node.local_addr(), tcp.unwrap_or_default()) };
    let (result, ()) = tokio::join!(biased; node.run_until_signal(), announce);
    result.map_err(not_run)
}

fn as_hub(builder: NodeBuilder, max_leaves: Option<u32>) -> NodeBuilder {
    let mut limits = Limits::default();
    limits.max_leaves = max_leaves.map_or(limits.max_leaves, |max| max as usize);
    // A busy hub takes about 6 ms to accept a leaf. The shutdown ends as soon as all have moved.
    let grace = Duration::from_secs(5) + Duration::from_millis(10 * limits.max_leaves as u64);
    builder.tag(HUB).limits(limits).grace(grace)
}
