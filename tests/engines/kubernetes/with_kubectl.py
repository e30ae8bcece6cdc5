"""The scenarios that begin with the plain manifests."""

from __future__ import annotations

from pathlib import Path

from holdfast_chaos.cluster import releases

from tests.engines.kubernetes.control_plane import get, kubectl
from tests.engines.kubernetes.site import (
    INSTALL,
    PODS,
    ROLLBACK,
    STRICT,
    UPGRADE,
    Site,
    create_tls_secret,
    expect_refusal,
)
from tests.engines.steps import DEPLOY, run

MANIFESTS = DEPLOY / "kubernetes"


def _apply(folder: Path = MANIFESTS) -> None:
    kubectl("apply", *STRICT, "-k", folder)
    kubectl("wait", "--for=delete", "--timeout=10m", "job/holdfast-bootstrap")


def _install_old_manifests(site: Site, folder: Path) -> None:
    create_tls_secret("tls")
    create_tls_secret("admin")
    releases.unpack(releases.LATEST, folder, ["deploy"])
    _apply(folder / "deploy/kubernetes")
    site.wait_until_ready()


def _versions(site: Site) -> set[str]:
    return {node["version"] for node in site.holdfast("node", "list")}


def manifests(site: Site) -> None:
    """Upgrades the latest release with apply and roll.sh, installs anew, and applies again."""
    _install_old_manifests(site, Path("applied"))
    old = _versions(site)
    with site.writing():
        with site.step("the manifests apply over those of the release, and restart nothing"), site.stopping():
            _apply()
            assert get("configmap/holdfast-record")["data"]["bootstrap"] == "done"
            for file in ("kubernetes/worker.yaml", "backup/cronjob.yaml"):
                kubectl("apply", "-f", f"applied/deploy/{file}")
                kubectl("apply", *STRICT, "-f", DEPLOY / file)
        with site.step("without the disruption budget, roll.sh stops no pod"), site.stopping():
            kubectl("delete", "pdb", "holdfast")
            expect_refusal("poddisruptionbudgets/holdfast", "env", "WAIT_S=20", MANIFESTS / "roll.sh")
            _apply()
        with site.step("roll.sh replaces the pods of the release one at a time"), site.stopping(3, 2, 1):
            assert run(MANIFESTS / "roll.sh").count("Replacing") == len(PODS)
            assert _versions(site).isdisjoint(old)
    site.reset()
    with site.step("the first apply bootstraps"):
        create_tls_secret("tls")
        create_tls_secret("admin")
        _apply()
        site.wait_until_ready()
    with site.step("a second apply does not, even after all volumes are lost"):
        kubectl("delete", "statefulset", "holdfast")
        kubectl("delete", "pvc", "--all")
        _apply()
        site.expect_empty_nodes()


def adoption(site: Site) -> None:
    """Lets Helm take over the latest release's manifests, upgrades, rolls back, and enlarges the volumes."""
    _install_old_manifests(site, Path("adopted"))
    old = _versions(site)
    old_image = f"--set=image.tag={releases.LATEST}"
    is_helm_3 = run("helm", "version", "--short").startswith("v3")
    with site.writing():
        with site.step("Helm adopts the objects of the release, and restarts nothing"), site.stopping():
            run(*INSTALL, old_image, "--take-ownership", *([] if is_helm_3 else ["--server-side=false"]))
        with site.step("helm upgrade replaces the pods of the release one at a time"), site.stopping(3, 2, 1):
            run(*UPGRADE, "--reset-values")
            assert _versions(site).isdisjoint(old)
        with (
            site.step("helm rollback returns to the release, in whose image the hooks run"),
            site.stopping(3, 2, 1),
        ):
            run(*ROLLBACK)
            assert _versions(site) == old
        with site.step("the guide's commands ask for larger volumes, and keep the pods"), site.stopping():
            enlarge = (*UPGRADE, old_image, "--set=storage.size=20Gi")
            expect_refusal("Enlarge the volumes", *enlarge)
            patch = '{"spec": {"resources": {"requests": {"storage": "20Gi"}}}}'
            kubectl("patch", "pvc", *(f"data-{pod}" for pod in PODS), "--patch", patch)
            kubectl("delete", "statefulset", "holdfast", "--cascade=orphan")
            run(*enlarge)
            (claim,) = get("sts/holdfast")["spec"]["volumeClaimTemplates"]
            assert claim["spec"]["resources"]["requests"] == {"storage": "20Gi"}
