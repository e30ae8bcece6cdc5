# Generated from deploy/helm/holdfast by `make manifests`.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-bootstrap
  labels: {app.kubernetes.io/name: holdfast-bootstrap}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: holdfast-bootstrap
  labels: {app.kubernetes.io/name: holdfast-bootstrap}
data:
  bootstrap.py: |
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
  name: holdfast-bootstrap
  labels: {app.kubernetes.io/name: holdfast-bootstrap}
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-record], verbs: [get, create, patch]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-bootstrap], verbs: [get]}
  - {apiGroups: [""], resources: [pods], resourceNames: [holdfast-1, holdfast-2, holdfast-3], verbs: [get, delete]}
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [holdfast], verbs: [get]}
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    resourceNames: [data-holdfast-1, data-holdfast-2, data-holdfast-3]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-bootstrap
  labels: {app.kubernetes.io/name: holdfast-bootstrap}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: holdfast-bootstrap}
subjects:
  - {kind: ServiceAccount, name: holdfast-bootstrap}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: holdfast-bootstrap
  labels: {app.kubernetes.io/name: holdfast-bootstrap}
  annotations:
    argocd.argoproj.io/hook: Sync
spec:
  template:
    metadata:
      labels:
        app.kubernetes.io/name: holdfast-bootstrap
    spec:
      restartPolicy: OnFailure
      serviceAccountName: holdfast-bootstrap
      enableServiceLinks: false  # they would add variables named HOLDFAST_*
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch  # or every start would open the data to the group
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: bootstrap
          image: holdfast:0.8.0
          command: [python, /etc/holdfast/scripts/bootstrap.py]
          terminationMessagePolicy: FallbackToLogsOnError
          env:
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: HOLDFAST_TLS_CA, value: /etc/holdfast/tls/ca.crt}
            - {name: HOLDFAST_TLS_CERT, value: /etc/holdfast/tls/tls.crt}
            - {name: HOLDFAST_TLS_KEY, value: /etc/holdfast/tls/tls.key}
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
          configMap: {name: holdfast-bootstrap}
        - name: tls  # optional, because the Job may have nothing to ask the nodes
          secret: {secretName: "holdfast-admin", defaultMode: 0440, optional: true}
