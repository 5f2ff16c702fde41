//! NAT simulation for the in-memory network.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// The first external port that a NAT assigns.
const FIRST_PORT: u16 = 20_000;

/// How a simulated NAT assigns external ports (RFC 4787). In both modes, it accepts inbound packets
/// only from an address and port that it has previously sent to.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum NatMapping {
    /// An internal address has one external port for all destinations, as with most home routers.
    EndpointIndependent,
    /// An internal address has a different external port per destination (symmetric NAT). Two nodes
    /// behind such NATs cannot find a direct path.
    AddressAndPortDependent,
}

/// A NAT and its mappings.
#[derive(Debug)]
pub(super) struct Nat {
    outside: IpAddr,
    inside: BTreeSet<SocketAddr>,
    mapping: NatMapping,
    is_firewall: bool,
    /// External ports by internal address, and by destination if the mapping depends on it.
    ports: BTreeMap<(SocketAddr, Option<SocketAddr>), u16>,
    /// The internal address behind each port.
    internal: BTreeMap<u16, SocketAddr>,
    /// The destinations of outbound packets, by port.
    permitted: BTreeSet<(u16, SocketAddr)>,
    next_port: u16,
}

impl Nat {
    pub(super) fn new(outside: IpAddr, inside: &[SocketAddr], mapping: NatMapping) -> Self {
        Self {
            outside,
            inside: inside.iter().copied().collect(),
            mapping,
            is_firewall: false,
            ports: BTreeMap::new(),
            internal: BTreeMap::new(),
            permitted: BTreeSet::new(),
            next_port: FIRST_PORT,
        }
    }

    /// Creates a firewall: a NAT that filters without translating addresses.
    pub(super) fn firewall(inside: SocketAddr) -> Self {
        let mut firewall = Self::new(inside.ip(), &[inside], NatMapping::EndpointIndependent);
        firewall.is_firewall = true;
        firewall
    }

    /// Clears all state, as a restart would. Later packets get different ports.
    pub(super) fn restart(&mut self) {
        self.ports.clear();
        self.internal.clear();
        self.permitted.clear();
    }

    pub(super) fn is_at(&self, outside: IpAddr) -> bool {
        self.outside == outside
    }

    fn has_inside(&self, addr: &SocketAddr) -> bool {
        self.inside.contains(addr)
    }

    /// Translates the source address of an outbound packet.
    fn translate_outbound(&mut self, from: SocketAddr, to: SocketAddr) -> SocketAddr {
        let destination = match self.mapping {
            NatMapping::EndpointIndependent => None,
            NatMapping::AddressAndPortDependent => Some(to),
        };
        let next_port = &mut self.next_port;
        if self.is_firewall {
            self.ports.insert((from, destination), from.port());
        }
        let port = *self.ports.entry((from, destination)).or_insert_with(|| {
            *next_port = next_port.checked_add(1).unwrap_or(FIRST_PORT);
            *next_port
        });
        self.internal.insert(port, from);
        self.permitted.insert((port, to));
        SocketAddr::new(self.outside, port)
    }

    /// The internal destination of an inbound packet, if the filter permits it.
    fn translate_inbound(&self, from: SocketAddr, port: u16) -> Option<SocketAddr> {
        self.permitted.contains(&(port, from)).then(|| self.internal.get(&port).copied())?
    }
}

/// A packet's source and destination after translation, or `None` if a NAT drops it.
pub(super) fn translate(
    nats: &mut [Nat],
    from: SocketAddr,
    to: SocketAddr,
) -> Option<(SocketAddr, SocketAddr)> {
    let source_nat = nats.iter_mut().find(|nat| nat.has_inside(&from));
    let from = match source_nat {
        Some(nat) if nat.has_inside(&to) => return Some((from, to)),
        Some(nat) => nat.translate_outbound(from, to),
        None => from,
    };
    if let Some(nat) = nats.iter().find(|nat| nat.is_at(to.ip())) {
        return nat.translate_inbound(from, to.port()).map(|to| (from, to));
    }
    // Internal addresses are not routable from outside.
    (!nats.iter().any(|nat| nat.has_inside(&to))).then_some((from, to))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addr(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    fn nats(mapping: NatMapping) -> Vec<Nat> {
        let nat = |outside: &str, inside: &str| {
            Nat::new(outside.parse().unwrap(), &[addr(inside)], mapping)
        };
        vec![nat("1.1.1.1", "10.0.0.1:7"), nat("2.2.2.2", "10.0.0.2:7")]
    }

    #[test]
    fn nat_admits_only_return_traffic() {
        let mut nats = nats(NatMapping::EndpointIndependent);
        let (internal, public) = (addr("10.0.0.1:7"), addr("9.9.9.9:1"));
        assert_eq!(translate(&mut nats, public, internal), None);
        let (outer, _) = translate(&mut nats, internal, public).unwrap();
        assert_eq!(outer.ip(), "1.1.1.1".parse::<IpAddr>().unwrap());
        assert_eq!(translate(&mut nats, public, outer), Some((public, internal)));
        assert_eq!(translate(&mut nats, addr("9.9.9.9:2"), outer), None);
        nats[0].restart();
        assert_eq!(translate(&mut nats, public, outer), None);
        assert_ne!(translate(&mut nats, internal, public).unwrap().0, outer);
    }

    #[test]
    fn two_nats_open_for_each_other_only_if_ports_do_not_depend_on_the_destination() {
        for mapping in [NatMapping::EndpointIndependent, NatMapping::AddressAndPortDependent] {
            let mut nats = nats(mapping);
            let internal = [addr("10.0.0.1:7"), addr("10.0.0.2:7")];
            let outer = internal
                .map(|internal| translate(&mut nats, internal, addr("9.9.9.9:1")).unwrap().0);
            translate(&mut nats, internal[0], outer[1]);
            translate(&mut nats, internal[1], outer[0]);
            let arrives = translate(&mut nats, internal[0], outer[1]).map(|(_, to)| to);
            let expected = (mapping == NatMapping::EndpointIndependent).then_some(internal[1]);
            assert_eq!(arrives, expected, "{mapping:?}");
        }
    }
}
