"""Validates the OpenAPI file, and lets schemathesis try it on a real node: `make fuzz-http`.

uv runs both tools apart, because schemathesis needs an older jsonschema-rs than the node.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path

from tests.integration.http_channel import HttpChannel
from tests.integration.process_cluster import running
from tests.repo.openapi import EXAMPLES

TOOLS = ("--with", "schemathesis==4.32.5", "--with", "openapi-spec-validator==0.9.0")
# The node would connect to the random addresses in these requests, or stop serving the other methods.
LEFT_OUT = (
    "Placement/JoinCluster",
    "Placement/AddNode",
    "Placement/DeleteNamespace",
    "Recovery/ApplyRecovery",
    "Recovery/StepRecovery",
)
TEXT = {"minLength": 1}
SOME = {"minItems": 1, "maxItems": 3}
PATCHES = ['{"brightness": 80}', '{"brightness": 40}', '{"net": {"mtu": 1400, "dns": null}}']
# Random requests would nearly all end at their first check. So in the schemas that match a pattern, these
# fields are required, with one of the values or within the bounds. None removes a field. Later lines win.
NARROWED = {
    r".*Request": {"namespace": ["default", "fleet"], "device": ["lamp", "pump"], "group": ["2", "3"]},
    r"(Get|Put|Delete|CompareAndSet|Increment|Touch|History)Request": {"key": {}},
    r"Key": {"namespace": ["default", "fleet"]},
    r"Key|PutRow|CompareText|TxnOperationText|ChangesWaitRequest": {"key": None, "keyText": TEXT},
    r"PutManyRequest": {"rows": SOME, "requestId": None},
    r"TxnRequest": {"txn": None, "txnText": {}, "requestId": None},
    r"TxnText": {"then": SOME},
    r"CompareText": {"revision": None, "exists": {}},
    r"TxnOperationText": {"valueText": {}, **dict.fromkeys(("get", "delete", "increment", "touch"))},
    r"(Devices|Groups|Rollouts).*Request": {"namespace": ["fleet"], "name": ["dim", "other"]},
    r"DevicesUpdateRequest": {"desired": PATCHES, "reported": None, "labels": None},
    r"DevicesSyncRequest": {"reported": PATCHES},
    r"DevicesSetSchemaRequest": {"schema": ["", '{"type": "object"}']},
    r"RolloutsStartRequest": {"plan": [{"desired": patch, "selection": {}} for patch in PATCHES]},
    r"GroupsApplyRequest": {
        "groups": [[{"name": "dim", "allDevices": True, "values": it}] for it in PATCHES]
    },
    r"RolloutsChangeRequest": {"action": {}, "ifCreatedMs": None},
    r"ChangesTakeRequest": {"consumer": ["copy"], "receipt": None, "refusals": None},
    r"SetNamespaceRequest": {"name": ["default", "fleet"], "dropConsumer": None},
    r"CreateNamespaceRequest": {"namespace": [{"name": "more"}], "dryRun": [True]},
    r"(Set|Delete)(User|Role)Request": {"name": ["anna", "ben"]},
    r"Create(Device)?TokenRequest": {"user": ["anna"]},
}
FURTHER = {
    "Placement/SetNamespace": {"name": "fleet", "setConsumer": {"name": "copy", "copies": True}},
    "Access/SetUser": {"name": "anna", "create": True},
}
HOOKS = """
import json, schemathesis
schemathesis.serializer.alias("application/x-ndjson", "application/json")
schemathesis.deserializer("application/x-ndjson")(lambda _, got: json.loads(got.content.splitlines()[0]))

@schemathesis.hook
def after_call(context, case, response):
    with open("statuses", "a") as file:
        print(case.path, response.status_code, file=file)
"""
CONFIG = """
hooks = "hooks.py"
warnings = false
suppress-health-check = ["all"]
generation.database = "none"
[checks]
# A schema cannot say all that makes a request valid, and proto3 accepts more than one form of a value.
positive_data_acceptance.enabled = false
negative_data_rejection.enabled = false
# A stream ends at its deadline, and a call to an absent group or node is unavailable.
not_a_server_error.expected-statuses = ["2xx", "3xx", "4xx", 503, 504]
"""


def narrow(schema, fields):
    """Applies a line of NARROWED."""
    properties = schema["properties"]
    for name in fields.keys() & properties.keys():
        schema["required"] = sorted({*schema.get("required", ()), name})
        if (allowed := fields[name]) is None:
            del properties[name]
            schema["required"].remove(name)
        else:
            properties[name] = {"enum": allowed} if isinstance(allowed, list) else properties[name] | allowed


def narrowed(document):
    """With names that exist, and without further fields, which also finds undeclared ones in responses."""
    for name in LEFT_OUT:
        del document["paths"][f"/holdfast.v1.{name}"]
    for name, schema in document["components"]["schemas"].items():
        if "properties" in schema:
            schema["additionalProperties"] = False
        for pattern, fields in NARROWED.items():
            if re.fullmatch(pattern, name):
                narrow(schema, fields)
    namespace, *_ = document["paths"]["/v1/namespaces/{namespace}/keys/{key}"]["parameters"]
    namespace["schema"]["enum"] = ["default", "fleet"]
    return document


def send_examples(web, document):
    """They create the namespace, keys, devices, rollout, consumer and user that random requests then meet."""
    for method, example in (EXAMPLES | FURTHER).items():
        (kind,) = document["paths"][f"/holdfast.v1.{method}"]["post"]["requestBody"]["content"]
        if kind == "application/json":
            answer = web.post(method, example, {"Connect-Timeout-Ms": "60000"})
            assert answer.status == 200, answer.body


def print_reach(lines):
    """How many requests got beyond validation. lines: a path and a status each."""
    sent = Counter(line.split()[0] for line in lines)
    done = Counter(path for path, status in map(str.split, lines) if int(status) < 400)
    never = " ".join(sorted(path.removeprefix("/holdfast.v1.") for path in sent.keys() - done.keys()))
    sys.stdout.write(f"{done.total()} of {sent.total()} requests succeeded, but none to: {never}\n")


def tool(folder, *words):
    uv = (sys.executable, "-m", "uv", "run", "--quiet", "--isolated", "--no-project", *TOOLS)
    return subprocess.run(
        [*uv, *words], cwd=folder, env={**os.environ, "NO_PROXY": "*"}, check=False
    ).returncode


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz.http_api", description=__doc__)
    parser.add_argument("--examples", default="100", help="of each method")
    options, further = parser.parse_known_args()  # the others are options of schemathesis
    with (
        tempfile.TemporaryDirectory() as name,
        running(folder := Path(name), nodes=1, environment={"HOLDFAST_WEB_MODE": "on"}) as cluster,
        HttpChannel(cluster.address(1)) as web,
    ):
        served = web.ask("GET", "/openapi.json")
        send_examples(web, served.json())
        (folder / "served.json").write_bytes(served.body)
        (folder / "narrowed.json").write_text(json.dumps(narrowed(served.json())))
        (folder / "hooks.py").write_text(HOOKS)
        (folder / "schemathesis.toml").write_text(CONFIG)
        status = tool(folder, "openapi-spec-validator", "served.json") or tool(
            folder, "schemathesis", "run", "narrowed.json", "--url", f"http://{cluster.address(1)}",
            "--header", "Connect-Timeout-Ms: 100", "--phases", "examples,fuzzing",
            "--max-examples", options.examples, "--max-redirects", "0", *further,
        )  # fmt: skip
        if (folder / "statuses").exists():
            print_reach((folder / "statuses").read_text().splitlines())
        log = (folder / "node-1/log").read_text()
        if "Traceback" in log or not cluster.nodes[1].is_ready():
            sys.exit(f"the node has a defect:\n{log[max(0, log.find('Traceback') - 500) :][:8000]}")
    return status


if __name__ == "__main__":
    raise SystemExit(main())
