"""The scenarios of a Helm release with the default values."""

from __future__ import annotations

import signal
from concurrent.futures import ThreadPoolExecutor

from tests.engines.kubernetes.control_plane import api, create, get, kubectl
from tests.engines.kubernetes.site import (
    CHART,
    DOMAIN,
    INSTALL,
    ROLLBACK,
    SOCKET,
    UPGRADE,
    Site,
    connect,
    create_secret,
    create_tls_secret,
    expect_refusal,
    wait_until,
)
from tests.engines.steps import run


def upgrades(site: Site) -> None:
    """Installs, upgrades and rolls back, also with a pod down and with bad images."""
    create_tls_secret("tls")
    create_tls_secret("admin")
    with site.step("helm install --wait bootstraps a cluster, under the policy `restricted`"):
        run(*INSTALL)
        assert _recorded().get("bootstrap") == "done"
        assert all(node["replicas"] for node in site.holdfast("node", "list"))
        expect_refusal(
            "violates PodSecurity", "kubectl", "run", "ordinary", "--image=any", "--dry-run=server"
        )
    with site.writing():
        _upgrade_and_roll_back(site)
        _survive_bad_releases(site)
        _upgrade_during_maintenance(site)


def retries(site: Site) -> None:
    """Retries a failed first installation in both ways that Flux has, on a single machine."""
    values = (
        "--wait-for-jobs",
        "--set=separateMachines=preferred,serviceAccount.create=true,image.pullPolicy=Never",
        r"--set=nodeSelector.kubernetes\.io/hostname=machine-a1",
    )
    with site.step("without its secrets, an installation fails, and so does the next after an uninstall"):
        expect_refusal("INSTALLATION FAILED", *INSTALL, *values, "--timeout=40s")
        site.wait_for_log("holdfast-bootstrap", "has not started")
        _uninstall(site)
        expect_refusal("INSTALLATION FAILED", *INSTALL, *values, "--timeout=40s", "--set=image.tag=crashing")
        assert "bootstrap" not in _recorded()
    with site.step("an upgrade replaces the pods that crash, but has a wrong certificate of admin"):
        create_tls_secret("tls")
        create_secret("holdfast-admin", "certs/ca.crt,certs/tls.crt,certs/tls.key")
        wait_until(lambda: all(pod.restarts for pod in site.kubelet.pods().values()), "the nodes crash")
        expect_refusal("UPGRADE FAILED", *UPGRADE, *values, "--timeout=15s")
        site.wait_for_log("holdfast-bootstrap", "`holdfast cluster init --wait 2m` failed")
    with site.step("the next upgrade, with the right certificate, bootstraps"):
        create_secret("corrected", "certs/ca.crt,tls.crt=certs/admin.crt,tls.key=certs/admin.key")
        values += ("--set=tls.adminSecretName=corrected",)
        run(*UPGRADE, *values)
        assert {pod.spec["nodeName"] for pod in site.kubelet.pods().values()} == {"machine-a1"}
        with connect() as client:
            client.put("kept", b"yes")
    with (
        site.step("another size or class of the volumes is refused, but not another spelling"),
        site.stopping(),
    ):
        expect_refusal("Enlarge the volumes", *UPGRADE, *values, "--set=storage.size=20Gi")
        expect_refusal("cannot change its class", *UPGRADE, *values, "--set=storage.className=test")
        run(*UPGRADE, *values, "--set=storage.size=10240Mi")
        assert not get("jobs", "--selector=app.kubernetes.io/name=holdfast-bootstrap")["items"]


def _recorded() -> dict[str, str]:
    return api().get("/namespaces/holdfast/configmaps/holdfast-record").json().get("data", {})


def members(site: Site) -> None:
    """Upgrades while a lost volume is being replaced, and scales up and down."""
    create_tls_secret("tls")
    create_tls_secret("admin")
    run(*INSTALL)
    with site.writing():
        _upgrade_with_an_empty_volume(site)
        _scale(site)


def _upgrade_and_roll_back(site: Site) -> None:
    with site.step("helm upgrade with a pod down replaces that pod first"), site.stopping(2, 3, 1):
        pod = site.kubelet.pods()["holdfast-2"]
        pod.is_held = True
        pod.send(signal.SIGKILL)
        site.wait_until_ready(2)
        run(*UPGRADE, "--set=podAnnotations.change=first")
    with (
        site.step("helm rollback replaces one pod at a time, and does not bootstrap"),
        site.stopping(3, 2, 1),
    ):
        run(*ROLLBACK)
        site.wait_for_log("holdfast-bootstrap", "Not bootstrapping")
        assert {node["standing"] for node in site.holdfast("node", "list")} == {"serving"}


def _survive_bad_releases(site: Site) -> None:
    with site.step("a missing image or another cluster name changes nothing"), site.stopping():
        before = get("sts/holdfast")["spec"]
        expect_refusal("pre-upgrade hooks failed", *UPGRADE, "--set=image.tag=missing", "--timeout=15s")
        expect_refusal("cannot be renamed", *UPGRADE, "--set=clusterId=other")
        assert get("sts/holdfast")["spec"] == before
    with (
        site.step("an image whose nodes crash costs one pod, and helm rollback repairs it"),
        site.stopping(3, 3),
    ):
        expect_refusal("not ready: holdfast-3", *UPGRADE, "--set=image.tag=crashing,roll.waitSeconds=45")
        run(*ROLLBACK, "3")
        assert {node["standing"] for node in site.holdfast("node", "list")} == {"serving"}


def _upgrade_during_maintenance(site: Site) -> None:
    with site.step("an upgrade that changes no pod passes with a pod down, if that one is cordoned"):
        pod, upgrade = site.kubelet.pods()["holdfast-3"], ("helm", "upgrade", "holdfast", CHART)
        site.administer("node", "cordon", f"holdfast-3.{DOMAIN}")
        pod.is_held = True
        pod.send(signal.SIGKILL)
        site.wait_until_ready(2)
        run(*upgrade, "--reuse-values", "--set=roll.waitSeconds=10")
        site.administer("node", "uncordon", f"holdfast-3.{DOMAIN}", "--no-wait")
        expect_refusal("not ready: holdfast-3", *upgrade, "--reuse-values")
        pod.is_held = False
        site.wait_until_ready()


def _scale(site: Site) -> None:
    with (
        site.step("a fourth pod joins, and neither upgrade nor rollback stops it undrained"),
        site.stopping(),
    ):
        run(*UPGRADE, "--reuse-values", "--set=replicas=4")
        expect_refusal("holdfast node drain", *UPGRADE, "--reuse-values", "--set=replicas=3")
        expect_refusal("holdfast node drain", *ROLLBACK, "2")
        run(*ROLLBACK, "3")  # Helm leaves a refused rollback pending, which blocks upgrades
    with site.step("once its nodes are drained and removed, it may go"), site.stopping(4):
        site.administer("node", "drain", f"holdfast-4.{DOMAIN}", "--wait")
        site.administer("node", "remove", f"holdfast-4.{DOMAIN}")
        run(*UPGRADE, "--reuse-values", "--set=replicas=3")
        wait_until(lambda: "holdfast-4" not in site.kubelet.pods(), "the pod has gone")


def _upgrade_with_an_empty_volume(site: Site) -> None:
    with site.step("while a ready pod still lacks its data, helm upgrade stops no other pod"):
        site.administer("plan", "pause", "--all")
        kubectl("delete", "pvc", "data-holdfast-2", "--wait=false")
        kubectl("delete", "pod", "holdfast-2")
        site.wait_until_ready()
        with ThreadPoolExecutor() as pool:
            with site.stopping():
                upgrade = pool.submit(run, *UPGRADE, "--set=podAnnotations.change=second")
                site.wait_for_log("holdfast-roll", "majority")
            with site.stopping(3, 2, 1):
                site.administer("plan", "resume", "--all")
                upgrade.result()


def restores(site: Site) -> None:
    """Interrupts the bootstrap, reinstalls, and restores the objects and a backup onto empty volumes."""
    create_tls_secret("tls")
    create_tls_secret("admin")
    with site.step(
        "a bootstrap that is killed after it has written the record is finished by its next attempt"
    ):
        run("helm", "install", "holdfast", CHART, "--no-hooks")
        wait_until(lambda: "bootstrap" in _recorded(), "the attempt is recorded")
        (job,) = site.kubelet.pods("holdfast-bootstrap").values()
        job.send(signal.SIGKILL)
        interrupted = get("configmap/holdfast-record")
        assert interrupted["data"]["bootstrap"].startswith("started")
        kubectl("wait", "--for=condition=Complete", "--timeout=10m", "job/holdfast-bootstrap")
        site.wait_until_ready()
    with connect() as client:
        client.put("kept", b"yes")
    site.administer("backup", "create", "backups")
    with site.step("uninstalling and installing again keeps the data"):
        _uninstall(site)
        run(*INSTALL)
        site.wait_for_log("holdfast-bootstrap", "Not bootstrapping")
        _check_key()
    with site.step("without the volumes, installing again fails and does not bootstrap"):
        _uninstall(site)
        kubectl("delete", "pvc", "--all")
        expect_refusal("If the volumes are empty", *INSTALL, "--set=roll.waitSeconds=10")
        _expect_no_bootstrap(site)
    with site.step("objects restored from the moment of the interruption do not bootstrap empty volumes"):
        site.reset()
        create_tls_secret("tls")
        create_tls_secret("admin")
        create(interrupted | {"metadata": {"name": "holdfast-record"}})
        # Like Argo CD, this renders the chart as an installation and without `lookup`.
        kubectl("apply", "-f", "-", text=run("helm", "template", "holdfast", CHART, "--no-hooks"))
        _expect_no_bootstrap(site)
    with site.step("the guide's commands then restore a backup"):
        site.holdfast("cluster", "init", "--restore", SOCKET)
        site.administer("backup", "restore", "backups")
        _check_key()


def _uninstall(site: Site) -> None:
    run("helm", "uninstall", "holdfast")
    wait_until(lambda: not site.kubelet.pods(), "the pods have stopped")


def _expect_no_bootstrap(site: Site) -> None:
    kubectl("wait", "--for=condition=Complete", "--timeout=10m", "job/holdfast-bootstrap")
    site.expect_empty_nodes()


def _check_key() -> None:
    with connect() as client:
        assert client.get("kept").value == b"yes"
