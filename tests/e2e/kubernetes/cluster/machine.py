"""A Kubernetes Node. Called a machine here, because a node is a process of nebula."""

import time
from collections.abc import Iterator
from pathlib import Path

from .api import Api, Json, timestamp
from .container import Image

HEARTBEAT_SECONDS = 4
LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"


class Machine:
    def __init__(self, api: Api, name: str, number: int, images: dict[str, Image], logs: Path):
        self._api = api
        self.name = name
        self.images = images
        self.logs = logs
        self.subnet = f"10.244.{number}.0/24"
        self.addresses: Iterator[str] = iter([f"10.244.{number}.{it}" for it in range(2, 255)])
        # Whether its kubelet reaches the API server. Its pods keep running either way.
        self.is_connected = True
        self.is_removed = False
        self._is_reported = False
        self._heartbeat_at = 0.0

    def register(self, labels: dict[str, str]) -> None:
        metadata = {"name": self.name, "labels": {"kubernetes.io/hostname": self.name, **labels}}
        self._api.send("POST", "/api/v1/nodes", {"metadata": metadata})
        self._api.send("POST", LEASES, {"metadata": {"name": self.name}})

    def log(self, message: str) -> None:
        with (self.logs / "events.log").open("a") as events:
            events.write(f"{timestamp()} {time.monotonic():.3f} {self.name}: {message}\n")

    def send_heartbeat(self) -> None:
        if not self.is_connected:
            self._is_reported = False
            return
        if time.monotonic() < self._heartbeat_at:
            return
        self._heartbeat_at = time.monotonic() + HEARTBEAT_SECONDS
        self._api.send("PATCH", f"{LEASES}/{self.name}", {"spec": {"renewTime": timestamp()}})
        if not self._is_reported:
            resources = {"cpu": "8", "memory": "8Gi", "pods": "50"}
            ready: Json = {"type": "Ready", "status": "True", "lastHeartbeatTime": timestamp()}
            status = {"capacity": resources, "allocatable": resources, "conditions": [ready]}
            self._api.send("PATCH", f"/api/v1/nodes/{self.name}/status", {"status": status})
            self._is_reported = True
