"""Replaces the pods that do not run the StatefulSet's current template, one at a time.

A pod with running nodes stops only if both Holdfast and Kubernetes agree. The cordon knows whether the other
replicas have their data, which readiness does not show. The eviction knows about other disruptions, such as
a machine's drain. Each step reads the state anew, so the Job can be interrupted and run again.
"""

import os
import sys

import cluster
from cluster import NotYetError, log


def read_pods() -> tuple[dict, dict[str, dict]]:
    """Returns the StatefulSet's status, and its pods by name from the highest ordinal down."""
    stateful_set = cluster.get("statefulsets", "holdfast")
    if stateful_set["status"].get("observedGeneration") != stateful_set["metadata"]["generation"]:
        raise NotYetError("the StatefulSet's controller has not seen the change")
    names = [f"holdfast-{number}" for number in range(stateful_set["spec"]["replicas"], 0, -1)]
    pods = {name: cluster.get("pods", name) for name in names}
    for name, pod in pods.items():
        if "deletionTimestamp" in pod["metadata"]:
            raise NotYetError(f"{name} is stopping")
    return stateful_set["status"], pods


def require_available(status: dict, pods: dict[str, dict]) -> None:
    """Raises NotYetError unless all pods have been ready for minReadySeconds."""
    unready = sorted(name for name, pod in pods.items() if not cluster.is_ready(pod))
    if pods and len(unready) == len(pods):
        raise NotYetError(
            "no pod is ready; see `kubectl logs holdfast-1`. If the volumes are empty, bring them back."
            f" To give up their data, run `{cluster.INIT_BY_HAND}`, with --restore if you have a backup"
        )
    if unready:
        raise NotYetError(f"these pods are not ready: {', '.join(unready)}")
    if status.get("availableReplicas", 0) < len(pods):
        raise NotYetError("a pod has only just become ready")


def require_bootstrapped() -> None:
    """Raises NotYetError while the bootstrap Job is still at work.

    Readiness does not show this, because pods become ready before every shard has all its replicas.
    """
    job = os.environ.get("BOOTSTRAP_JOB")
    is_active = job and cluster.find("jobs", job).get("status", {}).get("active")
    if is_active and cluster.recorded("bootstrap") != "done":
        raise NotYetError(f"the bootstrap has not finished; see `kubectl logs job/{job}`")


def cordon(name: str) -> None:
    """Cordons a pod's nodes, or raises NotYetError if some shard cannot do without them."""
    nodes = cluster.nodes_of(name)
    if not nodes:
        return
    command = ("node", "cordon", cluster.host_of(name))
    if cluster.recorded("cordoned") != name:
        cluster.holdfast(*command, "--dry-run")
        if any(node["state"] == "up" and node["standing"] != "serving" for node in nodes):
            return  # an operator's cordon or drain must outlast the roll, and uncordon would end it
        cluster.record("cordoned", name)
    cluster.holdfast(*command)


def uncordon(pods: dict[str, dict], upcoming: str | None) -> None:
    """Ends the cordon of this or an earlier roll, once its pod is back and has caught up."""
    name = cluster.recorded("cordoned")
    if name == upcoming or name not in pods or not cluster.is_ready(pods[name]):
        return
    nodes = cluster.nodes_of(name)
    if nodes and not any(node["draining"] and node["state"] == "up" for node in nodes):
        cluster.holdfast("node", "uncordon", cluster.host_of(name))
    cluster.record("cordoned", "")


def evict(pod: dict) -> None:
    """Stops a pod if that is safe."""
    name = pod["metadata"]["name"]
    cluster.get("poddisruptionbudgets", "holdfast")  # without the budget, every eviction would be granted
    if is_running(pod):
        cordon(name)
    eviction = {
        "apiVersion": "policy/v1",
        "kind": "Eviction",
        "metadata": {"name": name},
        "deleteOptions": {"preconditions": {"uid": pod["metadata"]["uid"]}},
    }
    cluster.request("POST", "pods", f"{name}/eviction", eviction)
    log.info("Replacing %s", name)


def replace_next() -> bool:
    """Evicts one outdated pod, beginning with those that are down. Returns False when all is done."""
    status, pods = read_pods()
    outdated = [name for name, pod in pods.items() if cluster.revision_of(pod) != status["updateRevision"]]
    upcoming = min(outdated, key=lambda name: rank(pods[name]), default=None)
    if upcoming is None or cluster.is_ready(pods[upcoming]):
        require_bootstrapped()
        require_available(status, pods)
    if upcoming is None or is_running(pods[upcoming]):
        uncordon(pods, upcoming)
    if upcoming is None:
        return False
    evict(pods[upcoming])
    return True


def is_in_maintenance() -> bool:
    """Returns whether no pod is outdated, and only pods that an operator has cordoned are not ready."""
    status, pods = read_pods()
    unready = [name for name, pod in pods.items() if not cluster.is_ready(pod)]
    is_current = all(cluster.revision_of(pod) == status["updateRevision"] for pod in pods.values())
    if not is_current or not 0 < 2 * len(unready) < len(pods) or cluster.recorded("cordoned"):
        return False
    nodes = cluster.nodes_of(*unready)
    cordoned = {node["host"] for node in nodes if node["standing"] == "cordoned"}
    return cordoned == {cluster.host_of(name) for name in unready}


def is_running(pod: dict) -> bool:
    """Returns whether a pod's container is running, so that its nodes may vote even if not ready."""
    return "running" in cluster.container_status(pod).get("state", {})


def rank(pod: dict) -> tuple[bool, bool]:
    """Returns a sort key that orders pods by how much the cluster would miss them."""
    return cluster.is_ready(pod), is_running(pod)


def assign_zones(label: str) -> None:
    """Gives each node the zone of its machine. The setting `zone` would count only when a node joins."""
    _, pods = read_pods()
    machines = {cluster.host_of(name): pod["spec"].get("nodeName") for name, pod in pods.items()}
    for node in cluster.nodes_of(*pods):
        machine = machines[node["host"]]
        zone = machine and cluster.get("nodes", machine)["metadata"]["labels"].get(label)
        if not zone:
            raise NotYetError(f"{node['host']} is not on a machine with the label {label}")
        if node["zone"] != zone:
            cluster.holdfast("node", "set", str(node["id"]), "--zone", zone)
            log.info("Node %s at %s is in zone %s", node["id"], node["address"], zone)


def main() -> None:
    """Replaces all outdated pods and assigns zones, failing if a step takes longer than WAIT_S."""
    cluster.start()
    wait_s = int(os.environ["WAIT_S"])
    try:
        is_waived = cluster.retry(is_in_maintenance, wait_s)
        while not is_waived and cluster.retry(replace_next, wait_s):
            pass
        # The cluster may have been bootstrapped by hand.
        cluster.retry(lambda: cluster.record("bootstrap", "done"), wait_s)
        if label := os.environ.get("ZONE_LABEL"):
            cluster.retry(lambda: assign_zones(label), wait_s)
    except NotYetError as error:
        sys.exit(
            f"After {wait_s} s, {error}. No further pod is stopped. Repair this and try again, or roll back."
        )
    log.info("All pods are up to date, and %s", "ready or cordoned" if is_waived else "ready")


if __name__ == "__main__":
    main()
