"""The pod network: a routed veth pair for each pod, with faults and network policies in nftables.

Packets between pods pass the forward hook of the run's network namespace, which has no other
interface. The kubelet's probes and DNS do not, so they work during a fault.
"""

import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

from .api import Cache, Json, selects

GATEWAY = "10.244.0.1"


def _ip(commands: list[str], *options: str) -> None:
    batch = "\n".join(commands)
    subprocess.run(["ip", *options, "-batch", "-"], input=batch, text=True, check=True)


def create_gateway() -> None:
    # The address of a deleted pod times out, which tells a node less than a rejection would.
    _ip(["link set lo up", f"address add {GATEWAY}/32 dev lo", "route add blackhole 10.244.0.0/16"])
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")


def namespace_of(address: str) -> str:
    """The name of both the pod's network namespace and its interface on the gateway."""
    return address.replace("10.244.", "pod").replace(".", "-")


class Network:
    def __init__(self, policies: Cache) -> None:
        self._policies = policies
        self._lock = threading.RLock()
        self._pods: dict[str, Json] = {}
        self._faults: dict[str, list[str]] = {}
        self._loaded = ""

    def attach(self, address: str, metadata: Json) -> None:
        name = namespace_of(address)
        _ip([
            f"netns add {name}",
            f"link add {name} type veth peer name eth0 netns {name}",
            f"link set {name} up",
            f"route add {address}/32 dev {name}",
        ])  # fmt: skip
        inside = ["link set lo up", "link set eth0 up", f"address add {address}/32 dev eth0"]
        _ip([*inside, f"route add default via {GATEWAY} dev eth0 onlink"], "-netns", name)
        with self._lock:
            self._pods[address] = metadata
            self.load_rules()

    def detach(self, address: str) -> None:
        name = namespace_of(address)
        _ip([f"link delete {name}", f"netns delete {name}"])
        with self._lock:
            del self._pods[address]

    def block(self, fault: str, subnets: list[str], match: str = "") -> None:
        """Drops the matching packets that enter or leave the group of subnets."""
        group = "{ " + ", ".join(subnets) + " }"
        with self._lock:
            self._faults[fault] = [
                f"ip saddr {group} ip daddr != {group} {match} drop",
                f"ip daddr {group} ip saddr != {group} {match} drop",
            ]
            self.load_rules()

    def unblock(self, fault: str) -> None:
        with self._lock:
            del self._faults[fault]
            self.load_rules()

    def load_rules(self) -> None:
        with self._lock:
            rules = [rule for fault in self._faults.values() for rule in fault]
            rules.append("ct state established,related accept")
            for address, pod in self._pods.items():
                rules.extend(self._ingress_rules(address, pod))
            chain = "\n".join(["type filter hook forward priority 0", *rules])
            if chain != self._loaded:
                script = f"flush ruleset\ntable ip pods {{\nchain forward {{\n{chain}\n}}\n}}\n"
                subprocess.run(["nft", "-f", "-"], input=script, text=True, check=True)
                self._loaded = chain

    def _ingress_rules(self, address: str, pod: Json) -> Iterator[str]:
        specs = [it["spec"] for it in self._policies.within(pod["namespace"])]
        specs = [it for it in specs if selects(it["podSelector"], pod["labels"])]
        for rule in (rule for spec in specs for rule in spec.get("ingress", [])):
            sources = [
                source
                for source, other in self._pods.items()
                if any(_is_peer(peer, pod["namespace"], other) for peer in rule.get("from", []))
            ]
            if "from" in rule and not sources:
                continue
            origin = f"ip saddr {{ {', '.join(sources)} }}" if sources else ""
            for port in rule["ports"]:
                target = f"{port['protocol'].lower()} dport {port['port']}"
                yield f"ip daddr {address} {origin} {target} accept"
        if specs:
            yield f"ip daddr {address} drop"


def _is_peer(peer: Json, namespace: str, pod: Json) -> bool:
    name_label = "kubernetes.io/metadata.name"
    namespaces = peer.get("namespaceSelector", {"matchLabels": {name_label: namespace}})
    is_in_scope = selects(namespaces, {name_label: pod["namespace"]})
    return is_in_scope and selects(peer.get("podSelector", {}), pod["labels"])
