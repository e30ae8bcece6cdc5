"""Refuses a release that would harm the running cluster or fail halfway, before Helm changes anything.

This Job runs in the new image, so an image that cannot be pulled also stops the release here.
"""

import os
import re
import sys
from fractions import Fraction

import cluster
from cluster import NotYetError

WAIT_S = 60
UNITS = {
    "": 1,
    "m": Fraction(1, 1000),
    **{letter: 1000**power for power, letter in enumerate("kMGTPE", 1)},
    **{f"{letter}i": 1024**power for power, letter in enumerate("KMGTPE", 1)},
}


def bytes_of(quantity: str) -> Fraction:
    """Parses a size. The API server may spell it differently from the chart, such as 1536Mi for 1.5Gi."""
    _, number, unit = re.split(r"([\d.]+(?:e\d+)?)", quantity)
    return Fraction(number) * UNITS[unit]


def find_storage_objection(current: dict, size: str, class_name: str) -> str:
    """Returns why Kubernetes would refuse this change of the StatefulSet's volumes, or an empty string."""
    claim = current["spec"]["volumeClaimTemplates"][0]["spec"]
    current_size, current_class = claim["resources"]["requests"]["storage"], claim.get("storageClassName", "")
    if class_name != current_class:
        return (
            f"storage.className is {class_name!r}, but a volume cannot change its class. Set it to"
            f" {current_class!r}. If the cluster has never run, uninstall it and delete its volume claims"
        )
    if bytes_of(size) != bytes_of(current_size):
        return (
            f"storage.size is {size}, but a StatefulSet's volume size cannot change. Set it to"
            f' {current_size}, or follow "Enlarge the volumes" in docs/operations/kubernetes.md'
        )
    return ""


def find_objection(replicas: int, cluster_id: str, size: str, class_name: str) -> str:
    """Returns why these values are unsafe, or an empty string.

    It asks the nodes only if pods would be removed, so that an upgrade can repair a cluster that is down.
    """
    current = cluster.find("statefulsets", "holdfast")
    if not current:
        return ""
    if objection := find_storage_objection(current, size, class_name):
        return objection
    variables = current["spec"]["template"]["spec"]["containers"][0]["env"]
    current_id = {each["name"]: each.get("value") for each in variables}.get("HOLDFAST_CLUSTER_ID")
    # If no pod runs the current template or none is ready, its name may be the mistake to correct.
    is_proven = current["status"].get("updatedReplicas") and current["status"].get("readyReplicas")
    if is_proven and current_id not in (None, cluster_id):
        return f"clusterId is {cluster_id!r}, but a cluster cannot be renamed. Set it to {current_id!r}"
    surplus = [f"holdfast-{number}" for number in range(replicas + 1, current["spec"]["replicas"] + 1)]
    hosts = sorted({node["host"] for node in cluster.nodes_of(*surplus)}) if surplus else []
    if hosts:
        return (
            f"replicas is {replicas}, which would stop members of the cluster: {', '.join(hosts)}. First run"
            " `holdfast node drain HOST --wait` and `holdfast node remove HOST` for each of them"
        )
    return ""


def main() -> None:
    """Exits with an error unless the release is known to be safe."""
    cluster.start()
    replicas = int(os.environ["REPLICAS"])
    values = [os.environ[name] for name in ("CLUSTER_ID", "STORAGE_SIZE", "STORAGE_CLASS")]
    try:
        objection = cluster.retry(lambda: find_objection(replicas, *values), WAIT_S)
    except NotYetError as error:
        objection = f"Cannot tell whether it is safe to run {replicas} pods: {error}"
    if objection:
        sys.exit(f"{objection}. Nothing was changed.")


if __name__ == "__main__":
    main()
