# Generated from deploy/helm/holdfast by `make manifests`.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-roll
  labels: {app.kubernetes.io/name: holdfast-roll}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: holdfast-roll
  labels: {app.kubernetes.io/name: holdfast-roll}
data:
  roll.py: |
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
  cluster.py: |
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
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-roll
  labels: {app.kubernetes.io/name: holdfast-roll}
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [holdfast], verbs: [get]}
  - {apiGroups: [policy], resources: [poddisruptionbudgets], resourceNames: [holdfast], verbs: [get]}
  - {apiGroups: [batch], resources: [jobs], resourceNames: [holdfast-bootstrap], verbs: [get]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-record], verbs: [get, create, patch]}
  # There are spare names, so that you can raise `replicas` without Helm.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get]
    resourceNames: &pods
      - holdfast-1
      - holdfast-2
      - holdfast-3
      - holdfast-4
      - holdfast-5
      - holdfast-6
      - holdfast-7
      - holdfast-8
      - holdfast-9
      - holdfast-10
      - holdfast-11
      - holdfast-12
      - holdfast-13
      - holdfast-14
      - holdfast-15
      - holdfast-16
  - {apiGroups: [""], resources: [pods/eviction], verbs: [create], resourceNames: *pods}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-roll
  labels: {app.kubernetes.io/name: holdfast-roll}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: holdfast-roll}
subjects:
  - {kind: ServiceAccount, name: holdfast-roll}
---
# This never runs by itself. It is the template from which roll.sh creates its Job.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: holdfast-roll
  labels: {app.kubernetes.io/name: holdfast-roll}
spec:
  suspend: true
  schedule: "@yearly"
  jobTemplate:
    spec:
      backoffLimit: 0
      podFailurePolicy:
        rules:
          - action: Ignore  # if this pod is itself evicted, another one continues
            onPodConditions: [{type: DisruptionTarget, status: "True"}]
      template:
        metadata:
          labels:
            app.kubernetes.io/name: holdfast-roll
        spec:
          restartPolicy: Never
          serviceAccountName: holdfast-roll
          enableServiceLinks: false  # they would add variables named HOLDFAST_*
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            runAsGroup: 10001
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch  # or every start would open the data to the group
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: roll
              image: holdfast:0.8.0
              command: [python, /etc/holdfast/scripts/roll.py]
              terminationMessagePolicy: FallbackToLogsOnError
              env:
                - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
                - {name: HOLDFAST_TLS_CA, value: /etc/holdfast/tls/ca.crt}
                - {name: HOLDFAST_TLS_CERT, value: /etc/holdfast/tls/tls.crt}
                - {name: HOLDFAST_TLS_KEY, value: /etc/holdfast/tls/tls.key}
                - {name: BOOTSTRAP_JOB, value: "holdfast-bootstrap"}
                - {name: WAIT_S, value: "900"}
                - {name: ZONE_LABEL, value: ""}
              resources:
                requests: {cpu: 100m, memory: 128Mi}
                limits: {memory: 512Mi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: scripts, mountPath: /etc/holdfast/scripts, readOnly: true}
                - {name: tls, mountPath: /etc/holdfast/tls, readOnly: true}
          volumes:
            - name: scripts
              configMap: {name: holdfast-roll}
            - name: tls  # optional, because the Job may have nothing to ask the nodes
              secret: {secretName: "holdfast-tls", defaultMode: 0440, optional: true}
