"""Runs nginx and HAProxy on loopback, with the configurations that docs/operations/install.md shows."""

from __future__ import annotations

import os
import re
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from holdfast_chaos.cluster.layout import free_ports

from tests.certificates import Certificates
from tests.integration.example_programs import ROOT, need
from tests.integration.process_cluster import ProcessCluster, eventually

PAGE = ROOT / "docs/operations/install.md"
GRPC_HEADINGS = {"nginx": "nginx for gRPC", "haproxy": "HAProxy"}
NGINX_AROUND = """
daemon off; master_process off; pid nginx.pid; error_log stderr warn;
events {{}}
http {{
access_log off;
client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
{}
}}
"""


def _configuration(name: str, cluster: ProcessCluster, port: int, home: Path, heading: str) -> str:
    """Returns the block below the heading, with the addresses and files of this run."""
    section = PAGE.read_text().partition(f"\n### {heading}\n")[2]
    text = re.search(rf"```{name}\n(.*?)```", section, re.DOTALL)[1]
    for number, node in cluster.nodes.items():
        text = text.replace(f"cache-{number}:7400", node.address)
        text = re.sub(rf"({node.address}.* port )7500", rf"\g<1>{node.http.rpartition(':')[2]}", text)
    text = re.sub(r"(listen |bind ):?443", rf"\g<1>127.0.0.1:{port}", text)
    return text.replace("/etc/holdfast", str(home)).replace("cache.example.com", "localhost")


@contextmanager
def proxy(
    name: str,
    cluster: ProcessCluster,
    certificates: Certificates,
    home: Path,
    heading: str = "",
    prefix: str = "",
) -> Iterator[str]:
    """Gives its address. Raises Missing.

    home: a new folder, which also gets its log. prefix: a path, such as /cache, below which nginx serves all.
    """
    program = shutil.which(name, path=f"{os.environ['PATH']}:/usr/sbin")
    need(name, program)
    home.mkdir()
    shutil.copy(certificates.authority.bundle, home / "ca.crt")
    for stem, hosts in (("public", ("localhost", "127.0.0.1")), ("proxy", ())):
        tls = certificates.client(stem, hosts=hosts)
        (home / f"{stem}.pem").write_bytes(Path(tls.cert).read_bytes() + Path(tls.key).read_bytes())
    (port,) = free_ports(1)
    text, file = _configuration(name, cluster, port, home, heading or GRPC_HEADINGS[name]), home / "config"
    if prefix:
        text = text.replace("location / {", f"location {prefix}/ {{")
        text = text.replace("proxy_pass https://holdfast_web;", "proxy_pass https://holdfast_web/;")
    file.write_text(NGINX_AROUND.format(text) if name == "nginx" else text)
    flags = ("-e", "stderr", "-p", home, "-c", file) if name == "nginx" else ("-db", "-f", file)

    def listens() -> bool:
        assert process.poll() is None, (home / "log").read_text()
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with (
        (home / "log").open("w") as log,
        subprocess.Popen([program, *flags], stdout=log, stderr=log) as process,
    ):
        try:
            eventually(listens, f"{name} listens")
            yield f"127.0.0.1:{port}"
        finally:
            process.kill()
