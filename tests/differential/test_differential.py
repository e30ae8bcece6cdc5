"""The quick form of `make differential`, its judge, and the tables that Django makes."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from contextlib import AsyncExitStack

import psycopg
import pytest
from holdfast_worker.write_behind.mapping import Mapping, fields_of, key_of

from examples.settings_service.postgres import IS_INSTALLED
from tests.differential.columns import POSTGRESQL, SQLITE
from tests.differential.databases import Sqlite
from tests.differential.judge import Judge, Result
from tests.differential.player import play
from tests.differential.programs import Program
from tests.differential.stage import HeldJob, staged

pytestmark = pytest.mark.slow

SEEDS = range(6)
MIGRATE = """
import json, sys, django.conf, django.core.management
apps = ["django.contrib.contenttypes", "django.contrib.auth"]
django.conf.settings.configure(DATABASES={"default": json.loads(sys.argv[1])}, INSTALLED_APPS=apps)
django.core.management.execute_from_command_line(["", "migrate"])
"""
USER = {
    "username": "ann", "password": "!", "first_name": "Ann", "last_name": "", "email": "", "last_login": None,
    "is_superuser": False, "is_staff": True, "is_active": True, "date_joined": "2030-01-31T12:00:00.123456Z",
}  # fmt: skip
AUTH = (  # table, columns of the key, key, value
    ("django_content_type", "id", "90", {"app_label": "shop", "model": "order"}),
    ("auth_permission", "id", "91", {"name": "Can pay", "content_type_id": 90, "codename": "pay"}),
    ("auth_group", "id", "92", {"name": "buyers"}),
    ("auth_user", "id", "93", USER),
    ("auth_group_permissions", "group_id,permission_id", "92/91", {}),
    ("auth_user_groups", "user_id,group_id", "93/92", {}),
    ("auth_user_user_permissions", "id", "94", {"user_id": 93, "permission_id": 91}),
)


@pytest.fixture(scope="module", params=[SQLITE, POSTGRESQL])
def site(request, tmp_path_factory):
    if request.param == POSTGRESQL and not IS_INSTALLED:
        pytest.skip("PostgreSQL is not installed: apt-get install postgresql")
    stack, starting = AsyncExitStack(), staged(request.param, tmp_path_factory.mktemp("stage"), lanes=4)
    with asyncio.Runner() as runner:
        yield request.param, runner.run(stack.enter_async_context(starting)), runner.run
        runner.run(stack.aclose())


def test_the_tables_are_as_in_plain_sql(site):
    """Or the write was refused with its cause."""
    (dialect, stage, run), results = site, []
    run(play(stage, dialect, SEEDS, results.append))
    assert {each.seed: each.faults for each in results} == {seed: [] for seed in SEEDS}
    assert any(each.counts["awaited writes"] for each in results)


def test_the_tables_of_djangos_auth_are_not_refused(site):
    """No job accepts a risk, and each stores its row."""
    dialect, stage, run = site
    database, client = stage.lanes[0].database, stage.lanes[0].clients[1]
    database.reset([])
    if dialect == SQLITE:
        settings = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(database.path)}
    else:
        options = psycopg.conninfo.conninfo_to_dict(database.url)
        settings = {"ENGINE": "django.db.backends.postgresql", "NAME": options["dbname"], "OPTIONS": options}
    subprocess.run([sys.executable, "-c", MIGRATE, json.dumps(settings)], check=True)

    async def store():
        async with asyncio.TaskGroup() as tasks, AsyncExitStack() as stack:
            for table, columns, _, value in AUTH:
                job = HeldJob(client, database.url, tasks)
                stack.push_async_callback(job.stop)
                mapping = Mapping(table, key=key_of(columns), sources=fields_of(value), accepts=())
                assert await job.create(f"{table}/", mapping) == ""
            for table, _, key, value in AUTH:
                await client.put(f"{table}/{key}", json.dumps(value))
            for table, _, key, _ in AUTH:
                await client.changes.wait(f"{table}/{key}")

    run(store())
    query = """
        SELECT username, is_staff, codename FROM auth_user_groups JOIN auth_group_permissions USING (group_id)
        JOIN auth_user_user_permissions USING (user_id, permission_id)
        JOIN auth_user u ON u.id = user_id JOIN auth_permission p ON p.id = permission_id"""
    assert database.connection.execute(query).fetchall() == [("ann", True, "pay")]


@pytest.mark.extended
@pytest.mark.parametrize(
    ("refusal", "is_lost", "rules"),
    [("", False, set()), ("", True, {"row"}), ("FOREIGN KEY constraint failed", True, {"refused", "row"})],
)
def test_the_checker_fails_a_job_that_refuses_ordinary_writes(tmp_path, refusal, is_lost, rules):
    """A job that refuses everything does not pass."""
    program, database, result = Program(SQLITE, 0), Sqlite(tmp_path / "rows.db"), Result(SQLITE, 0)
    database.reset(program.setup)
    judge = Judge(program, states := database.rehearse(program), result)
    database.close()
    at = [step.action for step in program.steps].index("drain")
    judge.waited(at, dict.fromkeys(judge.last_writes(at), refusal), states[0 if is_lost else at])
    assert {fault.partition(":")[0] for fault in result.faults} == rules
