"""Starts etcd, the API server, the controllers and the scheduler, and gives them machines and volumes."""

from __future__ import annotations

import json
import secrets
import ssl
import subprocess
from functools import cache
from pathlib import Path

import httpx

from tests.engines.steps import run
from tests.integration.process_cluster import eventually

WITHIN_S = 600
# This network exists only inside the run's own network namespace.
SUBNET = "10.244.0"
ADDRESS = f"{SUBNET}.1"
BRIDGE = "pods"
KUBELET_PORT = 10250
ETCD = "http://127.0.0.1:2379"
TOKEN = secrets.token_hex(16)
ZONES = {f"machine-{zone}{number}": zone for zone in "abc" for number in (1, 2)}


def kubectl(*words: str | Path, text: str | None = None) -> str:
    return run("kubectl", *words, input=text)


def create(*objects: dict) -> None:
    kubectl("create", "-f", "-", text=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))


def apply(manifest: dict) -> None:
    kubectl("apply", "-f", "-", text=json.dumps(manifest))


def get(*words: str) -> dict:
    return json.loads(kubectl("get", *words, "-o", "json"))


def refusal_of(*command: str | Path) -> str:
    """What a program prints if it fails. Empty if it succeeds."""
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    return ended.stdout + ended.stderr if ended.returncode else ""


@cache
def api() -> httpx.Client:
    """A client of the core API, for calls that are too frequent to start kubectl for each."""
    return httpx.Client(
        base_url=f"https://{ADDRESS}:6443/api/v1",
        headers={"Authorization": f"Bearer {TOKEN}"},
        verify=ssl.create_default_context(cafile="pki/apiserver.crt"),
        timeout=WITHIN_S,
    )


def start(logs: Path) -> None:
    """The programs end with this process, which is the first of its namespace."""

    def launch(command: str) -> None:
        with (logs / f"{command.split(maxsplit=1)[0]}.log").open("w") as log:
            subprocess.Popen(command.split(), stdout=log, stderr=log, start_new_session=True)

    Path("tokens").write_text(f"{TOKEN},admin,1,system:masters\n")
    run("ip", "link", "set", "lo", "up")
    # Without a MAC address of its own, a bridge changes it when pods come and go.
    run("ip", "link", "add", "name", BRIDGE, "address", "02:00:00:00:00:01", "up", "type", "bridge")
    run("ip", "address", "add", f"{ADDRESS}/24", "dev", BRIDGE)
    run("openssl", "genrsa", "-out", "accounts.key", "2048")
    launch(
        f"etcd --data-dir etcd --unsafe-no-fsync --listen-client-urls {ETCD} --advertise-client-urls {ETCD}"
    )
    launch(
        f"kube-apiserver --etcd-servers {ETCD} --bind-address {ADDRESS} --advertise-address {ADDRESS}"
        " --endpoint-reconciler-type none --cert-dir pki --token-auth-file tokens --authorization-mode RBAC"
        " --service-account-key-file accounts.key --service-account-signing-key-file accounts.key"
        " --service-account-issuer https://localhost --service-cluster-ip-range 10.96.0.0/24"
        " --disable-admission-plugins TaintNodesByCondition"
    )
    server = (f"--server=https://{ADDRESS}:6443", "--certificate-authority=pki/apiserver.crt")
    kubectl("config", "set-cluster", "test", *server)
    kubectl("config", "set-credentials", "test", "--token", TOKEN)
    kubectl("config", "set-context", "test", "--cluster=test", "--user=test", "--namespace=holdfast")
    kubectl("config", "use-context", "test")
    eventually(
        lambda: not refusal_of("kubectl", "get", "--raw", "/readyz"), "the API server is ready", WITHIN_S
    )
    options = "--kubeconfig config --secure-port 0 --leader-elect=false"
    launch(
        f"kube-controller-manager {options} --controllers *,-nodelifecycle --flex-volume-plugin-dir plugins"
        " --root-ca-file pki/apiserver.crt"
    )
    launch(f"kube-scheduler {options}")
    create(*map(_machine, ZONES), _storage_class(), *map(_volume, range(40)))


def _machine(name: str) -> dict:
    labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": ZONES[name]}
    status = {
        "capacity": {"cpu": "8", "memory": "16Gi", "pods": "20"},
        "addresses": [{"type": "InternalIP", "address": ADDRESS}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": KUBELET_PORT}},
    }
    return {
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": name, "labels": labels},
        "status": status,
    }


def _storage_class() -> dict:
    default = {"storageclass.kubernetes.io/is-default-class": "true"}
    return {
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": "test", "annotations": default},
        "provisioner": "kubernetes.io/no-provisioner",
        "allowVolumeExpansion": True,
    }


def _volume(number: int) -> dict:
    name = f"volume-{number}"
    spec = {
        "storageClassName": "test",
        "capacity": {"storage": "10Gi"},
        "accessModes": ["ReadWriteOnce"],
        "hostPath": {"path": str(Path("volumes", name).absolute())},
    }
    return {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec}
