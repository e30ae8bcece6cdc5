"""Which changes to a program keep its functions from the values that an earlier run has cached."""

from __future__ import annotations

import compileall
import importlib
import os
import sys
import zipfile

import pytest
from holdfast.patterns._functions.imports import imported_names

SERVICE = """
from holdfast.patterns import cached
import builtins
{}

@cached(builtins.client, ttl=60, cache_timeout=30)
def user():
    {}
"""
EAGER = SERVICE.format("import db", "return db.read()")
LAZY = SERVICE.format("", "import db; return db.read()")
DB = "NAME = {!r}\ndef read():\n    return NAME\n"


@pytest.fixture
def start(tmp_path, client, monkeypatch):
    """Returns a function that writes a program to a new folder, and forgets the modules of the last one."""
    monkeypatch.setattr("builtins.client", client, raising=False)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    search_path = list(sys.path)

    def forget():
        for name in [name for name in sys.modules if name.partition(".")[0] in {"service", "db", "app"}]:
            del sys.modules[name]

    def write(files, folder="."):
        root = tmp_path / str(len(list(tmp_path.iterdir()))) / folder
        for name, text in files.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_bytes(text.encode())
        forget()
        monkeypatch.setattr(sys, "path", [str(root), *search_path])
        return root

    yield write
    forget()


def call(module="service"):
    """Returns the result of `user`, and whether it was a hit."""
    user = importlib.import_module(module).user
    loads = user.counts["loads"]
    return user(), user.counts["loads"] == loads


@pytest.mark.parametrize("service", [EAGER, LAZY], ids=["eager", "lazy"])
def test_only_the_texts_of_imported_modules_count(start, service):
    start({"service.py": service, "db.py": DB.format("payroll")})
    assert call() == ("payroll", False)

    start({"service.py": service.replace("\n", "\r\n"), "db.py": DB.format("payroll"), "unused.py": ""})
    importlib.import_module("db")
    assert call() == ("payroll", True)

    start({"service.py": service, "db.py": DB.format("forum")})
    assert call() == ("forum", False)


@pytest.mark.parametrize("folder", [".", "site-packages"])
def test_the_own_package_counts_at_any_depth_even_if_it_is_installed(start, folder):
    files = {
        "app/__init__.py": "",
        "app/service.py": SERVICE.format("from . import rows", "return rows.read()"),
        "app/rows/__init__.py": "def read():\n    from ..plain.db import read\n    return read()",
    }
    for name, is_hit in (("payroll", False), ("payroll", True), ("forum", False)):
        start(files | {"app/plain/db.py": DB.format(name)}, folder)
        assert call("app.service") == (name, is_hit)


def test_an_installed_library_does_not_count(start):
    for version, is_hit in ((1, False), (2, True)):
        start({"service.py": EAGER, "db.py": DB.format(version), "db-1.dist-info/RECORD": "db.py,,\n"})
        assert call() == (1, is_hit)


@pytest.mark.parametrize(
    ("source", "names"),
    [
        ("import a.b as c, d  # e", {"a.b", "d"}),
        ("if x: import a; import b", {"a", "b"}),
        ("from a \\\n  import b, \\\n c", {"a", "a.b", "a.c"}),
        ("from .import(\n  a,  # (old), x\n  b as c,\n)", {"p.q", "p.q.a", "p.q.b"}),
        ("from ..a import *", {"p.a", "p.a.*"}),
        ("importlib.import_module('a.b'); __import__(\"c\")", {"a.b", "c"}),
    ],
)
def test_every_form_of_import_is_found(source, names):
    assert set(imported_names(source, "p.q")) == names


@pytest.mark.parametrize("moment", ["before the decorator", "before the call"])
@pytest.mark.parametrize("service", [EAGER, LAZY], ids=["eager", "lazy"])
def test_a_process_whose_files_are_replaced_stores_nothing_for_other_code(start, service, moment):
    releases = {name: {"service.py": service, "db.py": DB.format(name)} for name in ("old", "new")}
    root = start(releases["old"])
    importlib.import_module("db" if moment == "before the decorator" else "service")
    (root / "db.py").write_text(DB.format("new"))
    ran, _ = call()
    assert call()[0] == ran

    other = "new" if ran == "old" else "old"
    start(releases[other])
    assert call() == (other, False)


def test_a_replaced_file_is_noticed_by_its_bytecode_where_no_function_or_constant_differs(start, monkeypatch):
    monkeypatch.setattr(sys, "dont_write_bytecode", False)
    database = "def read(name={!r}):\n    return name\n"
    root = start({"service.py": EAGER, "db.py": database.format("old")})
    importlib.import_module("db")
    (root / "db.py").write_text(database.format("newer"))
    assert call() == ("old", False)

    start({"service.py": EAGER, "db.py": database.format("newer")})
    assert call() == ("newer", False)


@pytest.mark.parametrize(
    "settings",
    ["APPS = ['a']\nAPPS.append('b')\n", "sep = 1\nfrom posixpath import *\n", "os = 1\nimport os\n"],
)
def test_a_new_file_whose_globals_differ_from_their_first_values_is_not_taken_for_replaced(start, settings):
    for is_hit in (False, True):
        start({"service.py": EAGER, "db.py": settings + DB.format("payroll")})
        assert call() == ("payroll", is_hit)


def test_an_inherited_method_depends_on_the_source_of_the_subclass(start):
    base = "import builtins\nfrom holdfast.patterns import cached\nclass Base:\n"
    base += "    @cached(builtins.client, ttl=60, cache_timeout=30, key=lambda self: 1)\n"
    base += "    def read(self): return self.name\n"
    service = "from db import Base\nclass Users(Base): name = {!r}\nuser = Users().read"
    for name, is_hit in (("payroll", False), ("payroll", True), ("forum", False)):
        start({"service.py": service.format(name), "db.py": base})
        assert call() == (name, is_hit)


def test_a_reloaded_module_has_the_values_of_its_new_source(start):
    root = start({"service.py": SERVICE.format("", "return 1")})
    assert call() == (1, False)
    importlib.reload(sys.modules["service"])
    assert call() == (1, True)

    (root / "service.py").write_text(SERVICE.format("\n", "return 2"))
    importlib.reload(sys.modules["service"])
    assert [call(), call()] == [(2, False), (2, True)]


def test_a_function_stores_nothing_for_its_old_source_after_a_module_below_it_is_reloaded(start):
    old = {"service.py": EAGER, "db.py": DB.format("old")}
    root = start(old)
    importlib.import_module("service")
    (root / "db.py").write_text(DB.format("new"))
    importlib.reload(sys.modules["db"])
    assert call() == ("new", False)

    start(old)
    assert call() == ("old", False)


def test_a_zip_file_has_the_same_source(start):
    files = {"service.py": EAGER, "db.py": DB.format("payroll")}
    root = start(files)
    call()
    with zipfile.ZipFile(root / "app.zip", "w") as archive:
        for name, text in files.items():
            archive.writestr(name, text)
    start({})
    sys.path.insert(0, os.fspath(root / "app.zip"))
    assert call() == ("payroll", True)


def test_a_function_without_source_keeps_its_values_to_itself(start, caplog):
    for name in ("payroll", "forum"):
        root = start({"service.py": EAGER, "db.py": DB.format(name)})
        compileall.compile_dir(root, legacy=True, quiet=1)
        for source in root.glob("*.py"):
            source.unlink()
        assert [call(), call()] == [(name, False), (name, True)]

        names = {"__name__": "code"}
        exec(SERVICE.format("", f"return {name!r}"), names)
        assert names["user"]() == name
    assert all("`prefix=`" in message for message in caplog.messages)
    assert caplog.messages
