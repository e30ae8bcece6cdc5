"""What `rollout start` says before it starts. The fake has devices, and then refuses the start itself."""

from __future__ import annotations

import pytest

from tests.unit.holdfast_cli.console import Console


def warnings(*words):
    console = Console()
    console.run("device", "set", "lamp-1", "brightness=80", "net/mtu=1500")
    console.run("device", "set", "lamp-2", "brightness=70")
    console.run("device", "sync", "lamp-1", "firmware=1")
    return console.run("rollout", "start", "it", *words).stderr.partition("Error")[0]


@pytest.mark.parametrize(
    ("words", "text"),
    [
        ("brightnes=60 --all", "Did you mean brightness?"),
        ("--unset net/mut --device lamp-1", "Did you mean net/mtu?"),
        ("brightness=6O --all", "brightness gets text, but the devices have a number"),
        ("net=1 --all", "net gets a number, but the devices have an object"),
        ('net={"mtu":1} --all', "whose other fields stay"),
        ("brightness=1 --where reported/firmware<2", "1 device left out without this field"),
    ],
)
def test_a_typo_gets_a_warning(words, text):
    """It would otherwise become a setting of a whole fleet."""
    assert text in warnings(*words.split())


def test_known_fields_get_no_warning():
    """One that devices only report is known too."""
    assert warnings("brightness=0.5", "firmware=2", "--unset", "net", "--all") == ""


def test_a_path_to_unset_is_checked_also_beside_json():
    """The names in JSON are taken as they are, but this one was typed."""
    refused = Console().run("rollout", "start", "it", '{"a": 1}', "--unset", "net.mtu", "--all")

    assert (refused.exit_code, "net/mtu" in refused.stderr) == (2, True)
