"""Stands in for the kubelets and for cluster DNS.

It starts each scheduled pod, runs its probes, restarts its container, reports its status and serves its log.
When a pod is deleted, it runs preStop, sends SIGTERM, and kills what is left after the grace period.
"""

from __future__ import annotations

import contextlib
import os
import signal
import ssl
import subprocess
import threading
import time
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import httpx

from tests.engines.kubernetes.control_plane import ADDRESS, KUBELET_PORT, api
from tests.engines.kubernetes.sandbox import Sandbox
from tests.engines.steps import run

TICK_S = 1
RESTART_S = 10
REFRESH_S = 10
HOSTS = Path("/etc/hosts")  # the run mounts a file of its own here


def _now() -> str:
    return time.strftime("%FT%TZ", time.gmtime())


class Pod(threading.Thread):
    """The life of one pod. While `is_held` is set, its container is not restarted."""

    def __init__(self, manifest: dict, image: dict[str, str] | None, logs: Path) -> None:
        metadata = manifest["metadata"]
        super().__init__(name=metadata["name"], daemon=True)
        self.uid = metadata["uid"]
        self.application = metadata["labels"]["app.kubernetes.io/name"]
        self.spec = manifest["spec"]
        self.sandbox = Sandbox(manifest, image or {})
        self.log = logs / f"{time.strftime('%H%M%S')}-{self.name}.log"
        self.log.touch()
        self.deleted = threading.Event()
        self.is_ready = self.is_held = False
        self.restarts = 0
        self._has_image = image is not None
        self._has_started = False
        self._phase = "Pending"
        self._path = f"/namespaces/{metadata['namespace']}/pods/{self.name}"
        (self._container,) = self.spec["containers"]
        self._process: subprocess.Popen | None = None

    def execute(self, *command: str, **options) -> str:
        """In place of `kubectl exec`."""
        return run(*self.sandbox.wrap(list(command)), env=self.sandbox.variables, **options)

    def send(self, number: int) -> None:
        """Signals the container's first process, which is the child of bwrap."""
        found = subprocess.run(
            ["pgrep", "--parent", str(self._process.pid)], capture_output=True, check=False
        )
        for child in found.stdout.split():
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(child), number)

    def run(self) -> None:
        self._report(waiting={"reason": "ContainerCreating" if self._has_image else "ImagePullBackOff"})
        code = 1
        while not self.deleted.wait(TICK_S):
            if self.is_held or not self._has_image or not self._prepare():
                continue
            code = self._run_container()
            policy = self.spec["restartPolicy"]
            if self.deleted.is_set() or policy == "Never" or (policy == "OnFailure" and code == 0):
                break
            self.restarts += 1
            self._report(waiting={"reason": "CrashLoopBackOff"})
            self.deleted.wait(RESTART_S)
        self._phase = "Failed" if code else "Succeeded"
        self.sandbox.close()
        self._report(terminated={"exitCode": code, "finishedAt": _now()})
        self.deleted.wait()
        api().request(
            "DELETE", self._path, json={"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}}
        )

    def _prepare(self) -> bool:
        try:
            self.sandbox.prepare()
        except FileNotFoundError:
            return False
        return True

    def _run_container(self) -> int:
        with self.log.open("a") as log:
            self._process = subprocess.Popen(
                self.sandbox.main_command(), env=self.sandbox.variables, stdout=log, stderr=log
            )
        self._phase = "Running"
        self._has_started = "startupProbe" not in self._container
        self.is_ready = "readinessProbe" not in self._container
        self._supervise()
        if self._process.poll() is None:
            self._terminate()
        self._has_started = self.is_ready = False
        return self._process.wait()

    def _supervise(self) -> None:
        """Returns when the container has exited or has to stop."""
        due: dict[str, float] = {}
        failures: Counter[str] = Counter()
        reported = None

        def is_due(task: str, period_s: float) -> bool:
            if time.monotonic() < due.get(task, 0):
                return False
            due[task] = time.monotonic() + period_s
            return True

        while self._process.poll() is None and not self.deleted.wait(TICK_S):
            if reported != (self._has_started, self.is_ready):
                reported = (self._has_started, self.is_ready)
                self._report(running={})
            if is_due("volumes", REFRESH_S):
                self._prepare()
            for kind in ("readinessProbe", "livenessProbe") if self._has_started else ("startupProbe",):
                probe = self._container.get(kind)
                if probe is None or not is_due(kind, probe["periodSeconds"]):
                    continue
                failures[kind] = 0 if self._passes(probe) else failures[kind] + 1
                if not failures[kind]:
                    self._has_started = True
                    self.is_ready |= kind == "readinessProbe"
                elif failures[kind] >= probe["failureThreshold"]:
                    if kind != "readinessProbe":
                        return
                    self.is_ready = False

    def _passes(self, probe: dict) -> bool:
        try:
            if "exec" in probe:
                self.execute(*probe["exec"]["command"], timeout=probe["timeoutSeconds"])
                return True
            request = probe["httpGet"]
            ports = {port["name"]: port["containerPort"] for port in self._container["ports"]}
            url = f"{request['scheme']}://{self.sandbox.address}:{ports[request['port']]}{request['path']}"
            return httpx.get(url, verify=False, timeout=probe["timeoutSeconds"]).is_success
        except AssertionError, subprocess.TimeoutExpired, httpx.TransportError:
            return False

    def _terminate(self) -> None:
        lifecycle = self._container.get("lifecycle")
        pause_s = lifecycle["preStop"]["sleep"]["seconds"] if lifecycle else 0
        rest_s = self.spec["terminationGracePeriodSeconds"] - pause_s
        for wait_s, number in ((pause_s, signal.SIGTERM), (rest_s, signal.SIGKILL)):
            try:
                self._process.wait(wait_s)
            except subprocess.TimeoutExpired:
                self.send(number)

    def _report(self, **state: dict) -> None:
        container = {
            "name": self._container["name"],
            "image": self._container["image"],
            "ready": self.is_ready,
            "started": self._has_started,
            "restartCount": self.restarts,
            "state": state,
        }
        status = {
            "phase": self._phase,
            "podIP": self.sandbox.address,
            "conditions": [{"type": "Ready", "status": str(self.is_ready), "lastTransitionTime": _now()}],
            "containerStatuses": [container],
        }
        response = api().patch(
            f"{self._path}/status",
            json={"metadata": {"uid": self.uid}, "status": status},
            headers={"Content-Type": "application/strategic-merge-patch+json"},
        )
        assert response.is_success or self.deleted.wait(RESTART_S), response.text


class Kubelet:
    """images: by tag. Any other tag cannot be pulled.

    Attributes:
        history: every pod that has been scheduled, by its UID, oldest first.
        stops: for each deleted pod of the StatefulSet, its name and the other pods that were not ready then.
    """

    def __init__(self, images: dict[str, dict[str, str]], logs: Path) -> None:
        self.history: dict[str, Pod] = {}
        self.stops: list[tuple[str, list[str]]] = []
        self._images = images
        self._logs = logs
        Path("hosts").touch()
        run("mount", "--bind", "hosts", HOSTS)
        threading.Thread(target=self._follow_pods, daemon=True).start()
        threading.Thread(target=self._serve_logs, daemon=True).start()

    def pods(self, application: str = "holdfast") -> dict[str, Pod]:
        """The pods that exist, by name."""
        return {pod.name: pod for pod in self._of(application) if pod.is_alive()}

    def last_log(self, application: str) -> str:
        """The log of the newest pod, even if it has been deleted."""
        return "".join(pod.log.read_text() for pod in self._of(application)[-1:])

    def _of(self, application: str) -> list[Pod]:
        return [pod for pod in list(self.history.values()) if pod.application == application]

    def _follow_pods(self) -> None:
        never = threading.Event()
        while not never.wait(TICK_S):
            scheduled = api().get("/pods", params={"fieldSelector": "spec.nodeName!="}).json()["items"]
            manifests = {manifest["metadata"]["uid"]: manifest for manifest in scheduled}
            for uid in manifests.keys() - self.history.keys():
                tag = manifests[uid]["spec"]["containers"][0]["image"].rpartition(":")[2]
                self.history[uid] = Pod(manifests[uid], self._images.get(tag), self._logs)
                self.history[uid].start()
            for uid, pod in self.history.items():
                if uid not in manifests or "deletionTimestamp" in manifests[uid]["metadata"]:
                    self._delete(pod)
            self._publish_names()

    def _delete(self, pod: Pod) -> None:
        if pod.application == "holdfast" and not pod.deleted.is_set():
            serving = {
                name for name, each in self.pods().items() if each.is_ready and not each.deleted.is_set()
            }
            others = {"holdfast-1", "holdfast-2", "holdfast-3"} - {pod.name}
            self.stops.append((pod.name, sorted(others - serving)))
        pod.deleted.set()

    def _publish_names(self) -> None:
        """Writes what the endpoints controller has published. A service's name leads directly to its pods."""
        lines = ["127.0.0.1 localhost"]
        for endpoints in api().get("/endpoints").json()["items"]:
            service = "{name}.{namespace}.svc".format_map(endpoints["metadata"])
            addresses = [
                each for subset in endpoints.get("subsets", []) for each in subset.get("addresses", [])
            ]
            lines += [
                f"{each['ip']} {each['hostname']}.{service}" for each in addresses if "hostname" in each
            ]
            # gRPC's resolver merges all names that share an address, so services use another notation.
            lines += [f"::ffff:{each['ip']} {service}" for each in addresses]
        text = "\n".join(lines).ljust(4000, "\n")
        if HOSTS.read_text() != text:
            with HOSTS.open("r+") as file:  # it is mounted, and must never be seen empty
                file.write(text)

    def _serve_logs(self) -> None:
        history = self.history

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                name = self.path.split("/")[3]  # /containerLogs/NAMESPACE/POD/CONTAINER
                logs = [pod.log for pod in list(history.values()) if pod.name == name]
                self.send_response_only(200)
                self.end_headers()
                self.wfile.write(logs[-1].read_bytes() if logs else b"")

        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain("pki/apiserver.crt", "pki/apiserver.key")
        server = ThreadingHTTPServer((ADDRESS, KUBELET_PORT), Handler)
        server.socket = context.wrap_socket(server.socket, server_side=True)
        server.serve_forever()
