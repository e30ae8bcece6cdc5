"""A statement counts only if it had its effect on its row, and none on the other rows of jobs."""

from __future__ import annotations

from contextlib import closing

import pytest
from holdfast import EventKind
from holdfast.changes import Change
from holdfast_worker.connections import Unusable
from holdfast_worker.write_behind.database.dialect import Stage
from holdfast_worker.write_behind.mapping import Mapping
from holdfast_worker.write_behind.position import Notes
from holdfast_worker.write_behind.table import Table

from tests.integration.databases import KEY_AND_VALUE, both, postgresql, sqlite

pytestmark = pytest.mark.slow


def trigger(database, when, body, *, skips=False):
    head = f"CREATE TRIGGER f {when} ON t FOR EACH ROW"
    if database.is_sqlite:
        database(f"{head} BEGIN {body}; {'SELECT RAISE(IGNORE);' * skips} END")
    else:
        code = f"BEGIN {body}; RETURN {'NULL' if skips else 'coalesce(new, old)'}; END"
        database(
            f"CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $${code}$$",
            f"{head} EXECUTE FUNCTION f()",
        )


def url_of_user(database, rights):
    """For a user who owns nothing but the positions."""
    database("DROP ROLE IF EXISTS narrow", "CREATE ROLE narrow LOGIN", "GRANT ALL ON SCHEMA public TO narrow")
    database(f"GRANT SELECT, INSERT, UPDATE, DELETE ON {rights} TO narrow")
    return database.engine.url.update_query_dict({"options": "-c role=narrow"}).render_as_string(False)


# ---- other rows ----


@both
@pytest.mark.parametrize("action", ["CASCADE", "SET NULL", "SET DEFAULT"])
def test_a_removal_changes_no_table_of_a_job_by_any_path(database, action):
    """Also one that is newer than the job, behind a table that has none. That one may change."""
    database(KEY_AND_VALUE, "INSERT INTO t VALUES ('a', ''), ('b', '')")
    worker = database.worker(accepts=())
    database(
        "CREATE TABLE middle (key text PRIMARY KEY REFERENCES t ON DELETE CASCADE)",
        f"CREATE TABLE leaf (key text PRIMARY KEY, value text REFERENCES middle ON DELETE {action})",
        "INSERT INTO middle VALUES ('a'), ('b')",
    )
    database.store(database.worker("leaf"), {"k": "a"})
    reasons = database.store(worker, {"a": None, "b": None})
    assert (list(reasons), "of table leaf" in reasons["a"]) == (["a"], True)
    assert database("SELECT * FROM middle, leaf") == [("a", "k", "a")]
    worker = database.worker(accepts=("cascades",))
    assert "of table leaf" in database.store(worker, {"a": "again"}, removed_at=1)["a"]
    assert database.store(worker, {"a": None}) == {}


@both
def test_a_tree_loses_only_the_rows_that_are_removed(database):
    """A child has moved away, is removed too, or stays."""
    database("CREATE TABLE t (key text PRIMARY KEY, value text REFERENCES t ON DELETE CASCADE)")
    worker = database.worker(accepts=())
    database.store(
        worker, {"a": "a", "b": "b", "c": "c", "moves": "a", "x": "moves", "goes": "b", "stays": "c"}
    )
    assert list(database.store(worker, {"a": None, "b": None, "c": None, "moves": "c", "goes": None})) == [
        "c"
    ]
    assert dict(database("SELECT * FROM t")) == {"c": "c", "moves": "c", "x": "moves", "stays": "c"}
    assert "cascades into t" in " ".join(database.worker().table.unsafe)


@both
def test_an_update_and_a_trigger_cascade_into_no_table_of_a_job(database):
    """Its keys would keep what their rows have lost."""
    database(
        "CREATE TABLE t (key text PRIMARY KEY, value text UNIQUE)",
        "CREATE TABLE leaf (key text PRIMARY KEY, value text REFERENCES t (value) ON UPDATE CASCADE)",
        "INSERT INTO t VALUES ('a', '1'), ('b', '2'), ('c', '3')",
    )
    trigger(database, "AFTER DELETE", "DELETE FROM leaf WHERE key = old.key")
    database.store(database.worker("leaf"), {"c": "1"})
    assert sorted(database.store(database.worker(accepts=()), {"a": "4", "b": "5", "c": None})) == ["a", "c"]
    assert database("SELECT * FROM leaf") == [("c", "1")]


@postgresql
def test_a_cascade_is_seen_in_a_partition_that_the_worker_may_not_read(database):
    """Nor may it read the positions of that schema."""
    database(
        KEY_AND_VALUE,
        "INSERT INTO t VALUES ('a', ''), ('b', '')",
        "CREATE SCHEMA far",
        "CREATE TABLE far.leaf (key text, n int, value text REFERENCES t ON DELETE CASCADE,"
        " PRIMARY KEY (key, n)) PARTITION BY RANGE (n)",
        "CREATE TABLE far.low PARTITION OF far.leaf FOR VALUES FROM (0) TO (9)",
    )
    assert sorted(
        database.store(database.worker("far.leaf"), dict.fromkeys(("k/1", "k/01", "k/9"), "a"))
    ) == ["k/01", "k/9"]
    worker = database.worker(url=url_of_user(database, "t"), accepts=())
    assert list(database.store(worker, {"a": None, "b": None})) == ["a"]
    assert database("SELECT * FROM far.leaf") == [("k", 1, "a")]


@postgresql
@pytest.mark.parametrize("timing", ["", "DEFERRABLE INITIALLY DEFERRED"])
def test_a_lock_on_a_parent_or_a_unique_value_holds_up_no_other_row(database, timing):
    """A row that the other transaction has added is updated afterwards."""
    database(
        "CREATE TABLE parents (name text PRIMARY KEY)",
        "INSERT INTO parents VALUES ('1'), ('2'), ('3'), ('4')",
        f"CREATE TABLE t (key text PRIMARY KEY, value text UNIQUE REFERENCES parents {timing}, more int)",
    )
    worker, page = database.worker(), {"a": "1", "b": "2", "c": "3", "d": "4"}
    with database.engine.connect() as other:
        other.exec_driver_sql(
            "BEGIN; SELECT FROM parents WHERE name = '1' FOR UPDATE; INSERT INTO t VALUES ('b', '3')"
        )
        assert sorted(database.store(worker, page)) == ["a", "b", "c"]
        other.exec_driver_sql("COMMIT")
    assert database.store(worker, page) == {}
    assert dict(database("SELECT key, value FROM t")) == page


@both
@pytest.mark.parametrize("table", ["t", "leaf"])
@pytest.mark.parametrize(
    "body",
    [
        "UPDATE {} SET value = 'harmed' WHERE key = new.value",
        "DELETE FROM {} WHERE key = new.value",
        "INSERT INTO {} SELECT 'further', '' WHERE new.value = 'k'",
    ],
)
def test_the_trigger_of_a_write_changes_no_other_row_of_a_job(database, table, body):
    """Unless that is accepted."""
    database(KEY_AND_VALUE)
    database.store(database.worker(table, creates=True), {"k": "v"})
    trigger(database, "AFTER INSERT", body.format(table))
    reasons = database.store(database.worker(accepts=()), {"a": "k", "b": "none"})
    assert (list(reasons), "--accept spreading-triggers" in reasons["a"]) == (["a"], True)
    assert database(f"SELECT * FROM {table} WHERE key <> 'b'") == [("k", "v")]
    assert database.store(database.worker(accepts=("spreading-triggers",)), {"a": "k"}) == {}


@postgresql
def test_a_deferred_trigger_is_counted_too(database):
    """It would run at the commit."""
    database(KEY_AND_VALUE, "INSERT INTO t VALUES ('k', 'v')")
    trigger(database, "AFTER UPDATE", "DELETE FROM t WHERE key = new.value")
    database(
        "CREATE CONSTRAINT TRIGGER g AFTER INSERT ON t INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION f()"
    )
    assert list(database.store(database.worker(accepts=()), {"a": "k", "b": "none"})) == ["a"]


@postgresql
def test_without_statistics_an_old_job_goes_on_and_a_new_one_is_refused(database):
    """Only the removal before a write is refused: it might take the children of the new row."""
    database("CREATE TABLE t (key text PRIMARY KEY, value text REFERENCES t ON DELETE CASCADE)")
    url = database.engine.url.update_query_dict({"options": "-c track_counts=off"}).render_as_string(False)
    database.store(old := database.worker(url=url), {"a": "a", "b": "a", "c": "c"})
    assert "track_counts" in database.store(old, {"a": "a"}, removed_at=1)["a"]
    assert database.store(old, {"c": None}) == {}
    assert dict(database("SELECT * FROM t")) == {"a": "a", "b": "a"}
    with pytest.raises(Unusable, match="track_counts"):
        database.worker(url=url, accepts=())


@both
def test_rows_that_wait_for_their_parents_take_no_transaction_each(database):
    """The parent is missing or locked. The rows between them are stored together."""
    database(
        "CREATE TABLE parents (id int PRIMARY KEY)",
        "INSERT INTO parents VALUES (0), (1)",
        "CREATE TABLE t (key text PRIMARY KEY, value int REFERENCES parents)",
    )
    worker = database.worker(url=None if database.is_sqlite else url_of_user(database, "t, parents"))
    page = [Change(EventKind.PUT, b"p/%d" % n, b"%d" % (n % 3), 1) for n in range(300)]
    with database.engine.connect() as other:
        if not database.is_sqlite:
            other.exec_driver_sql("BEGIN; SELECT FROM parents WHERE id = 1 FOR UPDATE")
        refusals = database.run(worker.store(page, {each.key: Stage.FRESH for each in page}))
    locked = 0 if database.is_sqlite else 100
    assert sorted(each.is_lock for each in refusals.values()) == [False] * 100 + [True] * locked
    assert database("SELECT count(*) FROM t") == [(200 - locked,)]
    assert database("SELECT position FROM holdfast_positions")[0][0] < 20


@both
def test_a_foreign_key_pairs_its_columns_in_their_declared_order(database):
    """Otherwise a row whose parent exists would wait for it."""
    database(
        "CREATE TABLE parents (a int, b int, PRIMARY KEY (a, b))",
        "INSERT INTO parents VALUES (1, 2)",
        "CREATE TABLE t (key text PRIMARY KEY, x int, y int, FOREIGN KEY (y, x) REFERENCES parents)",
    )
    values = b'{"x": 2, "y": 1}', b'{"x": 3, "y": 3}'
    page = [Change(EventKind.PUT, b"p/%d" % n, values[n % 2], 1) for n in range(200)]
    database.run(database.worker(columns=["x,y"]).store(page, {each.key: Stage.FRESH for each in page}))
    assert database("SELECT count(*) FROM t") == [(100,)]


@sqlite
def test_a_cascade_is_seen_however_its_foreign_key_spells_the_column(database):
    database(
        "CREATE TABLE t (key text PRIMARY KEY, value text UNIQUE)",
        "CREATE TABLE leaf (key text PRIMARY KEY, value text REFERENCES T (VALUE) ON UPDATE CASCADE)",
        "INSERT INTO t VALUES ('a', '1')",
    )
    database.store(database.worker("leaf"), {"c": "1"})
    assert "of table leaf" in database.store(database.worker(accepts=()), {"a": "2"})["a"]


# ---- the row itself ----


@both
def test_an_update_meets_no_check_or_trigger_of_a_new_row(database):
    """An upsert does."""
    database(
        "CREATE TABLE t (key text PRIMARY KEY, value int, stock int DEFAULT 0, CHECK (value <= stock))",
        "INSERT INTO t VALUES ('old', 0, 10)",
        "CREATE TABLE added (key text)",
    )
    assert database.store(worker := database.worker(), {"old": "2"}) == {}
    trigger(database, "BEFORE INSERT", "INSERT INTO added VALUES (new.key)")
    assert database.store(worker, {"old": "3", "new": "0"}) == {}
    assert database("SELECT * FROM added") == [("new",)]


@both
@pytest.mark.parametrize("column", ["key", "value"])
def test_a_trigger_may_change_the_values_of_its_row_but_not_the_key(database, column):
    """The difference is noted. A refusal leaves no trace."""
    database(KEY_AND_VALUE)
    trigger(database, "AFTER INSERT", f"UPDATE t SET {column} = lower({column}) WHERE key = new.key")
    reasons = database.store(worker := database.worker(accepts=()), {"A": "X", "b": "y"})
    outcome = list(reasons), worker.table.differences, dict(database("SELECT * FROM t"))
    if column == "key":
        assert outcome == (["A"], {}, {"b": "y"})
    else:
        assert outcome == ([], {b"p/A": "value"}, {"A": "x", "b": "y"})


@both
def test_a_trigger_may_not_change_another_row_of_its_page(database):
    """That would look like the work of the other row's own trigger."""
    database(KEY_AND_VALUE, "INSERT INTO t VALUES ('a', ''), ('b', ''), ('c', '')")
    trigger(database, "AFTER UPDATE", "UPDATE t SET value = 'harmed' WHERE key = new.value")
    assert list(database.store(database.worker(accepts=()), {"a": "1", "b": "a", "c": "3"})) == ["b"]
    assert dict(database("SELECT * FROM t")) == {"a": "1", "b": "", "c": "3"}


@postgresql
@pytest.mark.parametrize("columns", ["value", "value,at"])
def test_a_trigger_fills_a_column_that_is_not_null(database, columns):
    """Whether or not the job has something for it."""
    database("CREATE TABLE t (key text PRIMARY KEY, value text, at date NOT NULL)")
    trigger(database, "BEFORE INSERT OR UPDATE", "new.at = now()")
    worker = database.worker(columns=[columns], accepts=())
    for value in "12":
        assert database.store(worker, {"k": {"value": value, "at": "2001-01-01"}}) == {}
    assert database("SELECT value, at > '2002-01-01' FROM t") == [("2", True)]
    assert worker.table.differences == ({b"p/k": "at"} if "at" in columns else {})


@postgresql
def test_a_new_job_needs_the_right_to_advance_its_sequence(database):
    """One that has run before goes on, and reports it."""
    database("CREATE TABLE t (id serial PRIMARY KEY, value text)")
    url = url_of_user(database, "t")
    table = Table(url, Mapping("t"), b"", creates=False, is_new=True)
    with closing(table), pytest.raises(Unusable, match="GRANT USAGE, UPDATE ON SEQUENCE t_id_seq"):
        table.open()
    assert database.store(old := database.worker(url=url, accepts=()), {"1": "v"}) == {}
    assert "t_id_seq" in " ".join(old.table.unsafe)
    database("GRANT USAGE, UPDATE ON SEQUENCE t_id_seq TO narrow")
    assert database.store(database.worker(url=url, accepts=()), {"2": "v"}) == {}
    assert database("SELECT nextval('t_id_seq')") == [(3,)]


@sqlite
def test_a_trigger_keeps_its_own_clause_for_conflicts(database):
    """That of the job's statement would replace it."""
    database(KEY_AND_VALUE, "CREATE TABLE seen (value text UNIQUE)")
    trigger(database, "AFTER INSERT", "INSERT OR IGNORE INTO seen VALUES (new.value)")
    assert database.store(database.worker(), {"a": "v", "b": "v"}) == {}


@both
def test_a_table_that_deletes_softly_must_be_accepted(database):
    """Then a removal is done once. A job from before this refusal goes on, and reports it."""
    database(KEY_AND_VALUE, "INSERT INTO t VALUES ('a', ''), ('b', '')")
    trigger(database, "BEFORE DELETE", "UPDATE t SET value = value || 'gone' WHERE key = old.key", skips=True)
    with pytest.raises(Unusable, match="--accept soft-deletes"):
        database.worker(accepts=())
    assert database.store(database.worker(accepts=("soft-deletes",)), {"a": None}) == {}
    assert database.store(old := database.worker(), {"b": None}) == {}
    assert "DELETE into an UPDATE" in " ".join(old.table.unsafe)
    assert database("SELECT value FROM t") == [("gone",)] * 2


@both
def test_a_removal_that_a_trigger_skips_leaves_no_trace(database):
    """It is tried again and again."""
    database(KEY_AND_VALUE, "INSERT INTO t VALUES ('a', '')", "CREATE TABLE tries (key text)")
    trigger(database, "BEFORE DELETE", "INSERT INTO tries VALUES (old.key)", skips=True)
    assert "keeps the row" in database.store(database.worker(), {"a": None})["a"]
    assert database("SELECT * FROM tries") == []


@postgresql
@pytest.mark.parametrize(
    ("change", "message"),
    [
        ("CREATE TABLE heir () INHERITS (t)", "--accept inheritance"),
        ("CREATE RULE r AS ON DELETE TO t DO INSTEAD UPDATE t SET value = ''", "--accept soft-deletes"),
        ("CREATE RULE r AS ON UPDATE TO t DO INSTEAD NOTHING", "has a rule"),
        ("ALTER POLICY p ON t USING (value <> '')", "--accept hidden-rows"),
    ],
)
def test_a_schema_that_becomes_unsafe_takes_no_rows(database, change, message):
    """A policy that only checks new values is safe."""
    database(
        KEY_AND_VALUE,
        "ALTER TABLE t ENABLE ROW LEVEL SECURITY",
        "CREATE POLICY p ON t USING (true) WITH CHECK (value <> 'bad')",
    )
    worker = database.worker(url=url_of_user(database, "t"), accepts=())
    assert list(database.store(worker, {"a": "good", "b": "bad"})) == ["b"]
    database(change)
    with pytest.raises(Unusable, match=message):
        database.store(worker, {"a": None})


# ---- marks ----


@both
def test_a_write_after_a_removal_gets_a_new_row_once(database):
    """The next worker may get the same page. The removal holds also if the write is refused."""
    database(
        "CREATE TABLE t (key text PRIMARY KEY, value int, is_admin int DEFAULT 0)",
        "INSERT INTO t VALUES ('a', 1, 1), ('b', 1, 1)",
    )
    page = {"a": "2", "b": "bad"}
    assert list(database.store(database.worker(), page, removed_at=5)) == ["b"]
    assert database("SELECT * FROM t") == [("a", 2, 0)]
    database("UPDATE t SET is_admin = 7", "INSERT INTO t VALUES ('b', 3, 7)")
    database.store(database.worker(), page, removed_at=5)
    assert database("SELECT * FROM t ORDER BY key") == [("a", 2, 7), ("b", 3, 7)]


@both
def test_a_counter_is_stored_only_over_the_number_that_it_began_with(database):
    """Or over its own earlier value, whose confirmation was lost."""
    database(
        "CREATE TABLE t (key text PRIMARY KEY, value int)",
        "INSERT INTO t VALUES ('used', 500), ('same', 1), ('zero', 0), ('null', NULL)",
    )
    for value in "12":
        page = dict.fromkeys(("used", "same", "zero", "null", "new"), value)
        assert sorted(database.store(database.worker(), page, counted_from=0, counted_at=5)) == [
            "same",
            "used",
        ]
    assert dict(database("SELECT * FROM t")) == {"used": 500, "same": 1, "zero": 2, "null": 2, "new": 2}


@sqlite
def test_another_job_of_the_same_name_inherits_no_marks(database):
    """A new cluster counts the same revisions again."""
    database.store(database.worker(creates=True), {"k": "500"}, counted_from=0, counted_at=1)
    table = (worker := database.worker()).table
    with table.reading() as connection:
        seen = table.position_row.read(connection)
    table.position_row.notes = Notes(job="another")
    table.claim(seen, seen.job, "another term")
    assert list(database.store(worker, {"k": "1"}, counted_from=0, counted_at=1)) == ["k"]


# ---- URLs ----


@postgresql
def test_the_first_of_several_hosts_that_answers_is_used(database, tmp_path):
    """In the form of libpq. The first is an empty folder for sockets."""
    database(KEY_AND_VALUE)
    info = database.worker().table._driver.info
    hosts = f"{tmp_path}:1,{info.host}:{info.port}".replace("/", "%2F")
    worker = database.worker(url=f"postgresql://{info.user}:{info.password}@{hosts}/{info.dbname}")
    assert database.store(worker, {"k": "v"}) == {}


@sqlite
def test_a_uri_names_its_file(database, tmp_path):
    """An option that the job would not follow is refused."""
    uri = f"sqlite:///file:{tmp_path}/r%6Fws.db?uri=true"
    database.store(database.worker(url=f"{uri}&mode=rw", creates=True), {"k": "v"})
    assert database("SELECT * FROM t") == [("k", "v")]
    with pytest.raises(Unusable, match="mode=ro"):
        database.worker(url=f"{uri}&mode=ro")
