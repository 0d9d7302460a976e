"""What this package needs to know about one connection of a framework."""

from contextlib import closing
from functools import lru_cache
from typing import Any

from .. import _native

# The dialect of each name that Django, SQLAlchemy or the `leasehold` command uses for a database.
DIALECTS = {
    "postgresql": "postgres",
    "postgres": "postgres",
    "mysql": "mysql",
    "mariadb": "mysql",
    "sqlite": "sqlite",
}
_NO_BACKSLASH_ESCAPES = 512
_CACHED_LENGTH_MAX = 8192
_scan_again = lru_cache(512)(_native.scan)


def has_escapes(dialect: str, driver: object) -> bool:
    """Whether a backslash escapes the next character in a plain string."""
    return dialect == "mysql" and not getattr(driver, "server_status", 0) & _NO_BACKSLASH_ESCAPES


def run(statement: str, connection: Any) -> list[Any]:
    """Runs a statement on a DB-API connection, where the framework's logs and listeners do not see it."""
    with closing(connection.cursor()) as cursor:
        cursor.execute(statement)
        rows = cursor.fetchall() if cursor.description else []
        return [tuple(row.values()) if isinstance(row, dict) else row for row in rows]


class Link:
    """A connection, for the time of one statement."""

    # Whether the statement's rows are fetched later, so that it has not finished when it returns.
    is_streamed = False
    # If the statement is part of an ORM's flush: the works under which the flushed changes were made.
    flushed: Any = None

    def __init__(self, handle: Any, vendor: str) -> None:
        self.handle, self.dialect = handle, DIALECTS.get(vendor, vendor)

    def scan(self, sql: str) -> list[_native.Statement]:
        scan = _scan_again if len(sql) <= _CACHED_LENGTH_MAX else _native.scan
        return scan(sql, self.dialect, "\\" in sql and has_escapes(self.dialect, self.driver()))

    def driver(self) -> Any:
        return self.handle

    def database(self) -> object:
        """Identifies the database, or returns `None` if no other connection can reach it."""

    def will_commit_later(self) -> bool:
        """Whether the statement is in a transaction, other than one that is wrapped around a test."""
        return True

    def transaction(self) -> Any:
        """Returns the connection's `Transaction`, and starts to follow it if that is new."""
        raise NotImplementedError

    def snapshot(self) -> Any:
        """Returns the connection's `Snapshot`, if it may have one."""

    def ask(self, query: str) -> list[Any] | None:
        """Runs a query of leasehold in the transaction, or returns `None` if the connection is busy."""
        raise NotImplementedError
