"""Stand-in for CoreDNS: A records of headless Services, from their EndpointSlices."""

import random
import socket
import struct
import time

from .api import Cache
from .network import GATEWAY

TTL_SECONDS = 5
HEADER = struct.Struct("!6H")
TYPE_A = 1
AUTHORITATIVE_ANSWER = 0x8480
NXDOMAIN = 3
POINTER_TO_QUESTION = 0xC000 | HEADER.size


def resolver_config(namespace: str) -> str:
    domains = f"{namespace}.svc.cluster.local svc.cluster.local cluster.local"
    return f"nameserver {GATEWAY}\nsearch {domains}\noptions ndots:5\n"


def ready_addresses(slices: Cache, namespace: str, service: str) -> list[str]:
    return [
        endpoint["addresses"][0]
        for part in slices.within(namespace)
        if part["metadata"]["labels"]["kubernetes.io/service-name"] == service
        for endpoint in part.get("endpoints") or []
        if endpoint["conditions"]["ready"]
    ]


class Dns:
    def __init__(self, slices: Cache) -> None:
        self._slices = slices
        self._cached: dict[tuple[str, str], tuple[float, list[str]]] = {}

    def serve(self) -> None:
        with socket.socket(type=socket.SOCK_DGRAM) as listener:
            listener.bind((GATEWAY, 53))
            while True:
                query, client = listener.recvfrom(512)
                listener.sendto(self._respond(query), client)

    def _respond(self, query: bytes) -> bytes:
        labels = []
        rest = query[HEADER.size :]
        while length := rest[0]:
            labels.append(rest[1 : 1 + length].decode())
            rest = rest[1 + length :]
        question = query[HEADER.size : len(query) - len(rest) + 5]
        is_service = labels[2:] == ["svc", "cluster", "local"]
        addresses = self._look_up(labels[1], labels[0]) if is_service else []
        flags = AUTHORITATIVE_ANSWER | (0 if addresses else NXDOMAIN)
        prefix = struct.pack("!3HIH", POINTER_TO_QUESTION, TYPE_A, 1, TTL_SECONDS, 4)
        is_type_a = int.from_bytes(rest[1:3]) == TYPE_A
        records = [prefix + socket.inet_aton(it) for it in addresses if is_type_a]
        random.shuffle(records)
        header = HEADER.pack(int.from_bytes(query[:2]), flags, 1, len(records), 0, 0)
        return b"".join([header, question, *records])

    def _look_up(self, namespace: str, service: str) -> list[str]:
        expiry, addresses = self._cached.get((namespace, service), (0.0, []))
        if time.monotonic() > expiry:
            addresses = ready_addresses(self._slices, namespace, service)
            self._cached[namespace, service] = (time.monotonic() + TTL_SECONDS, addresses)
        return addresses
