"""The alerts give the same results when targets have the labels of Kubernetes's service discovery."""

from __future__ import annotations

import shutil
import subprocess

import pytest
import yaml

from tests.repo import chart
from tests.repo.sources import ROOT

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(
        shutil.which("promtool") is None, reason="promtool is not installed (Debian: prometheus)"
    ),
    pytest.mark.parametrize(
        "file", sorted((ROOT / "tests/repo").glob("alerts*.yaml")), ids=lambda file: file.stem
    ),
]

TARGET_LABELS = ("namespace", "node", "pod", "service", "container", "endpoint")


def with_target_labels(series: str) -> str:
    """As with `honor_labels`, a label that the series already has is kept."""
    instance = series.partition('instance="')[2].partition('"')[0]
    added = [f', {name}="k8s-{instance}"' for name in TARGET_LABELS if f'{name}="' not in series]
    return series.removesuffix("}") + "".join(added) + "}"


def without_target_labels(query: str) -> str:
    for name in TARGET_LABELS:
        query = f'label_replace({query}, "{name}", "", "{name}", "k8s-.*")'
    return query


def check_cases(cases: dict, folder) -> None:
    (folder / "cases.yaml").write_text(yaml.safe_dump(cases))
    done = subprocess.run(
        ["promtool", "test", "rules", folder / "cases.yaml"], capture_output=True, text=True, check=False
    )

    assert done.returncode == 0, done.stdout + done.stderr


def test_every_case_holds_with_the_labels_of_kubernetes(file, tmp_path):
    cases = yaml.safe_load(file.read_text())
    cases["rule_files"] = [str(chart.RULES)]
    for case in cases["tests"]:
        for given in case["input_series"]:
            given["series"] = with_target_labels(given["series"])
        for check in case["promql_expr_test"]:
            check["expr"] = without_target_labels(check["expr"])

    check_cases(cases, tmp_path)


def has_target(series: str) -> bool:
    """The machine of the CA exports its metrics itself, and HoldfastNothingScraped has no cluster."""
    return 'cluster="' in series and 'instance="ca"' not in series


def with_label(series: str, label: str) -> str:
    return f"{series.removesuffix('}')}, {label}}}"


@pytest.mark.extended
@pytest.mark.skipif(not chart.HELM, reason="helm is not installed")
def test_every_alert_of_the_chart_has_the_namespace_of_its_cluster(file, tmp_path):
    """The rules belong to a release in team-a, and also cover the clusters in team-b."""
    rules = chart.by_name(chart.render(chart.EVERY_OPTION, "--namespace=team-a"))["PrometheusRule/holdfast"]
    (tmp_path / "rules.yaml").write_text(yaml.safe_dump(rules["spec"]))
    cases = yaml.safe_load(file.read_text()) | {"rule_files": ["rules.yaml"]}
    for case in cases["tests"]:
        for given in case["input_series"]:
            if has_target(given["series"]):
                given["series"] = with_label(given["series"], 'kubernetes_namespace="team-b"')
        for sample in (each for check in case["promql_expr_test"] for each in check.get("exp_samples", ())):
            labels = sample["labels"].replace(' namespace="', ' holdfast_namespace="')
            route = (
                'namespace="team-b", kubernetes_namespace="team-b"'
                if has_target(labels)
                else 'namespace="team-a"'
            )
            sample["labels"] = with_label(labels, route)

    check_cases(cases, tmp_path)
