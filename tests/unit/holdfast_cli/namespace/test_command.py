"""holdfast_cli.namespace.command: requests match the options, and a deletion needs a confirmation."""

from __future__ import annotations

import pytest
from holdfast.v1 import placement_pb2 as pb
from holdfast_cli import confirmation
from holdfast_node.eviction.policies import POLICIES

from tests.unit.holdfast_cli.console import Console, serving
from tests.unit.holdfast_cli.scripted_admin import ScriptedAdmin

FIELDS = {
    "name", "budget_bytes", "eviction", "strict_ttl", "leases", "replicas", "unit_parts", "unit_separator",
    "hashed", "shards", "keys", "bytes", "uncounted_shards", "compression", "memory_bytes", "indexed_paths",
    "max_bytes", "max_keys", "max_operations_per_s", "max_bytes_per_s", "max_watches",
}  # fmt: skip
FLEET = pb.Namespace(name="fleet", replicas=3, shards=2, keys=9, bytes=900)


def service():
    return ScriptedAdmin(
        ListNamespaces=pb.ListNamespacesResponse(namespaces=[FLEET, pb.Namespace(name="default")]),
        CreateNamespace=pb.CreateNamespaceResponse(namespace=FLEET),
        SetNamespace=pb.SetNamespaceResponse(namespace=FLEET, explanation="its budget doubles"),
        DeleteNamespace=pb.DeleteNamespaceResponse(namespace=FLEET),
    )


def ask(scripted, *words, stdin=None):
    with serving(scripted) as address:
        return Console().run("namespace", *words, "--endpoints", address, stdin=stdin)


def test_create_sends_every_option():
    """Budget, eviction, TTL, replicas, unit, hashing and shards."""
    scripted = service()

    result = ask(
        scripted, "create", "serials", "--budget", "256MiB", "--noevict", "--strict-ttl", "--replicas", "5",
        "--unit", "2", "--hashed", "--shards", "8",
    )  # fmt: skip

    wanted = pb.Namespace(
        name="serials", budget_bytes=256 << 20, eviction=pb.Namespace.EVICTION_NOEVICT, strict_ttl=True,
        replicas=5, unit_parts=2, unit_separator=b"/", hashed=True,
    )  # fmt: skip
    assert result.exit_code == 0
    assert scripted.requests("CreateNamespace") == [pb.CreateNamespaceRequest(namespace=wanted, shards=8)]


def test_create_asks_for_the_default_policy():
    scripted = service()

    assert ask(scripted, "create", "fleet").exit_code == 0
    assert scripted.requests("CreateNamespace")[0].namespace.eviction_policy == "default"


def test_options_of_eviction_that_contradict_each_other_are_an_error():
    """The help names every policy."""
    assert ask(service(), "set", "fleet", "--eviction", "lru", "--noevict").exit_code == 2
    assert all(name in Console().run("namespace", "set", "--help").stdout for name in POLICIES)


def test_cuts_define_the_first_keys_of_the_shards():
    """The number of shards follows from them, and they are sent in order."""
    scripted = service()

    ask(scripted, "create", "fleet", "--cut", "m", "--cut", "d", "--dry-run")

    (request,) = scripted.requests("CreateNamespace")
    assert (list(request.cuts), request.shards, request.dry_run) == ([b"d", b"m"], 3, True)


@pytest.mark.parametrize(
    "words",
    [
        ("create", "Fleet"), ("create", "a", "--hashed", "--cut", "m"), ("create", "a", "--shards", "3"),
        ("create", "a", "--cut", "m", "--shards", "3"), ("create", "a", "--budget", "much"),
        ("create", "a", "--unit-separator", "::"), ("set", "fleet"),
    ],
)  # fmt: skip
def test_contradictory_options_are_refused_locally(words):
    """Exit code 2, and no request is sent."""
    scripted = service()

    assert ask(scripted, *words).exit_code == 2
    assert scripted.asked == []


@pytest.mark.parametrize(
    ("words", "asked"),
    [
        (("--budget", "512MiB"), pb.SetNamespaceRequest(name="fleet", budget_bytes=512 << 20)),
        (
            ("--evict",),
            pb.SetNamespaceRequest(name="fleet", eviction="EVICTION_CLOCK", eviction_policy="default"),
        ),
        (("--eviction", "expiring"), pb.SetNamespaceRequest(name="fleet", eviction="EVICTION_EXPIRING")),
        (("--noevict",), pb.SetNamespaceRequest(name="fleet", eviction=pb.Namespace.EVICTION_NOEVICT)),
        (("--no-strict-ttl",), pb.SetNamespaceRequest(name="fleet", strict_ttl=False)),
        (("--replicas", "5", "--dry-run"), pb.SetNamespaceRequest(name="fleet", replicas=5, dry_run=True)),
    ],
)
def test_set_only_sends_the_options_that_are_given(words, asked):
    """An absent option leaves the setting as it is; it is not sent as false."""
    scripted = service()

    assert "its budget doubles" in ask(scripted, "set", "fleet", *words).stderr
    assert scripted.requests("SetNamespace") == [asked]


def test_limits_are_sent_in_their_units_and_none_removes_one():
    """Sizes count in powers of 1024, numbers in powers of 1000. The list names the limits that are set."""
    limits = {"bytes": 10 << 30, "keys": 1_500_000, "operations_per_s": 20_000, "bytes_per_s": 10 << 20}
    limited = pb.Namespace(name="fleet", limits=limits)
    scripted = ScriptedAdmin(
        SetNamespace=pb.SetNamespaceResponse(namespace=limited),
        ListNamespaces=pb.ListNamespacesResponse(namespaces=[limited]),
    )

    result = ask(
        scripted, "set", "fleet", "--max-bytes", "10GiB", "--max-keys", "1.5M", "--max-rate", "20k/s",
        "--max-bandwidth", "10MiB/s", "--max-watches", "none",
    )  # fmt: skip

    assert result.exit_code == 0
    assert scripted.requests("SetNamespace") == [
        pb.SetNamespaceRequest(name="fleet", limits=limits, drop_limits=["watches"])
    ]
    assert "max-keys 1500000" in ask(scripted, "list").stdout


@pytest.mark.parametrize(
    ("option", "value", "advice"),
    [
        ("--max-bytes", "0", "write none"), ("--max-bytes", "0GiB", "write none"),
        ("--max-keys", "0", "write none"), ("--max-rate", "0/s", "write none"),
        ("--max-bytes", "100", "has no unit"), ("--max-bandwidth", "100", "has no unit"),
        ("--max-keys", "1.5", "whole number"), ("--max-keys", "10GiB", "not a count"),
        ("--max-bandwidth", "100Mb/s", "bits or bytes"), ("--max-bandwidth", "1 Gb", "bits or bytes"),
        ("--max-watches", "-1", "not a count"), ("--max-bytes", "", "not a size"),
    ],
)  # fmt: skip
def test_a_limit_of_zero_or_without_a_unit_is_refused_locally(option, value, advice):
    """Zero could mean nothing or everything, and a bare size bytes or GiB."""
    result = Console().run("namespace", "set", "fleet", option, value)

    assert (result.exit_code, advice in result.stderr) == (2, True)


def test_list_and_show_have_the_promised_fields():
    """Ordered by name. A default budget is null, and the default eviction is named."""
    with serving(service()) as address:
        rows = Console().json("namespace", "list", "--endpoints", address)
        one = Console().json("namespace", "show", "fleet", "--endpoints", address)
        missing = Console().run("namespace", "show", "flet", "--endpoints", address)

    assert [row["name"] for row in rows] == ["default", "fleet"]
    assert (
        set(rows[0])
        == set(one) - {"watches", "total", "recent", "partial", "unanswered", "consumers", "index"}
        == FIELDS
    )
    assert (rows[0]["eviction"], rows[0]["budget_bytes"], rows[0]["unit_separator"]) == ("clock", None, "/")
    assert (missing.exit_code, "the namespaces are default, fleet" in missing.stderr) == (1, True)


def test_a_size_that_is_not_completely_known_is_marked():
    """A shard without a leader reports nothing. The sum of the others must not look like the whole."""
    partly = pb.Namespace(name="fleet", shards=3, keys=9, bytes=900, uncounted_shards=1)
    unknown = pb.Namespace(name="jobs", shards=2, uncounted_shards=2)
    service = ScriptedAdmin(ListNamespaces=pb.ListNamespacesResponse(namespaces=[partly, unknown]))
    with serving(service) as address:
        rows = Console().json("namespace", "list", "--endpoints", address)
        lines = Console().run("namespace", "list", "--endpoints", address).stdout.splitlines()

    assert [(row["keys"], row["uncounted_shards"]) for row in rows] == [(None, 1), (None, 2)]
    assert [line.split()[2:4] for line in lines[1:]] == [[">=", "9"], ["-", "-"]]


def test_a_namespace_is_deleted_only_when_its_name_is_repeated():
    """A script uses --confirm. Another name is refused."""
    scripted = service()

    assert ask(scripted, "delete", "fleet").exit_code == 2
    assert ask(scripted, "delete", "fleet", "--confirm", "fleat").exit_code == 2
    assert scripted.asked == []
    assert ask(scripted, "delete", "fleet", "--confirm", "fleet").exit_code == 0
    assert scripted.requests("DeleteNamespace") == [pb.DeleteNamespaceRequest(name="fleet", confirm="fleet")]


def test_on_a_terminal_delete_asks_for_the_name(monkeypatch):
    monkeypatch.setattr(confirmation, "is_interactive", lambda: True)
    scripted = service()

    assert ask(scripted, "delete", "fleet", stdin="no\n").exit_code == 2
    assert scripted.asked == []
    assert ask(scripted, "delete", "fleet", stdin="fleet\n").exit_code == 0


def test_a_dry_run_of_delete_needs_no_confirmation():
    scripted = service()

    assert ask(scripted, "delete", "fleet", "--dry-run").exit_code == 0
    assert scripted.requests("DeleteNamespace")[0].dry_run


@pytest.mark.parametrize(("words", "is_longer"), [((), True), (("--timeout", "20s"), False)])
def test_the_creation_of_many_shards_gets_more_time_unless_a_timeout_is_given(words, is_longer):
    """With --noevict the node waits for all of them, which can take more than the default of 5 s."""
    scripted, allowed_s = service(), []

    def answer(method, request, context):
        allowed_s.append(context.time_remaining())
        return ScriptedAdmin.answer(scripted, method, request, context)

    scripted.answer = answer
    assert ask(scripted, "create", "a", "--noevict", "--hashed", "--shards", "1000", *words).exit_code == 0
    assert (allowed_s[-1] > 25) == is_longer


def test_index_replaces_or_removes_the_paths_and_refuses_one_that_is_malformed():
    changed = pb.SetNamespaceResponse(namespace={"name": "fleet", "indexed_paths": ["reported/a"]})
    with serving(admin := ScriptedAdmin(SetNamespace=changed)) as address:
        results = [
            Console().run("namespace", "set", "fleet", "--index", path, "--endpoints", address)
            for path in ("/reported/a", "none", "firmware")
        ]

    sent = admin.requests("SetNamespace")
    assert [(it.HasField("indexed_paths"), it.indexed_paths.paths) for it in sent] == [
        (True, ["reported/a"]),
        (True, []),
    ]
    assert (results[2].exit_code, "such as reported/firmware" in results[2].stderr) == (2, True)


def test_show_gives_the_size_and_state_of_the_index_over_all_nodes():
    nodes = [
        {"index": {"memory_bytes": 1024, **state}} for state in ({"ready": 2}, {"building": 1, "dropped": 1})
    ]
    admin = ScriptedAdmin(
        ListNamespaces=pb.ListNamespacesResponse(namespaces=[FLEET]),
        GetNamespaceFigures=pb.GetNamespaceFiguresResponse(nodes=nodes),
    )
    with serving(admin) as address:
        shown = Console().run("namespace", "show", "fleet", "--endpoints", address).stdout

    assert "2.0 KiB, 2 replicas ready, 1 replica being built, 1 replica without memory" in shown
