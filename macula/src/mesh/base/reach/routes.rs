//! Decides from the routing table whether the advertised address is still the right one.

use std::net::{IpAddr, SocketAddr};

use super::{DEFAULT_ROUTE_TARGETS, is_usable_remotely};
use crate::join::Seed;

/// Maximum number of seeds, and of members, whose routes are looked up.
pub(crate) const MAX_ROUTE_LOOKUPS: usize = 8;

/// The destinations whose routes determine the address of a node without `advertise`.
#[derive(Clone, Debug)]
pub(crate) struct RouteTargets {
    /// The seeds on other machines.
    seeds: Vec<SocketAddr>,
    /// A loopback address is intended, and does not mean that the network is down.
    allows_loopback: bool,
    has_ipv6: bool,
}

impl RouteTargets {
    /// Takes the arguments of [`default_advertise`](super::default_advertise).
    pub(crate) fn new(bound: SocketAddr, seeds: &[Seed], is_listen_configured: bool) -> Self {
        let (local, mut seeds): (Vec<_>, Vec<_>) = seeds
            .iter()
            .filter_map(Seed::literal)
            .partition(|addr| addr.ip().to_canonical().is_loopback());
        seeds.truncate(MAX_ROUTE_LOOKUPS);
        Self {
            seeds,
            allows_loopback: is_listen_configured && !local.is_empty(),
            has_ipv6: bound.is_ipv6(),
        }
    }

    /// Adds the peer through which the node has joined.
    pub(super) fn add_seed(&mut self, seed: SocketAddr) {
        self.seeds.insert(0, seed);
    }

    /// Returns a new address if no route to a seed or a member starts at `current` any longer, so
    /// an additional network changes nothing. The default route stands in for missing seeds.
    /// `source_ip_for` looks up a route, and is usually called once.
    pub(super) fn replacement(
        &self,
        current: IpAddr,
        members: &[SocketAddr],
        source_ip_for: impl Fn(SocketAddr) -> Option<IpAddr>,
    ) -> Option<IpAddr> {
        if current.is_loopback() && self.allows_loopback {
            return None;
        }
        let source = |target: &SocketAddr| {
            source_ip_for(*target)
                .filter(|ip| is_usable_remotely(*ip) && (self.has_ipv6 || ip.is_ipv4()))
        };
        let mut seed_source_ips = self.seeds.iter().filter_map(source).peekable();
        let default_route_targets =
            if seed_source_ips.peek().is_none() { &DEFAULT_ROUTE_TARGETS[..] } else { &[] };
        // The peers may lack the other IP version.
        let default_route_targets = default_route_targets
            .iter()
            .filter(|addr| current.is_loopback() || addr.is_ipv4() == current.is_ipv4());
        let mut sources =
            seed_source_ips.chain(default_route_targets.chain(members).filter_map(source));
        let first = sources.next().filter(|ip| *ip != current)?;
        sources.all(|ip| ip != current).then_some(first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_is_replaced_only_when_no_route_to_a_peer_uses_it() {
        const OLD: &str = "10.0.0.2";
        const NEW: &str = "10.0.0.3";
        let seed = Seed::parse("10.1.0.1:9", "").unwrap();
        let member = "10.2.0.1:9".parse().unwrap();
        let destinations =
            [seed.literal().unwrap(), member, DEFAULT_ROUTE_TARGETS[0], DEFAULT_ROUTE_TARGETS[1]];
        let targets = RouteTargets::new("[::]:9".parse().unwrap(), &[seed], true);
        for (case, current, sources, expected) in [
            ("new lease", OLD, [NEW, NEW, NEW, ""], NEW),
            ("offline", OLD, ["", "", "", ""], ""),
            ("only IPv6 is left", OLD, ["", "", "", "fd00::2"], ""),
            ("new default route", OLD, ["", OLD, NEW, ""], ""),
            ("member on a second network", OLD, ["", NEW, OLD, ""], ""),
            ("late VPN to the cluster", OLD, [NEW, NEW, OLD, ""], NEW),
            ("late network", "127.0.0.1", ["", "", "", "fd00::2"], "fd00::2"),
            ("link-local address", "127.0.0.1", ["", "", "", "fe80::2"], ""),
        ] {
            let source =
                |to| sources[destinations.iter().position(|known| *known == to)?].parse().ok();
            let replacement = targets.replacement(current.parse().unwrap(), &[member], source);
            assert_eq!(replacement, expected.parse().ok(), "{case}");
        }
    }
}
