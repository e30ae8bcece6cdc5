"""The chart of the README shows the measured figures."""

from __future__ import annotations

import json
import re
import shutil
from array import array

import pytest

from bench import device_rows, readme_chart, standard_rows
from bench.driving import Run
from bench.latest import Latest
from bench.readme_chart import DEVICES_TABLE, DOCS, KEYS_TABLE

pytestmark = pytest.mark.extended

FIGURE = r"[\d. ]+(?:/s| ms)|(?:etcd|PostgreSQL) [\d.]+"


def run(rate: int, ms: float) -> list[Run]:
    return [Run(rate, 0, 1.0, array("d", [ms / 1000]), {"server": 1500 / rate}, [])]


def result_file(folder, rows=tuple(standard_rows.ROWS), etcd="9.8.7", *, has_redis=True) -> str:
    """In every row Holdfast has three times etcd's rate and twice its latency."""
    runs = {str(row.variant): run(300, 2) for row in standard_rows.ROWS.values()}
    runs |= {"etcd": run(100, 1), "Redis": run(900, 0.1) if has_redis else []}
    latest = Latest({"versions": {"etcd": etcd, "redis": "6.5.4", "postgres": "3.2"}}, folder)
    device_runs = {"Holdfast": run(50, 4), "PostgreSQL": run(75, 3)}
    latest.keep([device_rows.result(row, device_runs) for row in device_rows.ROWS])
    latest.keep([standard_rows.result(row, runs) for row in rows])
    return str(folder / "latest.json")


def table_of(docs, pattern=KEYS_TABLE) -> list[list[str]]:
    (table,) = pattern.findall((docs / "measurements.md").read_text())
    return [[cell.strip() for cell in line.split("|")[1:-1]] for line in table.splitlines()]


def texts_of_chart(docs) -> list[str]:
    return re.findall(r">([^<]*)</text>", (docs / "images/beside-etcd.svg").read_text())


def test_the_chart_has_the_figures_of_the_measurements():
    """`python -m bench.readme_chart` writes both."""
    head, _, *lines = table_of(DOCS)
    devices_head, _, *devices_lines = table_of(DOCS, DEVICES_TABLE)
    texts = texts_of_chart(DOCS)
    charted = [cell for line in (*lines, *devices_lines) if line[1] in texts for cell in line]

    in_chart = {text for text in texts if re.fullmatch(FIGURE, text)}

    assert charted
    assert in_chart == {cell for cell in (*head, *devices_head, *charted) if re.fullmatch(FIGURE, cell)}


def test_every_standard_load_is_drawn_beside_both_peers_even_if_holdfast_is_slower(tmp_path):
    """The table has the other families too."""
    (tmp_path / "images").mkdir()
    shutil.copy(DOCS / "measurements.md", tmp_path)

    readme_chart.main([result_file(tmp_path)], tmp_path)

    head, _, *lines = table_of(tmp_path)
    rows = {line[0].strip("`"): line[1:] for line in lines}
    assert (head[2:5], [*rows]) == (["Holdfast", "etcd 9.8.7", "Redis 6.5.4"], [*standard_rows.ROWS])
    assert rows["standard-c1p"] == [
        "one caller, only puts: put p50", "2 ms", "1 ms", "0.1 ms",
        "2.00 (2.00 to 2.00)", "5 / 15",
    ]  # fmt: skip
    assert rows["secured-c256"][1:5] == ["300/s", "", "", "1.00 (1.00 to 1.00) to 300/s without them"]
    assert table_of(tmp_path, DEVICES_TABLE)[2][2:5] == ["4 ms", "3 ms", "1.33 (1.33 to 1.33)"]
    texts = texts_of_chart(tmp_path)
    assert [texts.count(text) for text in ("4 ms", "3 ms", "50/s", "75/s")] == [2, 2, 7, 7]
    assert [texts.count(text) for text in ("2 ms", "1 ms", "0.1 ms")] == [6] * 3
    assert [texts.count(text) for text in ("300/s", "100/s", "900/s")] == [3] * 3


@pytest.mark.parametrize(
    ("files", "message"),
    [
        ([{"rows": [*standard_rows.STANDARD][1:]}], "lack standard-c1 beside"),
        ([{"has_redis": False}], "lack standard-c1, standard-r1000,"),
        ([{}, {"etcd": "1.2.3"}], "of etcd 1.2.3 and 9.8.7"),
    ],
)
def test_incomplete_or_mixed_results_are_not_published(tmp_path, files, message):
    """The chart would hide it."""
    documents = []
    for how in files:
        result_file(tmp_path, **how)
        documents.append(json.loads((tmp_path / "latest.json").read_text()))

    with pytest.raises(ValueError, match=message):
        readme_chart.read(documents)
