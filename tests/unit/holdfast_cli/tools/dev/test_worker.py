"""The destinations that `holdfast dev` gives its worker."""

from __future__ import annotations

from holdfast._shared.jobs.records import Job
from holdfast_cli.tools.dev import worker
from holdfast_worker.config import Config


def namespaces(folder):
    return {name: each.namespaces for name, each in Config(folder / worker.CONFIG_FILE).bindings.items()}


def test_a_destination_serves_the_namespaces_that_have_given_its_address(tmp_path):
    worker.write_config(tmp_path)
    for address, namespace in (("hub", "fleet"), ("hub", "meters"), ("lab", "trials")):
        worker.add_destination(tmp_path, "broker", f"mqtt://{address}", namespace)

    assert namespaces(tmp_path) == {"hub": ("fleet", "meters"), "lab": ("trials",)}


def test_the_jobs_of_an_earlier_release_keep_their_destination(tmp_path):
    (tmp_path / worker.CONFIG_FILE).write_text(
        '[destinations.old]\nbroker = "mqtt://a"\n[destinations.new]\nbroker = "mqtt://b"\nnamespaces = []'
    )
    jobs = [Job(namespace="fleet", name=name, kind="mqtt", destination=name) for name in ("old", "new")]

    worker.name_namespaces(tmp_path, jobs)

    assert namespaces(tmp_path) == {"old": ("default", "fleet"), "new": ()}
