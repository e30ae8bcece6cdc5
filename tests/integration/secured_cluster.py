"""Real nodes with TLS and rights. The certificate of the tests is that of the user admin."""

from __future__ import annotations

import json
import shlex
from contextlib import contextmanager

import holdfast
from click.testing import CliRunner
from holdfast_cli.app import root

from tests.certificates import Certificates, variables
from tests.integration.process_cluster import ProcessCluster, eventually


def invoked(cluster, line, status=0, environment=None):
    """Runs a command in this process, and returns click's result."""
    tls = cluster.nodes[1].tls
    given = {"HOLDFAST_ENDPOINTS": cluster.endpoints, **(variables(tls._asdict()) if tls else {})}
    given |= {"HOLDFAST_TOKEN": getattr(cluster, "token", ""), **(environment or {})}
    words = ["--timeout", "20s", *shlex.split(line)]
    done = CliRunner().invoke(root, words, env=given, catch_exceptions=False)
    assert status in (done.exit_code, None), done.output
    return done


def command(cluster, line, status=0, environment=None):
    """Runs a command in this process. Returns its JSON, or that of its error."""
    done = invoked(cluster, f"{line} -o json", status, environment)
    return json.loads(done.stderr.splitlines()[-1] if done.exit_code else done.stdout)


class SecuredCluster(ProcessCluster):
    """settings: further environment variables of the nodes, without HOLDFAST_."""

    token = ""
    run = command

    def __init__(self, home, nodes=3, certificates=None, **settings):
        self.certificates = certificates or Certificates(home / "certs")
        more = {f"HOLDFAST_{name}": value for name, value in settings.items()}
        super().__init__(home, nodes=nodes, environment=variables(self.certificates.node()) | more)
        self.tls = self.certificates.client("admin")
        for node in self.nodes.values():
            node.tls = self.tls

    def user(self, name, *rights):
        """Creates a user with a role of its name, and returns its token. rights: words of `role grant`."""
        self.run(f"role create {name}")
        for right in rights:
            self.run(f"role grant {name} {right}")
        self.run(f"user create {name} --role {name}")
        token = self.run(f"token create {name}")["secret"]
        self.settle()
        return token

    def settle(self):
        eventually(lambda: not self.run("auth status")["nodes_behind"], "all nodes have the rights")

    def connect(self, token, **settings):
        settings = {"timeout_s": 30, **settings}
        return holdfast.connect_blocking(self.endpoints, tls=self.tls, api_token=token, **settings)

    def audit(self):
        files = self.home.glob("node-*/data/audit.jsonl")
        return [json.loads(line) for file in files for line in file.read_text().split("\n")[:-1]]


def all_connected(cluster):
    def is_so():
        views = (command(cluster, f"node list --endpoints {node.address}") for node in cluster.nodes.values())
        return all(node["state"] == "up" for view in views for node in view)

    eventually(is_so, "all nodes are connected")


@contextmanager
def secured(home, nodes=3, kind=SecuredCluster, **settings):
    cluster = kind(home, nodes, **settings)
    try:
        cluster.start(init=True)
        all_connected(cluster)
        cluster.token = cluster.run("auth enable")["secret"]
        cluster.settle()
        yield cluster
    finally:
        cluster.close()
