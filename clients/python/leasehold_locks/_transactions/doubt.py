"""Asks the server whether a query has written, if it calls a function that may."""

import re
from collections.abc import Generator
from contextlib import suppress

from .. import _contexts, _drivers, _native
from .link import Link
from .progress import Work
from .transaction import FENCE, STATE

_LOCK_TABLE = re.compile(r"(?:^|;|\*/)\s*LOCK\s", re.I | re.M)

# Whether each database's server sees all writes of a transaction.
_can_tell: dict[object, bool] = {}


def _may_ask(link: Link, sql: str) -> bool:
    """Whether queries around this text leave its results as they are."""
    if link.dialect != "mysql":
        # A query would take PostgreSQL's snapshot before the transaction has locked its tables.
        return not (link.is_streamed or _LOCK_TABLE.search(sql))
    # After a loss, a fence rolls back from another thread, which MySQL's drivers do not allow during a query.
    is_busy = link.is_streamed or FENCE in vars(link.handle) or _drivers.is_unbuffered(link.driver())
    return not (is_busy or len(link.scan(sql)) > 1 or "SQL_CALC_FOUND_ROWS" in sql.upper())


def _queries(link: Link, sql: str) -> tuple[str | None, str | None]:
    """Returns the queries `has_written` and `count`, as far as they work on this connection now."""
    if not (queries := _native.write_queries(link.dialect)) or not _may_ask(link, sql):
        return None, None
    can_tell, has_written, count = queries
    if can_tell and (database := link.database()) not in _can_tell and (rows := link.ask(can_tell)):
        _can_tell[database] = bool(rows[0][0])
    return (has_written, count) if not can_tell or _can_tell.get(database) else (None, None)


def _sum(link: Link, query: str | None) -> int | None:
    rows = link.ask(query) if query else None
    return sum(int(row[-1]) for row in rows) if rows else None


@_contexts.block
def following(link: Link, sql: str, under: list[Work], *, reads_table: bool) -> Generator[None]:
    """Reports what the query in the block has done. Only a job needs to know for certain that it wrote."""
    known = vars(link.handle).get(STATE)
    native, keeps = known and known.native, [work for work in under if work.keeps]
    has_job = any(work.is_job and not (native and native.has_written(work.acquisition)) for work in keeps)
    has_written = count = before = None
    if has_job or any(known not in work.transactions for work in keeps):
        # If these fail, so does the application's own query, whose error says more.
        with suppress(Exception):
            has_written, count = _queries(link, sql)
            before = _sum(link, count) if has_job else None
    is_read = is_certain = False
    try:
        yield
        if before is not None and (after := _sum(link, count)) is not None:
            is_certain = after != before
        else:
            # Without a fact, a query that only calls a function counts as a write.
            is_certain = has_job and not (reads_table or _LOCK_TABLE.search(sql))
        is_read = not is_certain and FENCE not in vars(link.handle) and _sum(link, has_written) == 0
    finally:
        if not is_read:
            (transaction := link.transaction()).write(under, is_certain=is_certain)
            if is_certain or (has_written and not has_job):
                transaction.database = link.database()
                transaction.tables.add("")
