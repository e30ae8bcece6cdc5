"""Write-behind on a table that refers to itself, by a worker with only the permission that it needs."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest
from holdfast import HoldfastError

from tests.certificates import variables
from tests.integration.secured_cluster import SecuredCluster
from tests.release.working import sql, worker

pytestmark = pytest.mark.slow


def test_the_removals_of_a_tree_are_stored_in_their_real_order(tmp_path: Path) -> None:
    """A child that follows the renewal of its parent gets the new row. An earlier one protects the old."""
    file = tmp_path / "rows.db"
    sql(file, "CREATE TABLE tree (key TEXT PRIMARY KEY, value TEXT REFERENCES tree, old INT)")
    sql(file, "INSERT INTO tree VALUES ('root', NULL, NULL), ('a', 'root', 1), ('b', 'root', 1)")

    with closing(SecuredCluster(tmp_path, nodes=1)) as cluster:
        cluster.start(init=True)
        cluster.token = cluster.run("auth enable")["secret"]
        cluster.run("namespace create tree")
        access = variables(cluster.tls._asdict()) | {
            "HOLDFAST_TOKEN": cluster.user("worker", "admin -n tree")
        }
        with (
            worker(cluster.endpoints, tmp_path, f'[destinations.default]\nurl = "sqlite:///{file}"', access),
            cluster.connect(cluster.user("program", "write -n tree"), namespace="tree") as client,
        ):
            cluster.run("write-behind create tree -n tree --table tree")
            cluster.run("job pause tree/tree --wait 30s")
            client.remove("a")
            renewed = client.put("a", "root").revision
            later = client.put("later", "a").revision
            earlier = client.put("earlier", "b").revision
            client.remove("b")
            protected = client.put("b", "root").revision
            cluster.run("job resume tree/tree")

            for key, revision in (("a", renewed), ("later", later), ("earlier", earlier)):
                client.changes.wait(key, revision)
            with pytest.raises(HoldfastError, match="only a user who may read"):
                client.changes.wait("b", protected)
            with (
                cluster.connect(cluster.token, namespace="tree") as reader,
                pytest.raises(HoldfastError, match="earlier removal"),
            ):
                reader.changes.wait("b", protected)
    rows = sql(file, "SELECT * FROM tree WHERE key <> 'root' ORDER BY key")
    assert rows == [("a", "root", None), ("b", "root", 1), ("earlier", "b", None), ("later", "a", None)]
