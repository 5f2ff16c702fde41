"""Installs the replicated example under load, and has the callers' ledgers judged."""

import contextlib
import json
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

from cluster.api import Json
from cluster.pod import PodWorker
from installation import MANIFESTS, OVERLAYS, Installation

STORE = "statefulset/shop-store"
PROVIDERS = "deployment/shop"
CALLERS = "deployment/shop-web"


def now() -> int:
    """The clock of the ledgers, which all namespaces share."""
    return time.monotonic_ns() // 1000


class Ledger:
    def __init__(self, shop: Installation, judge: Path) -> None:
        self._shop = shop
        self._judge = judge
        # What the judge must know besides the calls: the replicas, and when no call may fail.
        self._plan: list[Json] = []
        self.verdict = ""

    def start(self) -> None:
        shop = self._shop
        for folder in (MANIFESTS / "store", MANIFESTS / "providers", OVERLAYS / "ledger"):
            shop.apply(folder)
        shop.scale(PROVIDERS, 2)
        shop.wait_for_rollout(STORE, PROVIDERS, CALLERS)
        self._plan += [{"event": "member", "node": it.name} for it in shop.pods(STORE)]

    def add_member(self, name: str) -> None:
        self._plan.append({"event": "member", "node": name, "joined_us": now()})

    def remove_member(self, name: str) -> None:
        stays = [it for it in self._plan if it.get("node") == name]
        stays[-1]["left_us"] = now()

    def write_outcomes(self, caller: PodWorker, since: int) -> Iterator[bool]:
        """Whether each write that the running caller has started since then was acknowledged."""
        for output in self._shop.folder.glob(f"{caller.name}.*.out"):
            *lines, _unfinished = output.read_text().split("\n")
            for call in map(json.loads, lines):
                if call["event"] == "write" and call["started_us"] > since:
                    yield call["error"] is None

    @contextlib.contextmanager
    def window(self, name: str, must_succeed: bool = True) -> Iterator[None]:
        window = {"event": "window", "name": name, "from_us": now(), "must_succeed": must_succeed}
        self._shop.log(name)
        yield
        self._plan.append(window | {"to_us": now()})

    def finish(self) -> None:
        """Requires a healthy cluster, in which each caller reads all writes back as it stops."""
        shop = self._shop
        shop.wait_for_rollout(STORE, PROVIDERS, CALLERS)
        machines = [it.machine.name for it in shop.pods(STORE)]
        shop.require(len(set(machines)) == len(machines), "each replica has its own machine")
        shop.retry_nebula(shop.pods(STORE)[0], "doctor")
        shop.scale(CALLERS, 0)
        shop.wait_until("the callers have exited", lambda: not shop.pods(CALLERS))

        folder = shop.folder / "ledger"
        folder.mkdir()
        for output in shop.folder.glob("shop-web-*.out"):
            if output.stat().st_size:
                (folder / f"{output.stem}.jsonl").hardlink_to(output)
        (folder / "plan.jsonl").write_text("".join(json.dumps(it) + "\n" for it in self._plan))
        result = subprocess.run(
            [self._judge, folder], text=True, capture_output=True, timeout=120, check=False
        )
        self.verdict = result.stdout + result.stderr
        shop.require(result.returncode == 0, "the judge accepts the ledger")
