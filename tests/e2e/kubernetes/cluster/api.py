"""A client of the API server, and caches that follow its watch streams."""

import http.client
import json
import ssl
import threading
import time
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

Json = dict[str, Any]
PORT = 6443


class ApiError(Exception):
    def __init__(self, status: int, message: str) -> None:
        super().__init__(f"{status}: {message}")
        self.status = status


def in_background(task: Callable[[], None]) -> None:
    threading.Thread(target=task, daemon=True).start()


def timestamp() -> str:
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def selects(selector: Json, labels: dict[str, str]) -> bool:
    if selector.get("matchExpressions"):
        raise NotImplementedError("the stand-ins support only `matchLabels`")
    return bool(selector.get("matchLabels", {}).items() <= labels.items())


class Api:
    def __init__(self, certificate: Path, token: str) -> None:
        self._tls = ssl.create_default_context(cafile=certificate)
        self._token = token

    def open(self, method: str, path: str, body: Json | None = None) -> http.client.HTTPResponse:
        connection = http.client.HTTPSConnection("127.0.0.1", PORT, context=self._tls, timeout=90)
        encoding = "strategic-merge-patch+json" if method == "PATCH" else "json"
        headers = {
            "authorization": f"Bearer {self._token}",
            "content-type": f"application/{encoding}",
            "connection": "close",
        }
        connection.request(method, path, None if body is None else json.dumps(body), headers)
        response = connection.getresponse()
        if response.status >= 300:
            raise ApiError(response.status, f"{method} {path}: {response.read().decode()}")
        return response

    def send(self, method: str, path: str, body: Json | None = None) -> Json:
        with self.open(method, path, body) as response:
            result: Json = json.load(response)
        return result


class Cache:
    """The objects of one collection, in all namespaces."""

    def __init__(self, api: Api, path: str) -> None:
        self._api = api
        self._path = path
        # Replaced on each change, so that readers need no lock.
        self.by_uid: dict[str, Json] = {}
        in_background(self._follow)

    def within(self, namespace: str) -> list[Json]:
        return [it for it in self.by_uid.values() if it["metadata"]["namespace"] == namespace]

    def find(self, namespace: str, name: str) -> Json | None:
        return next((it for it in self.within(namespace) if it["metadata"]["name"] == name), None)

    def _follow(self) -> None:
        while True:
            try:
                self._list_and_watch()
            except (OSError, http.client.HTTPException, ApiError):
                time.sleep(1)

    def _list_and_watch(self) -> None:
        listing = self._api.send("GET", self._path)
        self.by_uid = {it["metadata"]["uid"]: it for it in listing["items"]}
        query = f"watch=true&resourceVersion={listing['metadata']['resourceVersion']}"
        with self._api.open("GET", f"{self._path}?{query}") as stream:
            for change in map(json.loads, stream):
                if change["type"] == "ERROR":
                    return
                uid = change["object"]["metadata"]["uid"]
                objects = self.by_uid | {uid: change["object"]}
                if change["type"] == "DELETED":
                    del objects[uid]
                self.by_uid = objects
