"""Commands, settings, metrics and errors are documented, and the pages match the code."""

from __future__ import annotations

import re
from collections import Counter
from functools import cache
from pathlib import Path

import click
import pytest
from holdfast.errors import Reason
from holdfast_cli.app import GROUPS, root

from tests.repo import reference
from tests.repo.sources import ROOT, shown, text_files

MARKDOWN = [path for path in text_files() if path.suffix == ".md"]
COMMANDS = dict(reference.commands(root))
LINK = re.compile(r"\[[^\]]+\]\((?!https?:|mailto:)([^)\s]+)")
FENCED_CODE = re.compile(r"(?ms)^```.*?^```")
SOURCE_FILE = re.compile(r"`([\w./]+\.(?:py|proto))`")
# A citation of a page in source text, with or without a heading.
CITATION = re.compile(r"\bdocs/[\w/-]+\.md(?:#[\w-]+)?")

# The words after `holdfast`, up to the end of the command. `holdfast direct 1` is a greeting on the wire.
COMMAND_LINE = re.compile(
    r"(?m)(?:^|`|\$ |\| |; |-- |bin/)holdfast (?!direct 1)((?:'[^'\n]*'|[^`|;#>()\n])+)"
)


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted(COMMANDS))
def test_every_help_page_has_a_description_and_examples(name):
    """It starts with a sentence and ends with examples of the command."""
    command = COMMANDS[name]
    page = command.get_help(click.Context(command, info_name=name))

    assert command.help
    assert "Examples:" in page
    assert f"holdfast {name}" in page
    assert "\n  # " in page


@pytest.mark.parametrize("name", sorted(reference.PAGES))
def test_the_reference_pages_match_the_code(name):
    """If this fails, run `make docs`."""
    page = (reference.REFERENCE / name).read_text()

    assert reference.with_made_part(page, reference.PAGES[name]()) == page


def test_the_overview_of_the_command_line_names_every_command():
    """In a row, `list` after `node add` stands for `node list`. A noun alone stands for all its verbs."""
    overview = (reference.REFERENCE / "cli.md").read_text().split("## Find a command")[1].split("\n\n")[1]
    named = set()
    for row in overview.splitlines():
        noun = ""
        for words in re.findall(r"`([^`]+)`", row):
            noun = words.rpartition(" ")[0] or noun
            named.add(f"{noun} {words}" if noun and " " not in words else words)

    assert [name for name in COMMANDS if not {name, name.split()[0]} & named] == []
    assert named - {*COMMANDS, *root.commands} == set()


def test_the_overview_has_the_groups_of_the_help_page():
    """The same headings, and each command below its own."""
    overview = (reference.REFERENCE / "cli.md").read_text().split("## Find a command")[1].split("\n\n")[1]
    _, *parts = re.split(r"\*\*(.+)\*\*", overview)
    sections = dict(zip(parts[::2], parts[1::2], strict=True))

    assert list(sections) == list(GROUPS)
    for heading, group in GROUPS.items():
        assert [name for name in group if not re.search(f"`{name}[` ]", sections[heading])] == []


def test_every_reason_has_a_comment_in_the_proto():
    """The table of errors is generated from the comments."""
    assert {name for name, _ in reference.reasons()} == {reason.name for reason in Reason}


def test_the_errors_page_explains_every_reason():
    """errors.md says what to do for each reason."""
    text = (reference.REFERENCE / "errors.md").read_text().partition(reference.BEGIN)[0]

    assert [reason.name for reason in Reason if f"`{reason.name}`" not in text] == []


@cache
def anchors(page: Path) -> set[str]:
    """The headings of a page, in the form that links use. Equal headings are numbered from the second on."""
    headings = re.findall(r"(?m)^#+ (.+)$", FENCED_CODE.sub("", page.read_text()))
    names = Counter(re.sub(r"[^\w -]", "", heading.lower()).strip().replace(" ", "-") for heading in headings)
    return {f"{name}-{n}" if n else name for name, count in names.items() for n in range(count)}


def leads_somewhere(link: str, start: Path) -> bool:
    """Whether a file exists, and the heading after `#` in it. start: the page that has the link."""
    name, _, heading = link.partition("#")
    target = start.parent / name if name else start
    return target.exists() and (not heading or heading in anchors(target))


@pytest.mark.slow
@pytest.mark.parametrize("path", MARKDOWN, ids=shown)
def test_links_between_pages_work(path):
    """Every linked file and heading exists."""
    links = LINK.findall(FENCED_CODE.sub("", path.read_text()))

    assert [link for link in links if not leads_somewhere(link, path)] == []


def test_only_headings_are_anchors(tmp_path):
    """A comment in a code block is none."""
    page = tmp_path / "page.md"
    page.write_text("# The `put`, again\n```sh\n# comment\n```\n## Limits\n## Limits\n")

    assert anchors(page) == {"the-put-again", "limits", "limits-1"}


def test_the_indexes_link_to_every_page():
    docs = ROOT / "docs"
    indexes = (docs / "README.md", docs / "internals/README.md")
    linked = {index.parent / link for index in indexes for link in LINK.findall(index.read_text())}

    assert [shown(p) for p in MARKDOWN if docs in p.parents and p not in {*indexes, *linked}] == []


@pytest.mark.slow
def test_cited_pages_exist():
    """So do the headings that comments, docstrings and pages cite."""
    dead = set()
    for path in text_files():
        for citation in CITATION.findall(path.read_text()):
            if not leads_somewhere(citation, ROOT / "README.md"):
                dead.add(f"{shown(path)}: {citation}")

    assert sorted(dead) == []


def test_source_files_that_pages_name_exist():
    """A page names a source file by the end of its path, such as `wal/wal.py`."""
    files = [f"/{shown(path)}" for path in text_files()]
    dead = {
        f"{shown(page)}: {name}"
        for page in MARKDOWN
        for name in SOURCE_FILE.findall(page.read_text())
        if not any(file.endswith(f"/{name}") for file in files)
    }

    assert sorted(dead) == []


def unknown_words(line: str) -> list[str]:
    """The verbs and options of a command line that do not exist. It may be incomplete, as in a sentence."""
    command, unknown = root, []
    words = iter(re.sub(r"""'[^']*'|"[^"]*\"""", "TEXT", line).split())
    for word in words:
        options = {name: each for each in command.params for name in (*each.opts, *each.secondary_opts)}
        if word == "--":
            break
        if re.match(r"--?[a-z]", word) and word != "--help":
            if (option := options.get(word.partition("=")[0])) is None:
                unknown.append(word)
            elif not option.is_flag and "=" not in word:
                next(words, None)
        elif isinstance(command, click.Group) and word[0].islower():
            command = command.get_command(click.Context(command), word)
            if command is None:
                return [*unknown, word]
    return unknown


@pytest.mark.slow
@pytest.mark.parametrize("path", [path for path in MARKDOWN if path.name != "CHANGELOG.md"], ids=shown)
def test_commands_in_pages_exist(path):
    """This covers the verbs and options of every `holdfast ...`, and the target of every `make ...`."""
    text = path.read_text().replace("\\\n", " ")
    targets = re.findall(r"(?m)^([a-z-]+):", (ROOT / "Makefile").read_text())

    assert [(line, words) for line in COMMAND_LINE.findall(text) if (words := unknown_words(line))] == []
    assert [word for word in re.findall(r"(?m)(?:`|^\$ )make ([a-z-]+)", text) if word not in targets] == []


@pytest.mark.parametrize(
    ("line", "unknown"),
    [
        ("--context us mirror status shop --max-lag 5s", []),
        ("put -- balance -x", []),
        ("node lost", ["lost"]),
        ("get 'a --b' --ttl 1h", ["--ttl"]),
    ],
)
def test_unknown_verbs_and_options_are_recognized(line, unknown):
    """Values of options and quoted words are neither."""
    assert unknown_words(line) == unknown
