"""Starts etcd, the API server, the controller manager and the scheduler.

They exit with the PID namespace of the run.
"""

import json
import os
import secrets
import subprocess
import time
from pathlib import Path

from .api import PORT, Api, ApiError
from .network import GATEWAY

CONTROLLERS = (
    "deployment,replicaset,statefulset,horizontalpodautoscaling,disruption,endpointslice,"
    "nodelifecycle,taint-eviction-controller,garbagecollector,podgc,serviceaccount,"
    "persistentvolume-binder,pvc-protection"
)
START_SECONDS = 180
# Kubernetes' defaults are 50 s and 300 s.
UNREACHABLE_AFTER_SECONDS = 20
EVICT_AFTER_SECONDS = 15


def start(folder: Path) -> Api:
    """Returns once the API server is ready, and points `kubectl` at it."""
    folder.mkdir()
    token = secrets.token_hex()
    _write_credentials(folder, token)
    os.environ["KUBECONFIG"] = str(folder / "kubeconfig")
    os.environ["KUBECACHEDIR"] = str(folder / "cache")
    etcd = "http://127.0.0.1:2379"
    _launch(
        folder,
        f"etcd --data-dir=/run/etcd --listen-client-urls={etcd} --advertise-client-urls={etcd}",
    )
    _launch(
        folder,
        f"""kube-apiserver --etcd-servers={etcd} --bind-address=127.0.0.1 --secure-port={PORT}
        --advertise-address={GATEWAY} --endpoint-reconciler-type=none
        --service-cluster-ip-range=10.96.0.0/24
        --tls-cert-file=tls.crt --tls-private-key-file=tls.key --token-auth-file=users.csv
        --service-account-issuer=test --service-account-key-file=tls.crt
        --service-account-signing-key-file=tls.key --authorization-mode=RBAC
        --enable-admission-plugins=PodNodeSelector
        --default-unreachable-toleration-seconds={EVICT_AFTER_SECONDS}""",
    )
    api = Api(folder / "tls.crt", token)
    _wait_until_ready(api, folder)
    client = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0"
    _launch(folder, f"kube-scheduler {client}")
    _launch(
        folder,
        f"""kube-controller-manager {client} --controllers={CONTROLLERS}
        --node-monitor-grace-period={UNREACHABLE_AFTER_SECONDS}s""",
    )
    return api


def _write_credentials(folder: Path, token: str) -> None:
    request = """openssl req -x509 -nodes -days 1 -newkey rsa:2048 -keyout tls.key -out tls.crt
        -subj /CN=kubernetes -addext subjectAltName=IP:127.0.0.1"""
    subprocess.run(request.split(), cwd=folder, check=True, capture_output=True)
    (folder / "users.csv").write_text(f"{token},test,test,system:masters\n")
    server = {"server": f"https://127.0.0.1:{PORT}", "certificate-authority": "tls.crt"}
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": server}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    (folder / "kubeconfig").write_text(json.dumps(config))


def _launch(folder: Path, command: str) -> None:
    words = command.split()
    with (folder / f"{words[0]}.log").open("w") as log:
        subprocess.Popen(words, cwd=folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def _wait_until_ready(api: Api, folder: Path) -> None:
    deadline = time.monotonic() + START_SECONDS
    while True:
        try:
            api.open("GET", "/readyz").close()
            api.send("GET", "/api/v1/namespaces/kube-node-lease")
            return
        except (OSError, ApiError) as error:
            if time.monotonic() > deadline:
                raise RuntimeError(f"the API server did not start: see {folder}") from error
            time.sleep(1)
