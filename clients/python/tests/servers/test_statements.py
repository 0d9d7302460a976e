"""The table of statements that the fences of all languages share."""

import json
from contextlib import closing, suppress

import pytest
from databases import engine, kind, sql
from programs import ROOT
from pymysql.constants import CLIENT

from leasehold_locks._native import scan
from leasehold_locks.fence._monitor import ending

ROWS = json.loads((ROOT / "clients/binding/statements.json").read_text("utf-8"))
CASES = [row for row in ROWS if "ends" in row]


def test_the_scanner_agrees_with_the_table() -> None:
    assert {case["dialect"] for case in CASES} == {"postgres", "mysql", "sqlite"}
    assert [case for case in CASES if bool(ending(case["sql"], case["dialect"])) != case["ends"]] == []
    for row in (row for row in ROWS if "effect" in row):
        verbs = {each.verb for each in scan(row["sql"], row["dialect"], row["dialect"] == "mysql")}
        assert next((verb for verb in ("write", "doubt") if verb in verbs), "read") == row["effect"], row


@pytest.mark.long
@pytest.mark.parametrize("database", ["postgres", "mysql"], indirect=True)
def test_the_server_agrees_with_the_table(database: str, name: str) -> None:
    sql(database, f"CREATE DATABASE {name}")
    url, wrong = f"{database.rsplit('/', 1)[0]}/{name}", []
    bind = engine(url, connect_args={"client_flag": CLIENT.MULTI_STATEMENTS} if kind(url) == "mysql" else {})
    for case in (case for case in CASES if case["dialect"] == kind(url)):
        sql(url, "DROP TABLE IF EXISTS t, u", "DROP FUNCTION IF EXISTS f", "CREATE TABLE t (a varchar(99))")
        with closing(bind.raw_connection()) as connection:
            cursor, has_ended = connection.cursor(), True
            cursor.execute("INSERT INTO t VALUES ('')")
            cursor.execute("SAVEPOINT before_case")
            with suppress(bind.dialect.dbapi.Error if case["ends"] else ()):
                cursor.execute(case["sql"])
                while cursor.nextset():
                    pass
            with suppress(bind.dialect.dbapi.Error):
                cursor.execute("ROLLBACK TO before_case")
                has_ended = False
        wrong += [case] * (has_ended != case["ends"])
    assert wrong == []


@pytest.mark.long
@pytest.mark.parametrize("database", ["mysql"], indirect=True)
def test_mysql_without_backslash_escapes(database: str) -> None:
    with closing(engine(database).raw_connection()) as connection:
        for sql_mode, words in ("", "START"), ("NO_BACKSLASH_ESCAPES", None):
            connection.cursor().execute(f"SET sql_mode = '{sql_mode}'")
            assert ending(r"SELECT 'a\', '; start now'", "mysql", connection.driver_connection) == words
