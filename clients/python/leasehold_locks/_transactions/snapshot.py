"""Keeps a block from using the snapshot that MySQL has taken before its lock.

Under REPEATABLE READ, the first plain read fixes what the transaction sees. Unlike PostgreSQL, MySQL then
lets it overwrite newer rows.
"""

import re
from collections.abc import Callable, Iterable
from typing import Any

from .._native import Statement
from . import progress
from .link import Link
from .progress import Work

_UNREAD_MAX = 100
_LEVEL = (
    "SHOW SESSION VARIABLES WHERE Variable_name IN ('transaction_isolation', 'tx_isolation', 'autocommit')"
)
_IMPLICIT_COMMIT = re.compile(r"\s*(?:CREATE|DROP|ALTER|RENAME|TRUNCATE)\s(?![\w\s]*\bTEMPORARY\b)", re.I)


class Snapshot:
    """What the transactions of one connection have read."""

    # Whether the application has had the driver's own connection, whose statements nobody sees.
    is_exposed = False
    # The framework's object for the current transaction, if it has one.
    _transaction: object = None
    # When the snapshot was taken, in `progress.numbers`.
    _taken: int | None

    def __init__(self, *, has_missed_statements: bool) -> None:
        self.restart()
        if has_missed_statements:
            self._taken, self._is_plain, self._may_have_begun = 0, False, True

    def restart(self) -> None:
        self._taken = None
        # Whether the transaction has nothing that a commit would store or free.
        self._is_plain = True
        self._is_repeatable: bool | None = None
        # Whether a statement may have begun it, which suspends the connection's autocommit.
        self._may_have_begun = False
        self._savepoints: list[str] = []
        self._unread: list[tuple[str, bool, int]] = []
        # The locks whose blocks have read from a snapshot that is older than they are.
        self._misled: set[Work] = set()
        # Whether the latest statement has done so.
        self.is_outdated = False

    def ending(self, end: Callable[[], Any]) -> Any:
        result = end()
        self.restart()
        return result

    def enter(self, transaction: object) -> None:
        """Notes the framework's current transaction. A listener's statements can precede it."""
        if transaction is not self._transaction:
            if self._transaction is not None:
                self.restart()
            self._transaction = transaction

    def note(self, handle: Any, sql: str, is_streamed: bool) -> None:
        """Notes a statement outside all locks. Most transactions end before anybody needs to scan those."""
        self._unread.append((sql, is_streamed, next(progress.numbers)))
        if len(self._unread) > _UNREAD_MAX:
            self._catch_up(handle)

    def _catch_up(self, handle: Any) -> None:
        unread, self._unread, link = self._unread, [], Link(handle, "mysql")
        for sql, link.is_streamed, time in unread:
            for statement in link.scan(sql):
                self._follow(link, statement, sql, [], time)

    def before(self, link: Link, sql: str, under: list[Work]) -> None:
        """Follows statements that are about to run, and may renew the snapshot or refuse a write."""
        self._catch_up(link.handle)
        self.is_outdated = False
        for statement in link.scan(sql):
            self._follow(link, statement, sql, under, next(progress.numbers))

    def _follow(self, link: Link, statement: Statement, sql: str, under: list[Work], time: int) -> None:
        match statement.verb:
            case "read" | "doubt" as verb:
                # A flush reads back only the rows that it has written.
                if (statement.reads_table or verb == "doubt") and not statement.is_current:
                    self._taken = time if self._taken is None else self._taken
                    self._read(link, self._taken, under if link.flushed is None else [])
                self._is_plain &= verb == "read" and not (statement.is_current or link.is_streamed)
            case "write":
                if self._misled and not statement.is_current:
                    # The comparison in `stale.py` checks the UPDATE of a flush.
                    is_checked = link.flushed is not None and sql.startswith("UPDATE")
                    self._refuse(() if is_checked else under if link.flushed is None else link.flushed)
                self._is_plain = False
                self._may_have_begun |= sql.startswith("XA ")
                if _IMPLICIT_COMMIT.match(sql):
                    self._taken = None
            case "begin":
                self._is_plain, self._may_have_begun = False, True
                if "SNAPSHOT" in sql.upper():
                    self._taken = time
                if statement.is_current:
                    self._is_repeatable = False
            case "savepoint":
                self._savepoints.append(statement.name)
            # SQLAlchemy does not release a savepoint to which it has rolled back.
            case "release" | "rollback to" as verb if verb == "release" or statement.name.startswith(
                "sa_savepoint_"
            ):
                while self._savepoints and self._savepoints.pop() != statement.name:
                    pass
            case "commit" | "rollback":
                self.restart()

    def _read(self, link: Link, taken: int, under: list[Work]) -> None:
        if not (later := [work for work in under if work.protects and work.granted > taken]):
            return
        if self._is_repeatable is None:
            settings = {row[0]: row[1] for row in link.ask(_LEVEL) or ()}
            if settings.get("autocommit") == "ON" and not (self._may_have_begun or self.is_exposed):
                self._taken = None
                return
            self._is_repeatable = "REPEATABLE-READ" in settings.values()
        if not self._is_repeatable:
            return
        if self._is_plain and not self._savepoints and not self.is_exposed:
            link.ask("COMMIT")
            self._taken = next(progress.numbers)
        else:
            self.is_outdated = True
            self._misled.update(work for work in later if work.keeps)

    def _refuse(self, under: Iterable[Work]) -> None:
        if work := next((work for work in under if work in self._misled), None):
            raise RuntimeError(
                f"the block of the lock `{work.name}` has read from a snapshot that this transaction took "
                "before the lock, so its write may overwrite newer data; use READ COMMITTED, take the lock "
                "before the first query, read with FOR UPDATE, or pass ends_with_block=True if the lock does "
                "not protect the transaction's data"
            )
