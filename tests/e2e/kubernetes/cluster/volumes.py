"""Volumes: persistent ones, and ConfigMaps and Secrets that a pod sees with a delay."""

import base64
import os
import random
import shutil
import time
from pathlib import Path

from .api import Api, ApiError, Cache, Json

# A real kubelet takes up to about 90 s. What matters is that the pods differ.
REFRESH_SECONDS = (4.0, 20.0)


class NotAvailable(Exception):
    """The pod cannot start yet, for a reason that a kubelet would report."""


class Configs:
    def __init__(self, api: Api) -> None:
        self._caches = {
            "configMap": Cache(api, "/api/v1/configmaps"),
            "secret": Cache(api, "/api/v1/secrets"),
        }

    def read(self, kind: str, namespace: str, reference: Json) -> dict[str, bytes]:
        found = self._caches[kind].find(namespace, reference["name"])
        if found is None and not reference.get("optional"):
            raise NotAvailable("CreateContainerConfigError")
        decode = base64.b64decode if kind == "secret" else str.encode
        return {key: decode(value) for key, value in (found or {}).get("data", {}).items()}


class ConfigVolume:
    """As with a kubelet, each file is a link through `..data`, which is swapped atomically."""

    def __init__(
        self, configs: Configs, namespace: str, volume: Json, folder: Path, group: int
    ) -> None:
        self._configs = configs
        self._namespace = namespace
        self._folder = folder
        self._group = group
        spec = volume.get("projected") or volume["configMap"]
        self._mode: int = spec["defaultMode"]
        self._sources: list[Json] = spec.get("sources", [{"configMap": spec}])
        self._files: dict[str, bytes] = {}
        self._due = 0.0
        folder.mkdir(parents=True, exist_ok=True)
        self.refresh()

    def refresh(self) -> None:
        if time.monotonic() < self._due:
            return
        self._due = time.monotonic() + random.uniform(*REFRESH_SECONDS)
        files: dict[str, bytes] = {}
        for source in self._sources:
            for kind, reference in source.items():
                files |= self._configs.read(kind, self._namespace, reference)
        if files != self._files:
            self._publish(files)

    def _publish(self, files: dict[str, bytes]) -> None:
        current = self._folder / "..data"
        previous = current.resolve() if current.is_symlink() else None
        version = self._folder / f"..{time.time_ns()}"
        version.mkdir()
        for name, content in files.items():
            (version / name).write_bytes(content)
            (version / name).chmod(self._mode)
            os.chown(version / name, 0, self._group)
        link = self._folder / "..data_tmp"
        link.symlink_to(version.name)
        link.replace(current)
        for name in files.keys() ^ self._files.keys():
            (self._folder / name).unlink(missing_ok=True)
            if name in files:
                (self._folder / name).symlink_to(f"..data/{name}")
        if previous:
            shutil.rmtree(previous)
        self._files = files


class Disks:
    """Stand-in for a provisioner of network disks, which can move to any machine."""

    def __init__(self, api: Api, folder: Path) -> None:
        self._api = api
        self._folder = folder
        self._claims = Cache(api, "/api/v1/persistentvolumeclaims")
        self._provisioned: set[str] = set()

    def provision(self) -> None:
        for uid, claim in self._claims.by_uid.items():
            if uid in self._provisioned:
                continue
            spec = {
                "accessModes": claim["spec"]["accessModes"],
                "capacity": claim["spec"]["resources"]["requests"],
                "claimRef": {key: claim["metadata"][key] for key in ("namespace", "name", "uid")},
                "hostPath": {"path": str(self._folder / uid)},
            }
            volume = {"metadata": {"name": f"disk-{uid}"}, "spec": spec}
            try:
                self._api.send("POST", "/api/v1/persistentvolumes", volume)
            except ApiError as error:
                if error.status != 409:
                    raise
            self._provisioned.add(uid)

    def folder_of(self, namespace: str, name: str, fs_group: int | None) -> Path:
        claim = self._claims.find(namespace, name)
        if claim is None:
            raise NotAvailable("ContainerCreating")
        folder = self._folder / str(claim["metadata"]["uid"])
        folder.mkdir(parents=True, exist_ok=True)
        if fs_group is not None:
            os.chown(folder, 0, fs_group)
            folder.chmod(0o2775)
        return folder
