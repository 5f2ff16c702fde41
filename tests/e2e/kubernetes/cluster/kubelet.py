"""Runs the pods that the scheduler binds to the simulated machines."""

import itertools
import time
from pathlib import Path

from .api import Api, Cache, in_background
from .container import Image
from .dns import Dns
from .machine import Machine
from .network import Network
from .pod import TICK_SECONDS, PodWorker, Services
from .volumes import Configs, Disks


class Kubelet:
    """One for all machines."""

    def __init__(self, api: Api, folder: Path) -> None:
        self.api = api
        self.network = Network(Cache(api, "/apis/networking.k8s.io/v1/networkpolicies"))
        self.slices = Cache(api, "/apis/discovery.k8s.io/v1/endpointslices")
        self._services = Services(
            api=api,
            pods=Cache(api, "/api/v1/pods"),
            configs=Configs(api),
            disks=Disks(api, folder / "disks"),
            network=self.network,
            folder=folder / "pods",
        )
        self._numbers = itertools.count(1)
        self._machines: dict[str, Machine] = {}
        self._workers: dict[str, PodWorker] = {}
        for task in (Dns(self.slices).serve, self._send_heartbeats, self._admit_pods):
            in_background(task)

    def add_machine(
        self, name: str, labels: dict[str, str], images: dict[str, Image], logs: Path
    ) -> Machine:
        machine = Machine(self.api, name, next(self._numbers), images, logs)
        machine.register(labels)
        self._machines[name] = machine
        return machine

    def workers(self, namespace: str) -> list[PodWorker]:
        workers = list(self._workers.values())
        return [it for it in workers if it.namespace == namespace and not it.is_gone]

    def _send_heartbeats(self) -> None:
        while True:
            for machine in list(self._machines.values()):
                if not machine.is_removed:
                    machine.send_heartbeat()
            time.sleep(TICK_SECONDS)

    def _admit_pods(self) -> None:
        while True:
            self._services.disks.provision()
            self.network.load_rules()
            for uid, pod in self._services.pods.by_uid.items():
                machine = self._machines.get(pod["spec"].get("nodeName"))
                is_running = machine and machine.is_connected and not machine.is_removed
                if machine and is_running and uid not in self._workers:
                    self._workers[uid] = PodWorker(self._services, machine, pod)
                    in_background(self._workers[uid].run)
            time.sleep(TICK_SECONDS)
