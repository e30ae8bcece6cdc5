"""holdfast_cli.admin.node_settings, and the other verbs with an id: requests match the options."""

from __future__ import annotations

import pytest
from holdfast.errors import Reason
from holdfast.v1 import placement_pb2 as pb

from tests.unit.holdfast_cli.console import Console, serving
from tests.unit.holdfast_cli.scripted_admin import ScriptedAdmin, refusal

NODE = pb.Node(id=3, address="h:3", incarnation=5, weight=100)
SET = pb.SetNodeResponse(node=NODE, explanation="node 3 changes")


def service(**scripts):
    return ScriptedAdmin(
        SetNode=SET, AddNode=pb.AddNodeResponse(node=NODE), RemoveNode=pb.RemoveNodeResponse(node=NODE),
        **scripts,
    )  # fmt: skip


def ask(scripted, *words):
    with serving(scripted) as address:
        return Console().run("node", *words, "--endpoints", address)


@pytest.mark.parametrize(
    ("words", "asked"),
    [
        (("cordon", "3"), pb.SetNodeRequest(node=3, cordon_ms=600_000, force=False)),
        (("cordon", "3", "--for", "30s", "--force"), pb.SetNodeRequest(node=3, cordon_ms=30_000, force=True)),
        (
            ("cordon", "3", "--for", "2h", "--dry-run"),
            pb.SetNodeRequest(node=3, cordon_ms=7_200_000, force=False, dry_run=True),
        ),
        (("uncordon", "3"), pb.SetNodeRequest(node=3, cordon_ms=0, draining=False)),
        (("drain", "3"), pb.SetNodeRequest(node=3, draining=True)),
        (("set", "3", "--weight", "0"), pb.SetNodeRequest(node=3, weight=0)),
        (
            ("set", "3", "--zone", "b", "--label", "disk=ssd", "--drop-label", "old"),
            pb.SetNodeRequest(node=3, zone="b", set_labels={"disk": "ssd"}, drop_labels=["old"]),
        ),
    ],
)
def test_only_the_given_settings_are_sent(words, asked):
    """An absent option leaves the setting as it is; it is not sent as 0."""
    scripted = service()

    result = ask(scripted, *words)

    assert (result.exit_code, "node 3 changes" in result.stderr) == (0, True)
    assert scripted.requests("SetNode") == [asked]


def test_add_registers_a_node_before_it_joins():
    """It sends address, zone, labels and weight, and prints how to start the node."""
    scripted = service()

    result = ask(scripted, "add", "10.0.0.7:7400", "--zone", "b", "--label", "disk=ssd", "--weight", "200")

    assert scripted.requests("AddNode") == [
        pb.AddNodeRequest(address="10.0.0.7:7400", zone="b", labels={"disk": "ssd"}, weight=200)
    ]
    assert "holdfast node install" in result.stderr


def test_removing_a_node_with_replicas_is_refused_with_the_next_step():
    """The hint names `node drain`."""
    scripted = service()
    scripted.scripts["RemoveNode"] = refusal(Reason.CONDITION_FAILED, message="node 3 holds 4 replicas")

    result = ask(scripted, "remove", "3")

    assert result.exit_code == 3
    assert "node 3 holds 4 replicas" in result.stderr
    assert "holdfast node drain 3 --wait" in result.stderr


def test_a_dry_run_sends_one_request_and_says_so():
    """The request has dry_run set, and the output says that nothing was changed."""
    scripted = service()

    result = ask(scripted, "remove", "3", "--dry-run")

    assert scripted.requests("RemoveNode") == [pb.RemoveNodeRequest(node=3, dry_run=True)]
    assert "nothing was changed" in result.stderr


@pytest.mark.parametrize(
    "words",
    [
        ("cordon", "3", "--for", "0"), ("cordon", "3", "--for", "soon"), ("set", "3"), ("remove", "no host"),
        ("remove", "0"),
        ("set", "3", "--label", "ssd"), ("add", "nowhere"), ("add", "h:1", "--weight", "0"),
    ],
)  # fmt: skip
def test_invalid_arguments_are_refused_locally(words):
    """Exit code 2, and no request is sent."""
    scripted = service()

    assert ask(scripted, *words).exit_code == 2
    assert scripted.asked == []


def test_the_json_of_a_change_is_the_node_and_an_explanation():
    """It has the fields of `node list`, the explanation and dry_run."""
    with serving(service()) as address:
        fields = Console().json("node", "cordon", "3", "--endpoints", address)

    assert (fields["id"], fields["explanation"], fields["dry_run"]) == (3, "node 3 changes", False)
