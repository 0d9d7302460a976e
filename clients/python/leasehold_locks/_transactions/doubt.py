"""Asks the server whether a query has written, if it calls a function that may."""

from collections.abc import Generator
from contextlib import suppress

from .. import _contexts, _native
from .link import Link
from .progress import Work
from .transaction import FENCE, STATE

# Whether each database's server sees all writes of a transaction.
_can_tell: dict[object, bool] = {}


def _queries(link: Link) -> tuple[str | None, str | None]:
    """Returns the queries `has_written` and `count`, as far as they work on this connection now."""
    # After a loss, a fence rolls back from another thread, which MySQL's drivers do not allow during a query.
    is_busy = link.is_streamed or (link.dialect == "mysql" and FENCE in vars(link.handle))
    if is_busy or not (queries := _native.write_queries(link.dialect)):
        return None, None
    can_tell, has_written, count = queries
    if can_tell and (database := link.database()) not in _can_tell and (rows := link.ask(can_tell)):
        _can_tell[database] = bool(rows[0][0])
    return (has_written, count) if not can_tell or _can_tell.get(database) else (None, None)


def _sum(link: Link, query: str | None) -> int | None:
    rows = link.ask(query) if query else None
    return sum(int(row[-1]) for row in rows) if rows else None


@_contexts.block
def following(link: Link, under: list[Work], *, reads_table: bool) -> Generator[None]:
    """Reports what the query in the block has done. Only a job needs to know for certain that it wrote."""
    known = vars(link.handle).get(STATE)
    native, keeps = known and known.native, [work for work in under if work.keeps]
    has_job = any(work.is_job and not (native and native.has_written(work.acquisition)) for work in keeps)
    has_written = count = before = None
    if has_job or any(known not in work.transactions for work in keeps):
        # If these fail, so does the application's own query, whose error says more.
        with suppress(Exception):
            has_written, count = _queries(link)
            before = _sum(link, count) if has_job else None
    is_read = is_certain = False
    try:
        yield
        if before is not None and (after := _sum(link, count)) is not None:
            is_certain = after != before
        else:
            # Without a fact, a query that only calls a function counts as a write.
            is_certain = has_job and not reads_table
        is_read = not is_certain and FENCE not in vars(link.handle) and _sum(link, has_written) == 0
    finally:
        if not is_read:
            (transaction := link.transaction()).write(under, is_certain=is_certain)
            if is_certain or (has_written and not has_job):
                transaction.database = link.database()
                transaction.tables.add("")
