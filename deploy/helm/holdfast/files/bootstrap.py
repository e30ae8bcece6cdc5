"""Bootstraps a new cluster at most once, however often this Job runs.

Nodes cannot tell a new cluster from one whose volumes are lost or late, so the record decides. It is written
before `cluster init`, and names the running container of the first seed. A Job that was interrupted may try
again only while that same container runs, because only then does an empty node prove that nothing happened.
"""

import math
import os
from pathlib import Path

import cluster
from cluster import NotYetError, log


def has_earlier_volumes() -> bool:
    """Returns whether a seed's volume is a copy or is older than this installation.

    This check is needed because release 0.5.0 kept no record.
    """
    installed = cluster.get("configmaps", "holdfast-bootstrap")["metadata"]["creationTimestamp"]
    claims = [cluster.get("persistentvolumeclaims", f"data-{seed}") for seed in cluster.SEEDS]
    return any(
        claim["metadata"]["creationTimestamp"] < installed or claim["spec"].get("dataSourceRef")
        for claim in claims
    )


def bootstrap() -> bool:
    """Runs `cluster init` unless a cluster exists or may have existed, and returns whether it did."""
    state = cluster.recorded("bootstrap")
    if state == "done" or has_earlier_volumes():
        return False
    pods = [cluster.get("pods", seed) for seed in cluster.SEEDS]
    restarts = cluster.container_status(pods[0]).get("restartCount")
    attempt = f"started in pod {pods[0]['metadata']['uid']} after {restarts} restarts"
    if state not in ("", attempt) or any(map(cluster.is_ready, pods)):
        return False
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
