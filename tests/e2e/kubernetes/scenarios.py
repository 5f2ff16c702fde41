"""The scenarios of the replicated example. README.md says what each requires."""

import json
import time

from cluster.machine import Machine
from cluster.pod import PodWorker
from installation import MANIFESTS, OVERLAYS, Installation
from ledger import CALLERS, PROVIDERS, STORE, Ledger, now

VOTERS = "statefulset/shop-voter"


def are_untouched(pods: list[PodWorker]) -> bool:
    return all(it.is_ready and not it.is_deleted and it.starts == 1 for it in pods)


def first_installation(shop: Installation, ledger: Ledger) -> None:
    with ledger.window("first calls"):
        ledger.start()
        pods = shop.pods(STORE) + shop.pods(PROVIDERS) + shop.pods(CALLERS)
        shop.hold(15, "all pods stay ready", lambda: are_untouched(pods))
    ledger.finish()


def rollouts(shop: Installation, ledger: Ledger) -> None:
    ledger.start()
    with ledger.window("new image"):
        shop.kubectl("set", "image", STORE, PROVIDERS, "shop=shop:2")
        shop.wait_for_rollout(STORE, PROVIDERS)
    with ledger.window("restart of all workloads"):
        shop.kubectl("rollout", "restart", STORE, PROVIDERS, CALLERS)
        shop.wait_for_rollout(STORE, PROVIDERS, CALLERS)
    ledger.finish()


def _crash_and_undo(shop: Installation, ledger: Ledger, image: str) -> PodWorker:
    """Returns the provider that has crashed."""
    ledger.start()
    survivors = shop.pods(STORE)[:2] + shop.pods(PROVIDERS)

    def has_crashed_twice(workload: str) -> bool:
        shop.require(are_untouched(survivors), "the rollout stops at its first pod")
        return any(it.image == image and it.starts > 2 for it in shop.pods(workload))

    with ledger.window("crashing image"):
        shop.kubectl("set", "image", STORE, PROVIDERS, f"shop={image}")
        for workload in (STORE, PROVIDERS):
            shop.wait_until(f"{workload} crashes twice", lambda: has_crashed_twice(workload))
        (crashed,) = (it for it in shop.pods(PROVIDERS) if it.image == image)
        shop.kubectl("rollout", "undo", STORE, PROVIDERS)
        shop.wait_for_rollout(STORE, PROVIDERS)
    shop.require(are_untouched(survivors), "the undo replaces only the broken pods")
    return crashed


def crash_at_start(shop: Installation, ledger: Ledger) -> None:
    _crash_and_undo(shop, ledger, "shop:crash")
    ledger.finish()


def crash_when_ready(shop: Installation, ledger: Ledger) -> None:
    crashed = _crash_and_undo(shop, ledger, "shop:crash-when-ready")
    # It has no successor, so `doctor` reports it as lost.
    shop.retry_nebula(shop.pods(STORE)[0], "forget", crashed.name)
    ledger.finish()


def _drain(shop: Installation, machine: Machine) -> None:
    shop.kubectl("drain", machine.name, "--delete-emptydir-data")
    shop.kubectl("uncordon", machine.name)


def drains(shop: Installation, ledger: Ledger) -> None:
    ledger.start()
    # No pause in between: only the disruption budgets keep the majority.
    with ledger.window("drains"):
        for machine in [it.machine for it in shop.pods(STORE)]:
            _drain(shop, machine)
        shop.wait_for_rollout(STORE, PROVIDERS, CALLERS)
    ledger.finish()


def _set_topology(shop: Installation, replicas: int) -> None:
    nodes = "".join(f'shop-store-{it} = ["store"]\n' for it in range(replicas))
    shop.patch("configmap/shop-topology", {"data": {"nodes.toml": f"[nodes]\n{nodes}"}})


def _repair(shop: Installation, replicas: int) -> None:
    """Succeeds only once all replicas have the topology of this size."""
    call = ["call", "StoreAdmin.repair", f"replicas={replicas}", "--timeout=90s"]
    shop.retry_nebula(shop.pods(STORE)[0], *call, seconds=120)


def resize(shop: Installation, ledger: Ledger) -> None:
    """The procedure of docs/operations/kubernetes.md."""
    shop.add_machines(1)
    ledger.start()
    first = shop.pods(STORE)
    for replicas in (4, 5):
        with ledger.window(f"grow to {replicas}"):
            _set_topology(shop, replicas)
            shop.scale(STORE, replicas)
            shop.wait_until(
                "the new replica is ready",
                lambda: sum(it.is_ready for it in shop.pods(STORE)) == replicas,
            )
            ledger.add_member(f"shop-store-{replicas - 1}")
            shop.retry_nebula(first[0], "doctor", seconds=90)
    for replicas in (4, 3):
        with ledger.window(f"shrink to {replicas}"):
            ledger.remove_member(f"shop-store-{replicas}")
            _set_topology(shop, replicas)
            shop.scale(STORE, replicas)
            shop.wait_until("the replica is gone", lambda: len(shop.pods(STORE)) == replicas)
            _repair(shop, replicas)
    shop.require(are_untouched(first), "resizing restarts no replica")
    ledger.finish()


def _partition(shop: Installation, ledger: Ledger, candidates: list[PodWorker]) -> None:
    """Partitions the first of these replicas that shares its machine with a caller."""
    callers = [it.machine for it in shop.pods(CALLERS)]
    replica = next(it for it in candidates if it.machine in callers)

    def is_evicted() -> bool:
        pod = shop.kubelet.api.send("GET", f"/api/v1/namespaces/{shop.name}/pods/{replica.name}")
        return "deletionTimestamp" in pod["metadata"]

    with ledger.window("unreachable machine", must_succeed=False):
        with shop.unreachable(replica.machine):
            shop.wait_until("the control plane evicts the replica", is_evicted)
            since = now()
            shop.hold(30, "no namesake starts", lambda: len(shop.pods(STORE)) == 3)
            for caller in shop.pods(CALLERS):
                is_minority = caller.machine is replica.machine
                outcomes = set(ledger.write_outcomes(caller, since))
                side = "fail on the minority's" if is_minority else "succeed on the majority's"
                shop.require(outcomes == {not is_minority}, f"all writes {side} side")
        shop.wait_until("the evicted replica is gone", lambda: replica.is_gone)
        shop.wait_for_rollout(STORE, PROVIDERS, CALLERS)
    with ledger.window("after the partition"):
        time.sleep(10)


def unreachable(shop: Installation, ledger: Ledger) -> None:
    ledger.start()
    _partition(shop, ledger, shop.pods(STORE))
    ledger.finish()


def unreachable_after_drain(shop: Installation, ledger: Ledger) -> None:
    """On three machines, where a preference for spreading would put two replicas together."""
    shop.kubectl("cordon", shop.machines[3].name)
    ledger.start()
    drained = shop.pods(STORE)[0].machine
    with ledger.window("drain"):
        shop.kubectl("drain", drained.name, "--delete-emptydir-data")
        shop.hold(15, "the evicted replica stays pending", lambda: len(shop.pods(STORE)) == 2)
        shop.kubectl("uncordon", drained.name)
        shop.wait_for_rollout(STORE, PROVIDERS, CALLERS)
    _partition(shop, ledger, shop.pods(STORE)[1:])
    ledger.finish()


def _roll_onto_pool_without_udp(shop: Installation, ledger: Ledger, callers: int) -> None:
    ledger.start()
    *survivors, last = shop.pods(STORE)
    survivors += shop.pods(PROVIDERS)
    shop.kubectl("cordon", *(it.name for it in shop.machines))
    pool = shop.add_machines(3)

    def pods_in_pool() -> list[PodWorker]:
        return [it for it in shop.kubelet.workers(shop.name) if it.machine in pool]

    with shop.without_udp(pool), ledger.window("blocked rollout"):
        shop.scale(CALLERS, 3 + callers)
        shop.kubectl("rollout", "restart", STORE, PROVIDERS)
        shop.wait_until(
            "a replica and a provider run in the pool",
            lambda: last.is_gone and len(pods_in_pool()) == 2 + callers,
        )
        shop.hold(
            60,
            "the rollouts stop at the isolated pods",
            lambda: are_untouched(survivors) and not any(it.is_ready for it in pods_in_pool()),
        )
    with ledger.window("resumed rollout"):
        shop.wait_for_rollout(STORE, PROVIDERS)
    shop.require(all(it.machine in pool for it in shop.pods(STORE)), "all replicas have moved")
    ledger.finish()


def pool_without_udp(shop: Installation, ledger: Ledger) -> None:
    _roll_onto_pool_without_udp(shop, ledger, callers=0)


def pool_without_udp_with_caller(shop: Installation, ledger: Ledger) -> None:
    _roll_onto_pool_without_udp(shop, ledger, callers=1)


def all_pods_deleted(shop: Installation, ledger: Ledger) -> None:
    ledger.start()
    # First the seeds, so that running callers must find them again at new addresses.
    for name, workloads in (("seeds", [STORE, PROVIDERS]), ("pods", [STORE, PROVIDERS, CALLERS])):
        with ledger.window(f"deletion of all {name}", must_succeed=False):
            pods = [pod for workload in workloads for pod in shop.pods(workload)]
            # kubectl's own wait can hang if a StatefulSet has already reused a name.
            shop.kubectl("delete", "pods", "--wait=false", *(it.name for it in pods))
            shop.wait_until("the pods are gone", lambda: all(it.is_gone for it in pods))
            shop.wait_for_rollout(STORE, PROVIDERS, CALLERS)
        with ledger.window(f"after the deletion of all {name}"):
            time.sleep(10)
    ledger.finish()


def autoscaling(shop: Installation, ledger: Ledger) -> None:
    """The autoscaler has no metrics here, so its bounds drive it."""
    ledger.start()

    def wait_for_providers(count: int) -> None:
        shop.wait_until(f"{count} providers run", lambda: len(shop.pods(PROVIDERS)) == count)
        shop.wait_for_rollout(PROVIDERS)

    with ledger.window("scaling"):
        shop.apply(OVERLAYS / "autoscaled")
        wait_for_providers(3)
        shop.patch("hpa/shop", {"spec": {"minReplicas": 6}})
        wait_for_providers(6)
        shop.apply(MANIFESTS / "providers")
        shop.require(shop.get(PROVIDERS)["spec"]["replicas"] == 6, "an apply keeps the scale")
        shop.retry_nebula(shop.pods(PROVIDERS)[0], "doctor")
        shop.patch("hpa/shop", {"spec": {"minReplicas": 1, "maxReplicas": 1}})
        wait_for_providers(1)
    ledger.finish()


def colocated_majority(shop: Installation, ledger: Ledger) -> None:
    shop.kubectl("cordon", *(it.name for it in shop.machines[2:]))
    shop.apply(OVERLAYS / "no-affinity")
    # Without majority calls, the finding is only a notice.
    shop.apply(MANIFESTS / "providers")
    shop.apply(OVERLAYS / "ledger")
    shop.scale(CALLERS, 1)
    shop.wait_for_rollout(STORE, CALLERS)
    result = shop.nebula(shop.pods(STORE)[0], "doctor", "--json")
    problems = [it for it in json.loads(result.stdout) if it["is_problem"]]
    ledger.verdict = "".join(f"doctor: {it['text']}\n" for it in problems)
    is_reported = {it["id"] for it in problems} == {"colocated-majority"}
    shop.require(is_reported and result.returncode == 1, "`doctor` fails for that machine")


def corrected_voters(shop: Installation, ledger: Ledger) -> None:
    shop.apply(OVERLAYS / "wrong-image")
    shop.wait_until("three broken voters exist", lambda: len(shop.pods(VOTERS)) == 3)
    shop.apply(MANIFESTS / "voters")
    shop.wait_for_rollout(VOTERS)
    *survivors, last = shop.pods(VOTERS)
    shop.retry_nebula(survivors[0], "voters")

    # Once the voters exist, one with an empty volume must still stop a rollout.
    ledger.start()
    with ledger.window("rollout of the voters"):
        shop.kubectl("delete", "pvc", f"votes-{last.name}", "--wait=false")
        shop.kubectl("rollout", "restart", VOTERS)
        shop.wait_until("the voter restarts", lambda: last.is_gone and len(shop.pods(VOTERS)) == 3)
        empty = shop.pods(VOTERS)[2]
        shop.hold(
            40,
            "the rollout stops at the voter without data",
            lambda: not empty.is_ready and are_untouched(survivors),
        )
        shop.retry_nebula(survivors[0], "voters", "replace", last.name, last.name)
        shop.wait_for_rollout(VOTERS)
    shop.retry_nebula(shop.pods(VOTERS)[0], "voters")
    ledger.finish()
