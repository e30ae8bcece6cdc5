"""JSON calls and the console behind nginx, with the configuration of docs/operations/install.md.

It idles for five minutes, so it runs only by name: `pytest tests/conformance/idle_proxy.py`.
"""

from __future__ import annotations

import shutil
import ssl
import time
from urllib.request import Request, urlopen

import pytest
from playwright.sync_api import expect

from tests.certificates import Certificates
from tests.conformance.proxies import proxy
from tests.console.browser import launched, log_in, new_page
from tests.integration.secured_cluster import secured

PAUSES_S = (0, 90, 210)  # nginx closes its connections to the nodes after 60 idle seconds


@pytest.mark.timeout(600)
def test_json_calls_and_the_console_work_after_idle_minutes(tmp_path):
    certificates = Certificates(tmp_path / "certs")
    files = certificates.client("holdfast-node", hosts=("127.0.0.1", "localhost"))
    # SecuredCluster would overwrite them with a certificate that lacks the name that nginx verifies.
    cert, key = (shutil.copy(file, tmp_path) for file in (files.cert, files.key))
    context = ssl.create_default_context(cafile=files.ca)
    with (
        secured(tmp_path, certificates=certificates, TLS_CERT_FILE=cert, TLS_KEY_FILE=key) as cluster,
        proxy(
            "nginx", cluster, certificates, tmp_path / "nginx", "nginx for the console and JSON"
        ) as address,
        launched() as browser,
    ):

        def call(method, body):
            headers = {"Authorization": f"Bearer {cluster.token}", "Content-Type": "application/json"}
            request = Request(f"https://{address}/holdfast.v1.Cache/{method}", body, headers)
            with urlopen(request, context=context, timeout=30) as response:
                return response.read()

        for pause_s in PAUSES_S:
            time.sleep(pause_s)
            for _ in cluster.nodes:  # nginx takes them in turn
                call("Put", b'{"key": {"keyText": "mode"}, "valueText": "eco"}')
                assert b"eco" in call("Get", b'{"key": {"keyText": "mode"}, "text": true}')
            page, errors = new_page(browser)
            page.goto(f"https://{address}/")
            log_in(page, cluster.token)
            expect(page.get_by_text("Nodes up")).to_be_visible()
            assert errors == []
            page.close()  # or its polling would keep the connections busy
