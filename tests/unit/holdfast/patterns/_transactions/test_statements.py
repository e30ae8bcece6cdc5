"""What a statement does to its transaction."""

from __future__ import annotations

import pytest
from holdfast.patterns._transactions.statements import Kind, kind_of

STATEMENTS = {
    Kind.READ: [
        "select 1;",
        "/* route=a */ -- why\n (SELECT 1) UNION (SELECT 2)",
        "SELECT * FROM t FOR UPDATE",
        "WITH a AS (SELECT updated FROM t) SELECT * FROM a",
        "SET search_path = a; SELECT 1",
    ],
    Kind.WRITE: [
        "/* SELECT */ UPDATE t SET a = 1",
        "-- SELECT 1",
        "WITH a AS (DELETE FROM t RETURNING *) SELECT * FROM a",
        "SELECT 1; UPDATE t SET a = 1",
        "EXPLAIN ANALYZE INSERT INTO t VALUES (1)",
        "BEGIN raise_prices(); END;",
        "CALL raise_prices()",
        b"SELECT 1",
    ],
    Kind.BEGIN: ["BEGIN IMMEDIATE", "START TRANSACTION;"],
    Kind.UNDO: ["ROLLBACK TO SAVEPOINT a"],
    Kind.ROLLBACK: ["ROLLBACK"],
}


@pytest.mark.parametrize("kind", STATEMENTS)
def test_a_statement_writes_unless_it_is_known_not_to(kind):
    """Comments and further statements hide no write."""
    assert [each for each in STATEMENTS[kind] if kind_of(each) is not kind] == []
