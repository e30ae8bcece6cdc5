"""holdfast_cli.context: a name stands for a cluster, unless another is typed."""

from __future__ import annotations

import stat
from concurrent.futures import ThreadPoolExecutor

import pytest
from holdfast_cli import context_file

from tests.unit.holdfast_cli.console import Console

A, B, C = "127.0.0.1:8201", "127.0.0.1:8202", "127.0.0.1:8203"


@pytest.fixture
def file(tmp_path, monkeypatch):
    """The config file, which does not exist yet."""
    monkeypatch.setenv("HOLDFAST_CONFIG", str(tmp_path / "holdfast" / "config.toml"))
    monkeypatch.delenv("HOLDFAST_ENDPOINTS", raising=False)
    monkeypatch.delenv("HOLDFAST_CONTEXT", raising=False)
    return tmp_path / "holdfast" / "config.toml"


def run(*words, code=0):
    result = Console().run(*words)
    assert result.exit_code == code, result.stderr
    return result


def asked(*words):
    """Where a command connects: endpoints, namespace, timeout."""
    console = Console()
    console.run(*words)
    (options,) = console.asked
    return options["endpoints"], options["namespace"], options["timeout_s"]


def test_flags_override_the_environment_which_overrides_the_context(file, monkeypatch):
    """flag > environment > context > default."""
    assert asked("get", "k") == ("127.0.0.1:7400", "default", 5.0)
    run("context", "add", "a", "--endpoints", A, "-n", "fleet", "--timeout", "7s")
    run("context", "add", "b", "--endpoints", B)

    assert asked("get", "k") == (A, "fleet", 7.0)  # the first context is current
    assert asked("get", "k", "-n", "other", "--timeout", "1s") == (A, "other", 1.0)
    assert asked("get", "k", "--context", "b") == (B, "default", 5.0)
    monkeypatch.setenv("HOLDFAST_CONTEXT", "b")
    assert asked("get", "k") == (B, "default", 5.0)
    assert asked("--context", "a", "get", "k") == (A, "fleet", 7.0)
    monkeypatch.delenv("HOLDFAST_CONTEXT")
    monkeypatch.setenv("HOLDFAST_ENDPOINTS", C)
    assert asked("get", "k") == (C, "default", 5.0)  # the namespace of a may not exist there
    assert asked("get", "k", "--context", "a") == (A, "fleet", 7.0)
    assert asked("--endpoints", B, "get", "k", "--context", "a") == (B, "fleet", 7.0)


def test_contexts_are_listed_used_renamed_and_removed(file):
    """The mark follows the name."""
    for name, endpoints in (("a", A), ("b", B)):
        run("context", "add", name, "--endpoints", endpoints)
    run("context", "use", "b")
    run("context", "rename", "b", "live")

    rows = Console().json("context", "list")
    assert [(row["name"], row["endpoints"], row["current"]) for row in rows] == [
        ("a", A, False),
        ("live", B, True),
    ]
    run("context", "remove", "live")
    assert asked("get", "k")[0] == "127.0.0.1:7400"


def test_an_unknown_context_is_refused_with_the_names_that_exist(file):
    """Nothing connects anywhere."""
    run("context", "add", "prod", "--endpoints", A)

    refused = run("get", "k", "--context", "prd", code=2)

    assert "no context 'prd'" in refused.stderr
    assert "the contexts are prod" in refused.stderr


def test_a_change_keeps_what_others_wrote_and_hides_the_file(file):
    """Comments, unknown keys, and the target of a link stay; nobody else may read it."""
    file.parent.mkdir()
    target = file.parent / "dotfiles.toml"
    target.write_text('colour = "blue"  # mine\n[contexts.a]\nendpoints = "x:1"\ntls = true\n')
    target.chmod(0o644)
    file.symlink_to(target)

    run("context", "add", "a", "--endpoints", A, "--replace")

    text = target.read_text()
    assert 'colour = "blue"  # mine' in text
    assert f'[contexts.a]\nendpoints = "{A}"\ntls = true' in text
    assert file.is_symlink()
    assert stat.S_IMODE(target.stat().st_mode) == 0o600


@pytest.mark.slow
def test_changes_at_the_same_time_are_all_kept(file):
    """Scripts may add contexts in parallel."""

    def add(number):
        with context_file.changing() as document:
            document.setdefault("contexts", {})[f"c{number}"] = {"endpoints": A}

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(add, range(40)))

    assert len(context_file.read().named) == 40


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (b"current = \n", "line 1"),
        (b"[contexts.a]\n", "contexts.a has no endpoints"),
        (b"[contexts.a]\nendpoints = 7400\n", "contexts.a.endpoints must be text"),
        (b'[contexts.a]\nendpoints = "x:1"\ntimeout = "soon"\n', "contexts.a.timeout"),
        (b'contexts = "a"\n', "contexts must be tables"),
        (b'current = "\xe9"\n', "not UTF-8"),
    ],
)
def test_a_damaged_file_is_named_with_the_cause(file, content, cause):
    """Commands with --endpoints still work, and no change replaces the file."""
    file.parent.mkdir()
    file.write_bytes(content)

    for words in (("get", "k"), ("context", "add", "a", "--endpoints", A)):
        refused = run(*words, code=1)
        assert str(file) in refused.stderr
        assert cause in refused.stderr
    assert file.read_bytes() == content
    assert asked("get", "k", "--endpoints", A)[0] == A
