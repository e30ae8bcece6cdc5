"""How the chart's Jobs talk to Kubernetes and to the nodes.

The Jobs run in the nodes' image, which has no kubectl and may be the previous release after a rollback.
They therefore use only the standard library and the commands of that release.
"""

import http.client
import json
import logging
import os
import signal
import ssl
import subprocess
import sys
import time
from collections.abc import Callable
from http import HTTPStatus
from pathlib import Path
from typing import Any

log = logging.getLogger("holdfast")

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
SEEDS = ("holdfast-1", "holdfast-2", "holdfast-3")
# The record is in no manifest, so that no apply, rollback or uninstall resets it.
RECORD = "holdfast-record"
INIT_BY_HAND = (
    "kubectl exec holdfast-1 -- holdfast cluster init --endpoints unix:/var/lib/holdfast/data/admin.sock"
)
API_GROUPS = {"statefulsets": "apis/apps", "poddisruptionbudgets": "apis/policy", "jobs": "apis/batch"}


class NotYetError(Exception):
    """A step cannot be taken now. The message says why."""


def start() -> None:
    """Sets up the log, and handles SIGTERM, which the first process of a container would ignore."""
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))


def retry(step: Callable[[], Any], wait_s: float) -> Any:
    """Retries a step while it raises NotYetError, and logs the reason.

    After `wait_s`, it raises the last error.
    """
    deadline = time.monotonic() + wait_s
    reason = ""
    while True:
        try:
            return step()
        except NotYetError as error:
            if time.monotonic() >= deadline:
                raise
            if str(error) != reason:
                reason = str(error)
                log.info("Waiting: %s", reason)
        time.sleep(2)


def request(method: str, kind: str, name: str, body: dict | None = None) -> dict:
    """Calls the API server. A GET of an object that does not exist returns an empty dictionary."""
    scope = "" if kind == "nodes" else f"/namespaces/{os.environ['NAMESPACE']}"
    path = f"/{API_GROUPS.get(kind, 'api')}/v1{scope}/{kind}/{name}"
    headers = {
        "Authorization": f"Bearer {(ACCOUNT / 'token').read_text().strip()}",
        "Content-Type": "application/apply-patch+yaml" if method == "PATCH" else "application/json",
    }
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(ACCOUNT / "ca.crt")
    address = (os.environ["KUBERNETES_SERVICE_HOST"], int(os.environ["KUBERNETES_SERVICE_PORT"]))
    connection = http.client.HTTPSConnection(*address, context=context, timeout=30)
    try:
        connection.request(method, path, json.dumps(body) if body else None, headers)
        response = connection.getresponse()
        response_body = json.load(response)
    except (OSError, ValueError, http.client.HTTPException) as error:
        raise NotYetError(f"the API server did not answer {method} {path}: {error}") from error
    finally:
        connection.close()
    if method == "GET" and response.status == HTTPStatus.NOT_FOUND:
        return {}
    if response.status not in (HTTPStatus.OK, HTTPStatus.CREATED):
        raise NotYetError(f"the API server refused {method} {path}: {response_body.get('message')}")
    return response_body


def find(kind: str, name: str) -> dict:
    """Returns an object, or an empty dictionary if it does not exist."""
    return request("GET", kind, name)


def get(kind: str, name: str) -> dict:
    """Returns a Kubernetes object, or raises NotYetError if it does not exist."""
    resource = find(kind, name)
    if not resource:
        raise NotYetError(f"{kind}/{name} does not exist")
    return resource


def recorded(key: str) -> str:
    """Returns an entry of the record, or an empty string."""
    return find("configmaps", RECORD).get("data", {}).get(key, "")


def record(key: str, value: str) -> None:
    """Sets an entry of the record. Unlike a POST, a server-side apply can be permitted for a single name."""
    metadata = {"name": RECORD, "labels": {"app.kubernetes.io/name": "holdfast"}}
    body = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {key: value}}
    request("PATCH", "configmaps", f"{RECORD}?fieldManager=holdfast-{key}&force=true", body)


def is_ready(pod: dict) -> bool:
    """Returns whether a pod is ready and is not being deleted."""
    conditions = {each["type"]: each["status"] for each in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def revision_of(pod: dict) -> str:
    """Returns the revision of the StatefulSet's template that a pod runs."""
    return pod["metadata"]["labels"]["controller-revision-hash"]


def container_status(pod: dict) -> dict:
    """Returns the status of the container that runs the nodes, which is empty until a kubelet has the pod."""
    return next((each for each in pod["status"].get("containerStatuses", []) if each["name"] == "node"), {})


def host_of(pod: str) -> str:
    """Returns the host name that the nodes of a pod advertise."""
    return f"{pod}.holdfast-nodes.{os.environ['NAMESPACE']}.svc"


def holdfast(*words: str, timeout_s: float = 60) -> Any:
    """Runs a command of Holdfast, and returns its JSON output."""
    endpoints = ",".join(f"{host_of(seed)}:7400" for seed in SEEDS)
    command = ["holdfast", *words, "--endpoints", endpoints, "--output", "json"]
    shown = f"`holdfast {' '.join(words)}`"
    try:
        completed = subprocess.run(command, capture_output=True, text=True, timeout=timeout_s, check=False)
    except subprocess.TimeoutExpired as error:
        raise NotYetError(f"{shown} has not finished within {timeout_s} s") from error
    if completed.returncode:
        raise NotYetError(f"{shown} failed: {(completed.stderr or completed.stdout).strip()}")
    return json.loads(completed.stdout)


def nodes_of(*pods: str) -> list[dict]:
    """Returns the members of the cluster that belong to these pods, according to the placement group."""
    nodes = holdfast("node", "list")
    if not any(node.get("incarnation") for node in nodes):
        raise NotYetError("the placement group does not answer")
    hosts = {host_of(pod) for pod in pods}
    return [node for node in nodes if node["host"] in hosts]
