"""Bootstraps a new cluster at most once, however often this Job runs.

Nodes cannot tell a new cluster from one whose volumes are lost or late, so the record decides. It lists the
volume claims that were created with an installation, because they outlive one that fails. Before
`cluster init`, it also notes on which claims the attempt is made. A later Job may try again only on those
same claims: if the attempt has succeeded, their nodes have data, and `cluster init` changes nothing.
"""

import math
import os
from pathlib import Path

import cluster
from cluster import NotYetError, log


def find_new_claims() -> list[str]:
    """Returns the UIDs of the seeds' claims, or an empty list if one may belong to an earlier cluster.

    That is so if it is a copy, or is older than this installation and unknown to the record.
    """
    installed = cluster.get("configmaps", "holdfast-bootstrap")["metadata"]["creationTimestamp"]
    uids = []
    for name in (f"data-{seed}" for seed in cluster.SEEDS):
        claim = cluster.get("persistentvolumeclaims", name)
        uid = claim["metadata"]["uid"]
        if cluster.recorded(name) != uid:
            if claim["metadata"]["creationTimestamp"] < installed or claim["spec"].get("dataSourceRef"):
                return []
            cluster.record(name, uid)
        uids.append(uid)
    return uids


def replace_outdated(pods: list[dict]) -> None:
    """Deletes the pods that a corrected release has left behind, and raises NotYetError if there were any.

    The roll cannot do that: it may run only after this Job, and evictions need a healthy cluster.
    """
    revision = cluster.find("statefulsets", "holdfast").get("status", {}).get("updateRevision")
    outdated = [pod["metadata"] for pod in pods if revision and cluster.revision_of(pod) != revision]
    for pod in outdated:
        cluster.request("DELETE", "pods", pod["name"], {"preconditions": {"uid": pod["uid"]}})
    if outdated:
        raise NotYetError("the pods of an earlier attempt are being replaced")


def bootstrap() -> bool:
    """Runs `cluster init` unless a cluster exists or may have existed, and returns whether it did."""
    state = cluster.recorded("bootstrap")
    if state == "done" or not (claims := find_new_claims()):
        return False
    pods = [cluster.get("pods", seed) for seed in cluster.SEEDS]
    attempt = f"started on the claims {', '.join(claims)}"
    if state not in ("", attempt) or any(map(cluster.is_ready, pods)):
        return False
    replace_outdated(pods)
    for pod in pods:
        if not cluster.container_status(pod).get("started"):
            raise NotYetError(f"{pod['metadata']['name']} has not started")
    if not Path(os.environ["HOLDFAST_TLS_CERT"]).exists():
        raise NotYetError(
            "the secret with the certificate of `admin` is missing or has no tls.crt."
            f" Create it, or run: {cluster.INIT_BY_HAND}"
        )
    cluster.record("bootstrap", attempt)
    cluster.holdfast("cluster", "init", "--wait", "2m", timeout_s=180)
    return True


def main() -> None:
    """Bootstraps the cluster if it is new, and records that the bootstrap is done.

    There is no timeout, because volumes and machines can take a long time to arrive.
    """
    cluster.start()
    is_new = cluster.retry(bootstrap, math.inf)
    cluster.retry(lambda: cluster.record("bootstrap", "done"), math.inf)
    if is_new:
        log.info("The cluster is bootstrapped")
    else:
        log.info(
            "Not bootstrapping: the pods, their volumes or configmap/%s show an earlier cluster",
            cluster.RECORD,
        )


if __name__ == "__main__":
    main()
