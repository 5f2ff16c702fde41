"""Stand-in for the kubelet's worker of one pod with one container."""

import http.client
import math
import signal
import time
from dataclasses import dataclass
from pathlib import Path

from .api import Api, ApiError, Cache, Json, timestamp
from .container import Container, Mount, Sandbox
from .dns import resolver_config
from .machine import Machine
from .network import Network, namespace_of
from .volumes import Configs, ConfigVolume, Disks, NotAvailable

TICK_SECONDS = 0.2
# A container starts before the control plane, and so DNS, learns its address.
FIRST_STATUS_SECONDS = 1.0


@dataclass(frozen=True)
class Services:
    """What the workers of all pods share."""

    api: Api
    pods: Cache
    configs: Configs
    disks: Disks
    network: Network
    folder: Path


def http_request(
    address: str, port: int, path: str, timeout: float, body: str | None = None, verb: str = "POST"
) -> tuple[int, str]:
    """Returns the status and the body, or 0 and the error."""
    connection = http.client.HTTPConnection(address, port, timeout=timeout)
    try:
        method = "GET" if body is None else verb
        connection.request(method, path, body, {"content-type": "application/json"})
        response = connection.getresponse()
        return response.status, response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        return 0, repr(error)
    finally:
        connection.close()


class Probe:
    def __init__(self, container: Json, kind: str, address: str, passes: bool) -> None:
        self._spec = container[kind]
        self._address = address
        port = self._spec["httpGet"]["port"]
        self._port = {it["name"]: it["containerPort"] for it in container["ports"]}.get(port, port)
        self._due = time.monotonic() + self._spec.get("initialDelaySeconds", 0)
        self._failures = 0
        self.passes = passes
        self.response = ""

    def run_if_due(self) -> None:
        spec = self._spec
        if time.monotonic() < self._due:
            return
        self._due = time.monotonic() + spec["periodSeconds"]
        status, self.response = http_request(
            self._address, self._port, spec["httpGet"]["path"], spec["timeoutSeconds"]
        )
        self._failures = 0 if 200 <= status < 400 else self._failures + 1
        is_tolerated = self.passes and self._failures < spec["failureThreshold"]
        self.passes = self._failures == 0 or is_tolerated


class PodWorker:
    def __init__(self, services: Services, machine: Machine, pod: Json) -> None:
        self._services = services
        self._metadata = pod["metadata"]
        self._spec = pod["spec"]
        (self._container_spec,) = self._spec["containers"]
        self.machine = machine
        self.uid: str = self._metadata["uid"]
        self.name: str = self._metadata["name"]
        self.namespace: str = self._metadata["namespace"]
        self.app: str = self._metadata["labels"]["app"]
        self.image: str = self._container_spec["image"]
        self.address = next(machine.addresses)
        self.container: Container | None = None
        self.starts = 0
        self.is_ready = False
        self.is_deleted = False
        self.is_gone = False
        self._path = f"/api/v1/namespaces/{self.namespace}/pods/{self.name}"
        self._folder = services.folder / self.uid
        self._sandbox: Sandbox | None = None
        self._config_volumes: list[ConfigVolume] = []
        self._waiting_reason = "ContainerCreating"
        self._start_at = 0.0
        self._term_at = math.inf
        self._kill_at = math.inf
        self._ready_changed_at = timestamp()
        self._reported: Json = {}

    def run(self) -> None:
        while not self.machine.is_removed and not self._has_finished():
            self._sync()
            time.sleep(TICK_SECONDS)
        if self.container:
            self.container.kill()
        if self._sandbox:
            self._services.network.detach(self.address)
        self._report()
        self._send("DELETE", "", {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}})
        self._log("is gone")
        self.is_gone = True

    def _has_finished(self) -> bool:
        return self.is_deleted and not self.container and self.machine.is_connected

    def _sync(self) -> None:
        if self.machine.is_connected and not self.is_deleted:
            pod = self._services.pods.by_uid.get(self.uid)
            if pod is None or "deletionTimestamp" in pod["metadata"]:
                self.is_deleted = True
                self._stop(pod["metadata"]["deletionGracePeriodSeconds"] if pod else 0)
        try:
            if self.machine.is_connected:
                for volume in self._config_volumes:
                    volume.refresh()
            if not self.container and not self.is_deleted and time.monotonic() >= self._start_at:
                self._start()
        except NotAvailable as reason:
            self._waiting_reason = str(reason)
        if self.container:
            self._supervise(self.container)
        self._report()

    def _create_sandbox(self) -> Sandbox:
        self._folder.mkdir(parents=True, exist_ok=True)
        self._config_volumes.clear()
        mounts = [self._mount(it) for it in self._container_spec.get("volumeMounts", [])]
        files = {
            "hosts": f"127.0.0.1 localhost\n{self.address} {self.name}\n",
            "resolv.conf": resolver_config(self.namespace),
            "nsswitch.conf": "hosts: files dns\n",
        }
        for name, content in files.items():
            (self._folder / name).write_text(content)
            mounts.append(Mount(self._folder / name, f"/etc/{name}"))
        self._services.network.attach(self.address, self._metadata)
        security = self._spec["securityContext"]
        user, group = security["runAsUser"], security["runAsGroup"]
        network = namespace_of(self.address)
        return Sandbox(self._folder / "root", network, self.name, mounts, user, group)

    def _mount(self, mount: Json) -> Mount:
        (volume,) = (it for it in self._spec["volumes"] if it["name"] == mount["name"])
        group = self._spec["securityContext"].get("fsGroup")
        folder = self._folder / "volumes" / mount["name"]
        if claim := volume.get("persistentVolumeClaim"):
            folder = self._services.disks.folder_of(self.namespace, claim["claimName"], group)
        elif "emptyDir" in volume:
            folder.mkdir(parents=True, exist_ok=True)
            folder.chmod(0o777)
        else:
            configs = self._services.configs
            config = ConfigVolume(configs, self.namespace, volume, folder, group or 0)
            self._config_volumes.append(config)
        # Binding a `subPath` pins the file's current version, as in Kubernetes.
        source = folder / mount.get("subPath", "")
        return Mount(source, mount["mountPath"], mount.get("readOnly", False))

    def _environment(self) -> dict[str, str]:
        env = {}
        for variable in self._container_spec.get("env", []):
            source = variable.get("valueFrom")
            if source is None:
                env[variable["name"]] = variable.get("value", "")
            elif "fieldRef" in source:
                fields = {"spec.nodeName": self.machine.name, "metadata.name": self.name}
                env[variable["name"]] = fields[source["fieldRef"]["fieldPath"]]
            else:
                reference = source["secretKeyRef"]
                secret = self._services.configs.read("secret", self.namespace, reference)
                if reference["key"] in secret:
                    env[variable["name"]] = secret[reference["key"]].decode()
                elif not reference.get("optional"):
                    raise NotAvailable("CreateContainerConfigError")
        return env

    def _start(self) -> None:
        self._sandbox = self._sandbox or self._create_sandbox()
        image = self.machine.images.get(self.image)
        if image is None:
            raise NotAvailable("ImagePullBackOff")
        spec = self._container_spec
        log = self.machine.logs / f"{self.name}.{self.uid[:4]}.{self.starts}"
        self.container = Container(self._sandbox, image, spec, self._environment(), log)
        self.starts += 1
        self._readiness = Probe(spec, "readinessProbe", self.address, passes=False)
        self._liveness = Probe(spec, "livenessProbe", self.address, passes=True)
        self._log(f"starts {self.image} at {self.address}")

    def _stop(self, grace: float) -> None:
        hook = self._container_spec.get("lifecycle", {}).get("preStop")
        self._term_at = time.monotonic() + min(hook["sleep"]["seconds"] if hook else 0, grace)
        self._kill_at = min(self._kill_at, time.monotonic() + max(grace, 2))
        self._log("is stopping")

    def _supervise(self, container: Container) -> None:
        now = time.monotonic()
        if (code := container.exit_code()) is not None:
            self._log(f"has exited with {code}")
            self.container = None
            self._set_ready(False)
            self._term_at = self._kill_at = math.inf
            self._waiting_reason = "CrashLoopBackOff"
            self._start_at = now + (0 if self.starts == 1 else min(2.5 * 2**self.starts, 300))
        elif now >= self._kill_at:
            container.kill()
        elif now >= self._term_at:
            self._term_at = math.inf
            container.signal(signal.SIGTERM)
        else:
            self._readiness.run_if_due()
            self._set_ready(self._readiness.passes)
            if self._liveness.passes and not self.is_deleted:
                self._liveness.run_if_due()
                if not self._liveness.passes:
                    self._log(f"has failed its liveness probe: {self._liveness.response}")
                    self._stop(self._spec["terminationGracePeriodSeconds"])

    def _set_ready(self, is_ready: bool) -> None:
        if is_ready != self.is_ready:
            self.is_ready = is_ready
            self._ready_changed_at = timestamp()
            self._log("is ready" if is_ready else f"is unready: {self._readiness.response!r}")
            lifetime = self.machine.images[self.image].crashes_after_ready
            if is_ready and lifetime is not None:
                self._kill_at = min(self._kill_at, time.monotonic() + lifetime)

    def describe(self) -> str:
        state = repr(self._readiness.response) if self.container else self._waiting_reason
        return f"{self.name} on {self.machine.name}: {'ready' if self.is_ready else state}"

    def _status(self) -> Json:
        phase = "Running" if self.starts else "Pending"
        state: Json = {"running": {}}
        if not self.container and self.is_deleted:
            phase, state = "Succeeded", {"terminated": {"exitCode": 0}}
        elif not self.container:
            state = {"waiting": {"reason": self._waiting_reason}}
        container = {
            "name": self._container_spec["name"],
            "image": self.image,
            "imageID": self.image,
            "state": state,
            "ready": self.is_ready,
            "restartCount": max(self.starts - 1, 0),
        }
        ready = {"status": str(self.is_ready), "lastTransitionTime": self._ready_changed_at}
        status = {
            "phase": phase,
            "conditions": [{"type": "Ready", **ready}],
            "containerStatuses": [container],
        }
        if self._sandbox:
            return status | {"podIP": self.address, "podIPs": [{"ip": self.address}]}
        return status

    def _report(self) -> None:
        if not self.machine.is_connected:
            # The control plane marks the pod as unready meanwhile.
            self._reported = {}
            return
        if self.container and time.monotonic() < self.container.started + FIRST_STATUS_SECONDS:
            return
        if (status := self._status()) != self._reported:
            self._send("PATCH", "/status", {"metadata": {"uid": self.uid}, "status": status})
            self._reported = status

    def _send(self, method: str, suffix: str, body: Json) -> None:
        try:
            self._services.api.send(method, self._path + suffix, body)
        except ApiError as error:
            # The pod was deleted by force, and its name may belong to a successor.
            if error.status not in (404, 409) and "metadata.uid" not in str(error):
                raise

    def _log(self, message: str) -> None:
        self.machine.log(f"{self.name} {message}")
