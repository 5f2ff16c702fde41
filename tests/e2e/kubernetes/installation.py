"""What a scenario works with: a namespace and machines of its own, an operator's tools, faults."""

import base64
import contextlib
import json
import secrets
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from cluster.api import Json
from cluster.container import Image
from cluster.kubelet import Kubelet
from cluster.machine import Machine
from cluster.pod import PodWorker

HERE = Path(__file__).resolve().parent
REPOSITORY = HERE.parents[2]
MANIFESTS = REPOSITORY / "deploy" / "kubernetes"
OVERLAYS = HERE / "overlays"


class Violation(Exception):
    """The scenario has failed."""


class Installation:
    def __init__(
        self, kubelet: Kubelet, name: str, images: dict[str, Image], folder: Path, seconds: int
    ) -> None:
        self.kubelet = kubelet
        self.name = name
        self.images = dict(images)
        self.folder = folder
        self.machines: list[Machine] = []
        self._deadline = time.monotonic() + seconds
        folder.mkdir()

    def create(self) -> None:
        metadata = {
            "name": self.name,
            "labels": {"pod-security.kubernetes.io/enforce": "restricted"},
            # Keeps concurrent scenarios off each other's machines, without a change to the pods.
            "annotations": {"scheduler.alpha.kubernetes.io/node-selector": f"owner={self.name}"},
        }
        self.kubelet.api.send("POST", "/api/v1/namespaces", {"metadata": metadata})
        self.create_secret("shop-cookie", {"cookie": secrets.token_hex(32).encode()})
        # One for each replica, and a spare for drains.
        self.add_machines(4)
        self.apply(MANIFESTS / "common")

    def remove(self) -> None:
        self._deadline = time.monotonic() + 60
        for machine in self.machines:
            machine.is_removed = True
        self.kubectl("delete", "deployments,statefulsets,hpa", "--all", "--wait=false")
        self.kubectl("delete", "nodes", f"--selector=owner={self.name}", "--wait=false")

    def add_machines(self, count: int) -> list[Machine]:
        for _ in range(count):
            name = f"{self.name}-{len(self.machines) + 1}"
            labels = {"owner": self.name}
            self.machines.append(self.kubelet.add_machine(name, labels, self.images, self.folder))
        return self.machines[-count:]

    def create_secret(self, name: str, files: dict[str, bytes]) -> None:
        data = {key: base64.b64encode(value).decode() for key, value in files.items()}
        secret = {"metadata": {"name": name}, "data": data}
        self.kubelet.api.send("POST", f"/api/v1/namespaces/{self.name}/secrets", secret)

    def log(self, message: str) -> None:
        self.machines[0].log(f"== {message}")

    def require(self, condition: object, expectation: str) -> None:
        if not condition:
            raise Violation(f"expected that {expectation}")

    def seconds_left(self) -> float:
        return max(self._deadline - time.monotonic(), 0)

    def wait_until(self, expectation: str, condition: Callable[[], object]) -> None:
        self.log(f"waiting until {expectation}")
        while not condition():
            self.require(self.seconds_left(), f"{expectation} within the time limit")
            time.sleep(0.5)

    def hold(self, seconds: float, expectation: str, condition: Callable[[], object]) -> None:
        """Requires that the condition stays true."""
        end = time.monotonic() + seconds

        def has_held() -> bool:
            self.require(condition(), expectation)
            return time.monotonic() > end

        self.wait_until(f"{expectation} for {seconds} s", has_held)

    def kubectl(self, *words: str) -> str:
        self.log(f"kubectl {' '.join(words)}")
        result = subprocess.run(
            ["kubectl", f"--namespace={self.name}", *words],
            stdin=subprocess.DEVNULL,
            text=True,
            capture_output=True,
            timeout=self.seconds_left(),
            check=False,
        )
        self.require(result.returncode == 0, f"`kubectl {words[0]}` succeeds: {result.stderr}")
        return result.stdout

    def apply(self, folder: Path) -> None:
        self.kubectl("apply", "--server-side", "--validate=strict", "-k", str(folder))

    def get(self, workload: str) -> Json:
        kind, name = workload.split("/")
        return self.kubelet.api.send("GET", f"/apis/apps/v1/namespaces/{self.name}/{kind}s/{name}")

    def patch(self, target: str, patch: Json) -> None:
        self.kubectl("patch", target, "--type=merge", f"--patch={json.dumps(patch)}")

    def scale(self, workload: str, replicas: int) -> None:
        self.kubectl("scale", workload, f"--replicas={replicas}")

    def pods(self, workload: str) -> list[PodWorker]:
        """The pods that are on a machine, including those that are terminating."""
        app = workload.split("/")[1]
        pods = [it for it in self.kubelet.workers(self.name) if it.app == app]
        return sorted(pods, key=lambda it: it.name)

    def wait_for_rollout(self, *workloads: str) -> None:
        """Unlike `kubectl rollout status`, also waits for `minReadySeconds` and for old pods."""

        def is_complete(workload: str) -> bool:
            found = self.get(workload)
            status, replicas = found["status"], found["spec"]["replicas"]
            counts = [status.get(key, 0) for key in ("updatedReplicas", "availableReplicas")]
            pods = self.pods(workload)
            return (
                status.get("observedGeneration") == found["metadata"]["generation"]
                and counts == [replicas, replicas]
                and len(pods) == replicas
                and all(it.is_ready and not it.is_deleted for it in pods)
            )

        expectation = f"the rollout of {', '.join(workloads)} completes"
        self.wait_until(expectation, lambda: all(map(is_complete, workloads)))

    def nebula(self, pod: PodWorker, *words: str) -> subprocess.CompletedProcess[str]:
        if pod.container is None:
            raise Violation(f"cannot run the CLI in {pod.describe()}")
        result = pod.container.execute(["nebula", *words], self.seconds_left())
        self.log(f"nebula {' '.join(words)}: {result.returncode}\n{result.stdout}{result.stderr}")
        return result

    def retry_nebula(self, pod: PodWorker, *words: str, seconds: float = 45) -> None:
        """Requires that the command exits with 0 once the cluster has settled."""
        end = time.monotonic() + seconds
        while (result := self.nebula(pod, *words)).returncode != 0:
            output = result.stdout + result.stderr
            self.require(time.monotonic() < end, f"`nebula {words[0]}` exits with 0:\n{output}")
            time.sleep(3)

    @contextlib.contextmanager
    def unreachable(self, machine: Machine) -> Iterator[None]:
        self.log(f"{machine.name} is unreachable")
        self.kubelet.network.block(machine.name, [machine.subnet])
        machine.is_connected = False
        yield
        self.kubelet.network.unblock(machine.name)
        machine.is_connected = True
        self.log(f"{machine.name} is reachable")

    @contextlib.contextmanager
    def without_udp(self, pool: list[Machine]) -> Iterator[None]:
        """Drops UDP between the pool and all other machines."""
        self.kubelet.network.block(self.name, [it.subnet for it in pool], "ip protocol udp")
        yield
        self.kubelet.network.unblock(self.name)
        self.log("the firewall is open")
