"""Makes Grafana's JSON files from deploy/grafana/source.yaml. `make docs` runs it.

The files have no `__inputs`, which only an upload fills in. Their data source is a variable instead, so they
can also be provisioned.
"""

from __future__ import annotations

import json
import re
import string

import yaml

from tests.repo import runbooks
from tests.repo.sources import ROOT

FOLDER = ROOT / "deploy/grafana/dashboards"
SOURCE = yaml.safe_load((ROOT / "deploy/grafana/source.yaml").read_text())
DATA_SOURCE = {"type": "prometheus", "uid": "${datasource}"}
SCHEMA_VERSION = 39  # Grafana 10.4; later versions migrate it
GRID_WIDTH, FIGURE_HEIGHT, CHART_HEIGHT = 24, 4, 8
METRIC = re.compile(r"\b(holdfast_\w+|process_\w+|up|ALERTS)\b(?:\{(.*?)\})?")
# The series whose labels are the choices of each variable. `up` exists also while all nodes are down.
CHOICES = {"cluster": 'up{job="holdfast"}', "namespace": 'holdfast_namespace_evicts{cluster="$cluster"}'}


# A sum over the leaders is too small unless it has every shard. So it is left out for such a namespace.
UNCOUNTED = (
    "sum by (namespace) (holdfast_namespace_led_shards) < max by (namespace) (holdfast_namespace_shards)"
)


def restricted(query: str, variables: list[str]) -> str:
    """The query as Grafana sends it, with each metric restricted to the variables."""
    matchers = [f'{name}="${name}"' for name in variables]

    def selector(found: re.Match) -> str:
        return found[1] + "{" + ", ".join(filter(None, [*matchers, found[2]])) + "}"

    query = query.replace("$uncounted", f"({UNCOUNTED})")
    return METRIC.sub(selector, query).replace("[$rate]", "[$__rate_interval]")


def description(spec: dict) -> str:
    """With the commands of the runbook, which help also where its link is not set up."""
    if "alert" not in spec:
        return spec["about"]
    commands = f"```sh\nholdfast cluster health\n{runbooks.commands_of(spec['alert'])}```"
    return f"{spec['about']}\n\nIf **{spec['alert']}** fires:\n\n{commands}"


def panel(title: str, spec: dict, variables: list[str]) -> dict:
    """What figures and charts have in common."""
    steps = [{"color": "text", "value": None}]
    if "red" in spec:
        steps = [{"color": "green", "value": None}, {"color": "red", "value": spec["red"]}]
    defaults = {
        "unit": spec.get("unit", "short"),
        "min": 0,
        "noValue": spec.get("empty", "No data"),
        "thresholds": {"mode": "absolute", "steps": steps},
    }
    links = []
    if alert := spec.get("alert"):
        url = f"${{repository:raw}}/{runbooks.PAGE}#{alert.lower()}"
        links.append({"title": f"Runbook: {alert}", "url": url, "targetBlank": True})
    queries = spec.get("queries") or {title: spec["query"]}
    return {
        "title": title,
        "description": description(spec),
        "datasource": DATA_SOURCE,
        "links": links,
        "fieldConfig": {"defaults": defaults, "overrides": []},
        "targets": [
            {"refId": letter, "expr": restricted(query, variables), "legendFormat": legend}
            for letter, (legend, query) in zip(string.ascii_uppercase, queries.items(), strict=False)
        ],
    }


def figure(title: str, spec: dict, variables: list[str]) -> dict:
    """Its query is instant: the last value of a range would stay after the nodes have fallen silent."""
    made = panel(title, spec, variables)
    made["targets"][0] |= {"instant": True, "range": False}
    made["fieldConfig"]["defaults"]["color"] = {"mode": "thresholds"}
    options = {"reduceOptions": {"calcs": ["last"]}, "colorMode": "value", "graphMode": "none"}
    return {"type": "stat", **made, "options": options}


def chart(title: str, spec: dict, variables: list[str]) -> dict:
    made = panel(title, spec, variables)
    made["fieldConfig"]["defaults"] |= {
        "color": {"mode": "palette-classic"},
        "custom": {"fillOpacity": 8, "thresholdsStyle": {"mode": "dashed" if "red" in spec else "off"}},
    }
    options = {
        "legend": {"showLegend": True, "displayMode": "list", "placement": "bottom"},
        "tooltip": {"mode": "multi", "sort": "desc"},
    }
    return {"type": "timeseries", **made, "options": options}


def laid_out(spec: dict) -> list[dict]:
    """The figures in one line, then each row with up to three charts in a line."""
    variables = spec["variables"]
    lines = [(FIGURE_HEIGHT, [figure(*each, variables) for each in spec["figures"].items()])]
    for title, specs in spec["rows"].items():
        charts = [chart(*each, variables) for each in specs.items()]
        lines.append((1, [{"type": "row", "title": title, "collapsed": False, "panels": []}]))
        lines += [(CHART_HEIGHT, charts[first : first + 3]) for first in range(0, len(charts), 3)]
    panels, top = [], 0
    for height, line in lines:
        width = GRID_WIDTH // len(line)
        for column, made in enumerate(line):
            place = {"x": column * width, "y": top, "w": width, "h": height}
            panels.append({"id": len(panels) + 1, **made, "gridPos": place})
        top += height
    return panels


def variable(name: str) -> dict:
    return {
        "type": "query",
        "name": name,
        "label": name.title(),
        "datasource": DATA_SOURCE,
        "query": f"label_values({CHOICES[name]}, {name})",
        "refresh": 2,  # when the time range changes
        "sort": 1,  # alphabetical
    }


def dashboard(name: str) -> dict:
    spec = SOURCE[name]
    source = {
        "type": "datasource",
        "name": "datasource",
        "label": "Data source",
        "query": "prometheus",
        "refresh": 1,
    }
    repository = {
        "type": "textbox",
        "name": "repository",
        "label": "Runbooks at",
        "description": "The address of your copy of Holdfast's repository, for the links to runbooks.",
        "query": "https://git.example.com/holdfast/blob/main",
    }
    others = {"type": "dashboards", "title": "Holdfast", "tags": ["holdfast"], "includeVars": True}
    return {
        "uid": f"holdfast-{name}",
        "title": f"Holdfast / {spec['title']}",
        "description": spec["about"],
        "tags": ["holdfast"],
        "schemaVersion": SCHEMA_VERSION,
        "time": {"from": "now-1h", "to": "now"},
        "refresh": "30s",
        "graphTooltip": 1,  # one crosshair for all charts
        "links": [{**others, "keepTime": True}],
        "templating": {"list": [source, *map(variable, spec["variables"]), repository]},
        "panels": laid_out(spec),
    }


def text_of(name: str) -> str:
    return json.dumps(dashboard(name), indent=2) + "\n"


if __name__ == "__main__":
    for each in SOURCE:
        (FOLDER / f"{each}.json").write_text(text_of(each))
