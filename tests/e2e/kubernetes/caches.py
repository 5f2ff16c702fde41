"""The scenario that runs `examples/cache` under the shipped manifests."""

import contextlib
import itertools
import signal
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster.network import GATEWAY
from cluster.pod import PodWorker, http_request
from installation import MANIFESTS, Installation, Violation
from ledger import Ledger

CACHES = "deployment/shop-cache"
FLAGS = ("a", "b")
# Written only while a pod is frozen, so that no later invalidation hides a missed one.
QUIET_FLAG = "quiet"
READ_INTERVAL_SECONDS = 0.3
# Longer than a freeze, so that reads wait in the socket of a frozen pod.
READ_TIMEOUT_SECONDS = 90
# Postgres refuses to run as root.
NOBODY = 65534


class Traffic:
    """Checks each read against the writes that were complete when it began."""

    def __init__(self, shop: Installation) -> None:
        self._shop = shop
        self._lock = threading.Lock()
        # The value and the start of the latest complete write of each flag. Values increase.
        self._complete = dict.fromkeys([*FLAGS, QUIET_FLAG], (0, 0.0))
        self.writing = threading.Lock()
        self.avoided: PodWorker | None = None
        self.stop = threading.Event()
        self.counts: Counter[str] = Counter()
        self.violations: list[str] = []

    def wait_for_complete_writes(self) -> None:
        since = time.monotonic()
        self._shop.wait_until(
            "writes are complete", lambda: all(self._complete[it][1] > since for it in FLAGS)
        )

    def write_quiet_flag(self) -> None:
        pod = next(it for it in self._shop.pods(CACHES) if it is not self.avoided)
        self._write(pod, QUIET_FLAG, 1)
        self._shop.require(self._complete[QUIET_FLAG][0] == 1, "a write needs no frozen pod")

    def keep_writing(self) -> None:
        for value in itertools.count(1):
            if self.stop.wait(0.5):
                return
            with self.writing:
                pods = [it for it in self._shop.pods(CACHES) if it.is_ready and not it.is_deleted]
                if pods := [it for it in pods if it is not self.avoided]:
                    self._write(pods[value % len(pods)], FLAGS[value % len(FLAGS)], value)

    def keep_reading(self) -> None:
        """Also reads from pods that are not ready, to which a Service would send nothing."""
        reads = []
        with ThreadPoolExecutor(400) as pool:
            for flag in itertools.cycle([*FLAGS, QUIET_FLAG]):
                if self.stop.wait(READ_INTERVAL_SECONDS):
                    break
                pods = [it for it in self._shop.pods(CACHES) if it.container and not it.is_deleted]
                reads += [pool.submit(self._read, pod, flag) for pod in pods]
        for read in reads:
            read.result()

    def _write(self, pod: PodWorker, flag: str, value: int) -> None:
        began = time.monotonic()
        status, _ = http_request(pod.address, 8080, f"/flags/{flag}", 35, str(value), "PUT")
        if status == 204:
            self._complete[flag] = (value, began)
        with self._lock:
            self.counts["complete writes" if status == 204 else "incomplete writes"] += 1

    def _read(self, pod: PodWorker, flag: str) -> None:
        floor, _ = self._complete[flag]
        status, body = http_request(pod.address, 8080, f"/flags/{flag}", READ_TIMEOUT_SECONDS)
        value = {200: body, 404: "0"}.get(status)
        with self._lock:
            self.counts["failed reads" if value is None else "reads"] += 1
            if value is not None and int(value) < floor:
                self.violations.append(f"{pod.name}: flag {flag} is {value} < {floor}")


def caches(shop: Installation, ledger: Ledger) -> None:
    """The autoscaler has no metrics here, so its bounds drive it."""
    traffic = Traffic(shop)
    with _postgres(shop) as url, ThreadPoolExecutor() as pool:
        shop.create_secret("shop-database", {"url": url.encode()})
        shop.apply(MANIFESTS / "caches")
        _wait_for_pods(shop, 3)
        loads = [pool.submit(traffic.keep_writing), pool.submit(traffic.keep_reading)]
        try:
            _operate(shop, traffic)
        finally:
            traffic.stop.set()
            ledger.verdict = f"{dict(traffic.counts)}, {len(traffic.violations)} stale reads\n"
        for load in loads:
            load.result()
        shop.require(not traffic.violations, f"no read is stale: {traffic.violations[:3]}")

        pod = shop.pods(CACHES)[0]
        shop.retry_nebula(pod, "doctor", seconds=90)
        findings = shop.nebula(pod, "doctor", "--json").stdout
        shop.require("may still run" in findings, f"`doctor` mentions the lost pod: {findings}")
        shop.require("nebula forget" not in findings, f"`doctor` asks for no `forget`: {findings}")


def _operate(shop: Installation, traffic: Traffic) -> None:
    shop.patch("hpa/shop-cache", {"spec": {"minReplicas": 6}})
    _wait_for_pods(shop, 6)
    traffic.wait_for_complete_writes()

    shop.kubectl("rollout", "restart", CACHES)
    shop.wait_for_rollout(CACHES)
    traffic.wait_for_complete_writes()

    # Even a forced deletion leaves a running pod two seconds, which suffice for a graceful shutdown.
    deleted = _freeze_one(shop, traffic)
    shop.kubectl("delete", "pod", deleted.name, "--force", "--grace-period=0")
    shop.wait_until("the pod is gone", lambda: deleted.is_gone)
    _wait_for_pods(shop, 6)
    traffic.wait_for_complete_writes()

    frozen = _freeze_one(shop, traffic)
    try:
        traffic.wait_for_complete_writes()
        traffic.write_quiet_flag()
        shop.hold(2, "reads wait for the frozen pod", lambda: frozen.starts == 1)
    finally:
        _signal(frozen, signal.SIGCONT)
    _wait_for_pods(shop, 6)
    traffic.avoided = None
    traffic.wait_for_complete_writes()

    shop.patch("hpa/shop-cache", {"spec": {"minReplicas": 2, "maxReplicas": 2}})
    _wait_for_pods(shop, 2)
    traffic.wait_for_complete_writes()


def _freeze_one(shop: Installation, traffic: Traffic) -> PodWorker:
    """A write through that pod could be stored after its successor, so the pod gets none."""
    traffic.avoided = victim = shop.pods(CACHES)[0]
    with traffic.writing:
        _signal(victim, signal.SIGSTOP)
    return victim


def _signal(pod: PodWorker, number: int) -> None:
    if pod.container is None:
        raise Violation(f"cannot signal {pod.describe()}")
    pod.container.signal(number)


def _wait_for_pods(shop: Installation, count: int) -> None:
    shop.wait_until(f"{count} caches run", lambda: len(shop.pods(CACHES)) == count)
    shop.wait_for_rollout(CACHES)


@contextlib.contextmanager
def _postgres(shop: Installation) -> Iterator[str]:
    """Runs a server on the gateway of the pods, and yields its URL."""
    programs = Path(subprocess.check_output(["pg_config", "--bindir"], text=True).strip())
    # The run has a `/run` of its own.
    data = Path("/run/postgres")
    data.mkdir()
    subprocess.run(["chown", str(NOBODY), data], check=True)

    def run(program: str, *words: str) -> None:
        command = [programs / program, "-D", data, *words]
        with (shop.folder / "postgres.log").open("a") as log:
            subprocess.run(command, user=NOBODY, cwd=data, stdout=log, stderr=log, check=True)

    run("initdb", "-U", "postgres", "-A", "trust", "--no-locale", "--no-sync")
    (data / "pg_hba.conf").write_text("host all all 10.244.0.0/16 trust\n")
    run("pg_ctl", "start", "-o", f"-h {GATEWAY} -k {data} -F")
    try:
        yield f"postgres://postgres@{GATEWAY}/postgres"
    finally:
        run("pg_ctl", "stop", "-m", "immediate")
