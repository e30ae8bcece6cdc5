"""Renders the Helm chart. As a program (`make manifests`), it rewrites the generated files."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from pathlib import Path

import yaml

from tests.repo.sources import ROOT

CHART = ROOT / "deploy/helm/holdfast"
# .ci/tools installs it.
HELM = shutil.which("helm", path=ROOT / ".cache/helm/bin") or shutil.which("helm")
RULES = ROOT / "deploy/prometheus-rules.yaml"
HEADER = "# Generated from deploy/helm/holdfast by `make manifests`.\n"
EVERY_OPTION = {
    "processes": 2,
    "zones": {"enabled": True},
    "tls": {
        "caBundle": {"configMapName": "trusted"},
        "certManager": {"enabled": True, "issuerRef": {"name": "holdfast"}},
    },
    "monitoring": {
        "labels": {"release": "prometheus"},
        "serviceMonitor": {"enabled": True},
        "prometheusRule": {"enabled": True},
    },
    "networkPolicy": {
        "enabled": True,
        "monitoring": [{"podSelector": {"matchLabels": {"app": "prometheus"}}}],
    },
    "worker": {"enabled": True},
    "backup": {"enabled": True, "location": "s3://BUCKET/holdfast"},
}


class HelmError(Exception):
    """Helm has refused the chart or its values."""


def helm(*words: str | Path, text: str = "") -> str:
    if HELM is None:
        raise SystemExit("helm is missing: install it, or run .ci/tools")
    ended = subprocess.run([HELM, *words], input=text, capture_output=True, text=True, check=False)
    if ended.returncode:
        raise HelmError(ended.stdout + ended.stderr)
    return ended.stdout


def by_name(text: str) -> dict[str, dict]:
    return {f"{each['kind']}/{each['metadata']['name']}": each for each in yaml.safe_load_all(text) if each}


def render(values: dict, *options: str, chart: Path = CHART) -> str:
    target = ("--namespace=holdfast", "--kube-version=1.31.0")
    return helm("template", "holdfast", chart, *target, "--values=-", *options, text=json.dumps(values))


def scrape_job(endpoint: dict, targets: dict[str, str], namespace: str) -> dict:
    """Translates a monitor's endpoint as the Prometheus Operator does. targets: pod names by address."""
    return {
        "job_name": endpoint["port"],
        "scrape_interval": endpoint["interval"],
        "honor_labels": endpoint["honorLabels"],
        "static_configs": [
            {"targets": [target], "labels": {"__meta_kubernetes_pod_name": pod, "namespace": namespace}}
            for target, pod in targets.items()
        ],
        "relabel_configs": [
            {re.sub("([A-Z])", r"_\1", key).lower(): value for key, value in rule.items()}
            for rule in endpoint["relabelings"]
        ],
    }


def _by_template(values: dict) -> dict[str, str]:
    documents: dict[str, list[str]] = {}
    for part in render(values, "--no-hooks").split("---\n# Source: holdfast/templates/")[1:]:
        name, _, text = part.partition("\n")
        documents.setdefault(name, []).append(re.sub(r"(?m) +$", "", text).strip() + "\n")
    return {name: HEADER + "---\n".join(texts) for name, texts in documents.items()}


def plain_manifests() -> dict[Path, str]:
    """The text of each generated file. kustomization.yaml replaces the image `holdfast`."""
    texts = _by_template({"image": {"repository": "holdfast"}, "worker": {"enabled": True}})
    # These have never named a namespace, so that kustomization.yaml or kubectl can choose one.
    files = {
        ROOT / "deploy/kubernetes" / name: text.replace('\n  namespace: "holdfast"', "")
        for name, text in texts.items()
    }
    files[ROOT / "deploy/backup/cronjob.yaml"] = _by_template({"backup": EVERY_OPTION["backup"]})[
        "backup.yaml"
    ]
    return files


def copied_rules() -> dict[Path, str]:
    """The chart's copy of the alert rules. Flux would drop a symbolic link."""
    return {CHART / "files" / RULES.name: f"# Copied from deploy/ by `make manifests`.\n{RULES.read_text()}"}


if __name__ == "__main__":
    for file, text in (copied_rules() | plain_manifests()).items():
        file.write_text(text)
