"""Runs the chart and the manifests against a real control plane, with real nodes under a stand-in kubelet.

The nodes run the last commit, and deploy/ is used as it is. It needs root. It all happens in new namespaces
for the network, mounts and processes, so no other cluster can be reached, and nothing stays behind.
"""

from __future__ import annotations

import argparse
import json
import os
import sys
import tempfile
from pathlib import Path

import yaml
from holdfast_chaos.cluster import releases

from tests.engines.kubernetes import control_plane, operators
from tests.engines.kubernetes.kubelet import Kubelet
from tests.engines.kubernetes.site import CHART, DOMAIN, Site
from tests.engines.kubernetes.with_helm import members, restores, retries, upgrades
from tests.engines.kubernetes.with_kubectl import adoption, manifests
from tests.engines.kubernetes.with_options import options
from tests.engines.steps import Steps, from_conda_forge, require, run
from tests.repo import chart

SCENARIOS = {
    scenario.__name__: scenario
    for scenario in (upgrades, retries, members, restores, manifests, adoption, options)
}


def build_images() -> dict[str, dict[str, str]]:
    """In the image `crashing`, the command line works but a node exits at once."""
    current = yaml.safe_load((chart.CHART / "Chart.yaml").read_text())["appVersion"]
    images = {}
    for tag, commit in ((releases.LATEST, releases.LATEST), (current, "HEAD")):
        releases.unpack(commit, Path("images", tag), releases.PACKAGE_FOLDERS)
        images[tag] = releases.importing_from(Path("images", tag))
        # A node takes its version from the metadata of the installed package.
        installed = Path("images", tag, "client", f"holdfast_cache-{tag}.dist-info")
        installed.mkdir()
        (installed / "METADATA").write_text(f"Name: holdfast-cache\nVersion: {tag}\n")
    run(sys.executable, "-m", "compileall", "-q", "images")
    return images | {"crashing": images[current] | {"HOLDFAST_LOG_LEVEL": "no-such-level"}}


def run_scenarios(steps: Steps, names: list[str]) -> None:
    with steps.step("the chart passes helm lint, and can be packaged") as seen:
        seen["helm"] = run("helm", "version", "--short").strip()
        run("helm", "lint", "--strict", chart.CHART)
        run("helm", "package", chart.CHART)
        next(Path().glob("holdfast-*.tgz")).rename(CHART)
    with steps.step("the API server, the controllers and the scheduler run") as seen:
        control_plane.start(steps.folder)
        seen["version"] = json.loads(run("kubectl", "version", "-o", "json"))["serverVersion"]["gitVersion"]
    run("holdfast", "certs", "ca")
    run("holdfast", "certs", "node", "--file", "tls", f"*.{DOMAIN}", "holdfast.holdfast.svc", DOMAIN)
    run("holdfast", "certs", "client", "admin")
    site = Site(steps, Kubelet(build_images(), steps.folder))
    for name in names:
        site.reset()
        SCENARIOS[name](site)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=SCENARIOS, default=[], help="default: all scenarios")
    parser.add_argument("--helm", choices=["3", "4"], default="4", help="Helm's major version")
    arguments = parser.parse_args()
    if os.geteuid():
        raise SystemExit("it needs root, for its namespaces")
    require(ip="iproute2", openssl="openssl", pgrep="procps", go="golang-go", prometheus="prometheus")
    programs = [
        Path(sys.executable).parent,
        from_conda_forge("kubernetes", "kubernetes-server", "kubernetes-client", "etcd"),
        from_conda_forge(f"helm-{arguments.helm}", f"kubernetes-helm={arguments.helm}"),
        from_conda_forge("bubblewrap", "bubblewrap"),
    ]
    if os.getpid() != 1:
        operators.download_definitions()
        isolated = ["unshare", "--net", "--mount-proc", "--pid", "--kill-child"]
        os.execvp(isolated[0], [*isolated, sys.executable, "-m", __package__, *sys.argv[1:]])
    run("mount", "-t", "tmpfs", "tmpfs", "/run")  # for the names of the pods' network namespaces
    steps = Steps("-".join(["kubernetes", *arguments.only]))
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        os.chdir(folder)
        path = os.pathsep.join([*map(str, programs), os.environ["PATH"]])
        os.environ.clear()
        os.environ.update(PATH=path, HOME=folder, KUBECONFIG=f"{folder}/config")
        run_scenarios(steps, arguments.only or list(SCENARIOS))


if __name__ == "__main__":
    main()
