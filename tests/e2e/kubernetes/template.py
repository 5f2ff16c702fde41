"""The scenario that runs `examples/first-service` under the shipped manifests."""

import json
import random
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from cluster.dns import ready_addresses
from cluster.network import namespace_of
from cluster.pod import PodWorker, http_request
from installation import MANIFESTS, OVERLAYS, Installation
from ledger import CALLERS, PROVIDERS, Ledger

# How long the stand-in for kube-proxy keeps using a Service's endpoints.
ROUTE_SECONDS = 2
OPERATOR_KINDS = {
    "Issuer": "cert-manager.io",
    "Certificate": "cert-manager.io",
    "PodMonitor": "monitoring.coreos.com",
}


def template(shop: Installation, ledger: Ledger) -> None:
    shop.images["shop"] = shop.images["first-service"]
    shop.apply(MANIFESTS / "providers")
    shop.apply(MANIFESTS / "callers")
    shop.scale(CALLERS, 2)
    shop.wait_for_rollout(PROVIDERS, CALLERS)
    _check_ports(shop)

    stop = threading.Event()
    with ThreadPoolExecutor() as pool:
        load = pool.submit(_add_users, shop, stop)
        try:
            shop.kubectl("rollout", "restart", CALLERS)
            shop.wait_for_rollout(CALLERS)
        finally:
            stop.set()
    results = load.result()
    failures = [it for it in results if it]
    ledger.verdict = f"{len(results)} users added and read over HTTP, {len(failures)} failed\n"
    shop.require(results and not failures, f"no request fails: {failures[:3]}")
    shop.retry_nebula(shop.pods(PROVIDERS)[0], "doctor")

    _stand_in_for_operators(shop)
    for overlay in ("certs", "certs-only"):
        shop.apply(OVERLAYS / overlay)
        shop.wait_for_rollout(PROVIDERS, CALLERS)
        for pod in shop.pods(CALLERS):
            failure = _add_user(pod.address)
            shop.require(not failure, f"requests succeed with the overlay {overlay}: {failure}")
    shop.retry_nebula(shop.pods(PROVIDERS)[0], "doctor")


def _check_ports(shop: Installation) -> None:
    server, web = shop.pods(PROVIDERS)[0], shop.pods(CALLERS)[0]
    status, metrics = http_request(server.address, 8081, "/metrics", 10)
    shop.require(status == 200 and "nebula_" in metrics, "the server has metrics")
    shop.require(_connects(server, web, 8080), "the network policy admits HTTP requests")
    shop.require(not _connects(web, server, 8081), "the network policy shields the probes")


def _connects(source: PodWorker, target: PodWorker, port: int) -> bool:
    program = f"import socket; socket.create_connection(({target.address!r}, {port}), 3)"
    command = ["ip", "netns", "exec", namespace_of(source.address), sys.executable, "-c", program]
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def _add_user(address: str) -> str | None:
    """Returns the failure, if any."""
    status, user = http_request(address, 8080, "/users", 10, '"Ada"')
    if status != 200:
        return f"{status} {user}"
    found = http_request(address, 8080, f"/users/{json.loads(user)['id']}", 10)
    return None if found == (200, user) else str(found)


def _add_users(shop: Installation, stop: threading.Event) -> list[str | None]:
    results = []
    while not stop.is_set():
        routes = ready_addresses(shop.kubelet.slices, shop.name, "shop-web")
        expiry = time.monotonic() + ROUTE_SECONDS
        while time.monotonic() < expiry:
            results.append(_add_user(random.choice(routes)) if routes else "no endpoint")
            time.sleep(0.1)
    return results


def _stand_in_for_operators(shop: Installation) -> None:
    """Lets the API server store their objects, and issues what cert-manager would."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    for kind, group in OPERATOR_KINDS.items():
        plural = f"{kind.lower()}s"
        spec = {
            "group": group,
            "scope": "Namespaced",
            "names": {"kind": kind, "plural": plural},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        }
        definition = {"metadata": {"name": f"{plural}.{group}"}, "spec": spec}
        path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
        shop.kubelet.api.send("POST", path, definition)
    shop.kubectl("wait", "crd", "--all", "--for=condition=Established")

    for command in ("ca new --realm shop --ca ca", "cert new shop- --ca ca --out tls"):
        cli = [str(shop.images["shop"].programs / "nebula"), *command.split()]
        env = {"HOME": str(shop.folder)}
        subprocess.run(cli, cwd=shop.folder, env=env, capture_output=True, check=True)
    files = {it.name: it.read_bytes() for it in (shop.folder / "tls").iterdir()}
    shop.create_secret("shop-tls", files)
