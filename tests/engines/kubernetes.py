"""Applies the manifests of deploy/ to a real API server with its controllers. Needs root.

There is no kubelet, so no container runs: this program declares the pods ready. Everything happens in new
namespaces for the network and processes, so no other cluster can be reached, and nothing stays behind.
"""

from __future__ import annotations

import json
import os
import secrets
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.engines.steps import DEPLOY, Steps, from_conda_forge, require, run
from tests.integration.process_cluster import eventually

PODS = ["holdfast-1", "holdfast-2", "holdfast-3"]
WITHIN_S = 300
STRICT = ("--validate=strict", "--warnings-as-errors")
CONTROLLERS = (
    "statefulset,deployment,replicaset,job,serviceaccount,disruption,garbagecollector,persistentvolume-binder"
)
ETCD = "http://127.0.0.1:2379"


def kubectl(*words: str | Path, text: str | None = None) -> str:
    return run("kubectl", *words, input=text)


def refusal_of(*words: str | Path, text: str | None = None) -> str:
    """What kubectl says if it fails. Empty if it succeeds."""
    ended = subprocess.run(["kubectl", *words], input=text, capture_output=True, text=True, check=False)
    return ended.stderr if ended.returncode else ""


def listed(kind: str, name: str = "holdfast") -> dict[str, dict]:
    """The objects of an application, by their names."""
    found = json.loads(kubectl("get", kind, "--selector", f"app.kubernetes.io/name={name}", "-o", "json"))
    return {item["metadata"]["name"]: item for item in found["items"]}


def pod_ids() -> set[str]:
    return {pod["metadata"]["uid"] for pod in listed("pods").values()}


def declare(pod: str, *, is_ready: bool) -> None:
    """In place of the kubelet."""
    now = run("date", "--utc", "+%FT%TZ").strip()
    condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
    patch = json.dumps({"status": {"phase": "Running", "conditions": [condition]}})
    kubectl("patch", "pod", pod, "--subresource=status", "--patch", patch)


def start_control_plane(logs: Path) -> None:
    """The programs end with this process, which is the first of its namespace."""

    def start(command: str) -> None:
        with (logs / f"{command.split(maxsplit=1)[0]}.log").open("w") as log:
            subprocess.Popen(command.split(), stdout=log, stderr=log)

    token = secrets.token_hex(16)
    Path("tokens").write_text(f"{token},admin,1,system:masters\n")
    run("ip", "link", "set", "lo", "up")
    run("openssl", "genrsa", "-out", "accounts.key", "2048")
    start(
        f"etcd --data-dir etcd --unsafe-no-fsync --listen-client-urls {ETCD} --advertise-client-urls {ETCD}"
    )
    start(
        f"kube-apiserver --etcd-servers {ETCD} --bind-address 127.0.0.1 --advertise-address 127.0.0.1"
        " --endpoint-reconciler-type none --cert-dir pki --token-auth-file tokens --authorization-mode RBAC"
        " --service-account-key-file accounts.key --service-account-signing-key-file accounts.key"
        " --service-account-issuer https://localhost --service-cluster-ip-range 10.96.0.0/24"
    )
    server = ("--server=https://127.0.0.1:6443", "--certificate-authority=pki/apiserver.crt")
    kubectl("config", "set-cluster", "test", *server)
    kubectl("config", "set-credentials", "test", "--token", token)
    kubectl("config", "set-context", "test", "--cluster=test", "--user=test")
    kubectl("config", "use-context", "test")
    eventually(lambda: not refusal_of("get", "--raw", "/readyz"), "the API server is ready", WITHIN_S)
    start(
        "kube-controller-manager --kubeconfig config --secure-port 0 --leader-elect=false"
        f" --controllers {CONTROLLERS}"
    )


def provide_storage() -> None:
    """A default storage class whose volumes may grow, and a volume for each pod. Nothing mounts them."""
    default = {"storageclass.kubernetes.io/is-default-class": "true"}
    storage_class = {
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": "test", "annotations": default},
        "provisioner": "kubernetes.io/no-provisioner",
        "allowVolumeExpansion": True,
    }
    kubectl("create", "-f", "-", text=json.dumps(storage_class))
    for pod in PODS:
        spec = {
            "storageClassName": "test",
            "capacity": {"storage": "10Gi"},
            "accessModes": ["ReadWriteOnce"],
            "hostPath": {"path": f"/volumes/{pod}"},
        }
        volume = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": pod}, "spec": spec}
        kubectl("create", "-f", "-", text=json.dumps(volume))


def install(steps: Steps) -> None:
    with steps.step("the guide's commands create three pods with volumes, under the policy `restricted`"):
        names = ("*.holdfast-nodes.holdfast.svc", "holdfast.holdfast.svc", "holdfast-nodes.holdfast.svc")
        run("holdfast", "certs", "ca")
        run("holdfast", "certs", "node", "--file", "tls", *names)
        kubectl("create", "namespace", "holdfast")
        kubectl("config", "set-context", "--current", "--namespace", "holdfast")
        policy = [f"pod-security.kubernetes.io/{mode}=restricted" for mode in ("enforce", "warn")]
        kubectl("label", "namespace", "holdfast", *policy)
        files = "certs/ca.crt,certs/tls.crt,certs/tls.key"
        kubectl("create", "secret", "generic", "holdfast-tls", "--from-file", files)
        kubectl("apply", *STRICT, "-k", "manifests")
        eventually(lambda: sorted(listed("pods")) == PODS, "the pods exist", WITHIN_S)
        kubectl("wait", "--for", "jsonpath={.status.phase}=Bound", "--timeout=5m", "pvc", "--all")
        assert sorted(listed("pvc")) == [f"data-{pod}" for pod in PODS]
    with steps.step("that policy refuses an ordinary pod"):
        assert "violates PodSecurity" in refusal_of("run", "ordinary", "--image=any", "--dry-run=server")
    with steps.step("the workers and a job of the backup get their pods"):
        kubectl("apply", *STRICT, "-f", "manifests/worker.yaml", "-f", DEPLOY / "backup/cronjob.yaml")
        kubectl("create", "job", "backup", "--from", "cronjob/holdfast-backup")
        eventually(lambda: len(listed("pods", "holdfast-worker")) == 2, "the workers exist", WITHIN_S)
        kubectl("wait", "--for", "jsonpath={.status.active}=1", "--timeout=5m", "job/backup")


def edit_stateful_set(old: str, new: str) -> None:
    file = Path("manifests/statefulset.yaml")
    assert old in file.read_text()
    file.write_text(file.read_text().replace(old, new))


def replace_pods(steps: Steps) -> None:
    with steps.step("while one pod is not ready, the budget refuses to evict another"):
        for pod in PODS:
            declare(pod, is_ready=pod != "holdfast-3")
        kubectl("wait", "--for", "jsonpath={.status.currentHealthy}=2", "--timeout=5m", "pdb/holdfast")
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "holdfast-1"}}
        path = "/api/v1/namespaces/holdfast/pods/holdfast-1/eviction"
        assert "disruption budget" in refusal_of(
            "create", "--raw", path, "-f", "-", text=json.dumps(eviction)
        )
        declare("holdfast-3", is_ready=True)
    with steps.step("a change restarts no pod, and roll.sh replaces one at a time"):
        before = pod_ids()
        edit_stateful_set("memory: 2Gi", "memory: 3Gi")
        kubectl("apply", *STRICT, "-k", "manifests")
        kubectl("wait", "--for", "jsonpath={.status.observedGeneration}=2", "--timeout=5m", "sts/holdfast")
        assert pod_ids() == before
        rolling = subprocess.Popen(["manifests/roll.sh"])

        def has_ended() -> bool:
            pods = listed("pods")
            running = [name for name, pod in pods.items() if pod["status"]["phase"] == "Running"]
            assert len(running) >= 2, f"only {running} run"
            for pod in pods.keys() - running:
                declare(pod, is_ready=True)
            return rolling.poll() is not None

        eventually(has_ended, "roll.sh ends", WITHIN_S)
        assert rolling.returncode == 0
        assert pod_ids().isdisjoint(before)


def enlarge_volumes(steps: Steps) -> None:
    with steps.step("the guide's commands ask for larger volumes, and keep the pods"):
        before = pod_ids()
        edit_stateful_set("storage: 10Gi", "storage: 20Gi")
        assert refusal_of("apply", "-k", "manifests"), "the guide deletes the StatefulSet without need"
        patch = '{"spec": {"resources": {"requests": {"storage": "20Gi"}}}}'
        kubectl("patch", "pvc", *(f"data-{pod}" for pod in PODS), "--patch", patch)
        kubectl("delete", "statefulset", "holdfast", "--cascade=orphan")
        kubectl("apply", "-k", "manifests")
        kubectl("wait", "--for", "jsonpath={.status.readyReplicas}=3", "--timeout=5m", "sts/holdfast")
        assert {claim["spec"]["resources"]["requests"]["storage"] for claim in listed("pvc").values()} == {
            "20Gi"
        }
        assert pod_ids() == before


def main() -> None:
    if os.geteuid():
        raise SystemExit("it needs root, for its namespaces")
    require(ip="iproute2", openssl="openssl")
    programs = from_conda_forge("kubernetes", "kubernetes-server", "kubernetes-client", "etcd")
    if os.getpid() != 1:
        isolated = ["unshare", "--net", "--mount-proc", "--pid", "--kill-child"]
        os.execvp(isolated[0], [*isolated, sys.executable, "-m", __spec__.name])
    steps = Steps("kubernetes")
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        os.chdir(folder)
        path = f"{programs}:{Path(sys.executable).parent}:{os.environ['PATH']}"
        os.environ.clear()
        os.environ.update(PATH=path, HOME=folder, KUBECONFIG=f"{folder}/config")
        shutil.copytree(DEPLOY / "kubernetes", "manifests")
        with steps.step("the API server and the controllers run") as seen:
            start_control_plane(steps.folder)
            seen["version"] = json.loads(kubectl("version", "-o", "json"))["serverVersion"]["gitVersion"]
            provide_storage()
        install(steps)
        replace_pods(steps)
        enlarge_volumes(steps)


if __name__ == "__main__":
    main()
