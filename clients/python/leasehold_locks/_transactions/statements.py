"""Follows one statement of the application."""

import re
from collections.abc import Generator, Iterator
from contextlib import nullcontext

from .. import _checks, _contexts
from .._native import Statement
from . import doubt, progress
from .link import Link
from .progress import Work
from .transaction import FENCE, STATE, Transaction

_MYSQL_DEADLOCK = 1213
_PLAIN_INSERT = re.compile(r"\s*INSERT\b(?!.*\b(?:SELECT|UPDATE)\b)", re.I | re.S)
# It skips strings and comments, and captures a word, a qualified or quoted name, or a sign.
_TOKEN = re.compile(
    r"""'[^']*'|--[^\n]*|/\*.*?\*/|([\w$]++(?![.\[])|(?:[\w$.]|"[^"]*"|`[^`]*`|\[[^]]*])+|[(),])""", re.S
)
_BEFORE_TABLES = {"from", "join", "straight_join", "update", "into", "using", "table", "truncate", "copy"}
_AFTER_TABLES = {"select", "where", "set", "values", "returning", "group", "order"}


@_contexts.block
def following(link: Link, sql: str) -> Generator[None]:
    """Follows the statements of one text, which the block runs."""
    under = progress.current()
    statements = link.scan(sql)
    if link.dialect == "mysql" and (snapshot := link.snapshot()):
        snapshot.before(link, sql, under)
    for work in under:
        if work.lenders:
            _refuse_old_rows(link, sql, statements, work)
    changes = [each for each in statements if each.verb in ("write", "doubt")]
    writes = [each for each in changes if each.verb == "write"]
    is_open = bool(changes and under) and link.will_commit_later()
    if writes:
        _checks.write_around_fence(sql, link.driver())
    if changes and not is_open:
        if fence := vars(link.handle).get(FENCE):
            fence.join(under)
        else:
            progress.note_write(under)
    # A flush may write the caller's earlier changes, so only the session knows whether a job has made any.
    is_certain = link.flushed is None
    if writes and is_open:
        link.transaction().write(under, is_certain=is_certain and writes[0] is statements[0])
    transaction: Transaction | None = vars(link.handle).get(STATE)
    if transaction and any(each.verb == "commit" for each in statements):
        transaction.check()
    link.is_streamed |= any(each.is_deferred for each in changes)
    is_doubtful = is_open and not writes
    reads_table = is_doubtful and all(each.reads_table for each in changes)
    try:
        with doubt.following(link, sql, under, reads_table=reads_table) if is_doubtful else nullcontext():
            yield
    except Exception as error:
        if transaction := vars(link.handle).get(STATE):
            _note_failure(transaction, error.__cause__ or error)
        raise
    if not (transaction := vars(link.handle).get(STATE)):
        return
    for statement in statements:
        # A later statement of the text may follow a savepoint or a commit.
        if is_open and statement.verb in ("write", "doubt") and statement is not statements[0]:
            transaction.write(under, is_certain=is_certain and statement.verb == "write")
        _note_success(link, transaction, statement)


def _note_success(link: Link, transaction: Transaction, statement: Statement) -> None:
    native = transaction.native
    match statement.verb:
        case "write":
            transaction.database = transaction.database or link.database()
            transaction.tables.add(statement.name.lower())
        case "savepoint" if native:
            native.set_savepoint(statement.name)
        case "release" if native:
            native.release_savepoint(statement.name)
        case "rollback to":
            transaction.is_aborted = False
            transaction.wait_for(native.roll_back_to(statement.name) if native else None)
        case "commit" | "rollback" as verb:
            transaction.settle(has_committed=verb == "commit" and not transaction.is_aborted)
            transaction.is_aborted = False


def _note_failure(transaction: Transaction, cause: BaseException) -> None:
    """Records that a failed statement has undone the transaction, because a COMMIT may still follow."""
    if cause.args[:1] == (_MYSQL_DEADLOCK,):
        transaction.settle(has_committed=False)
    # asyncpg does not report that a transaction is aborted. Only its server's errors have a `severity`.
    transaction.is_aborted |= bool(getattr(cause.__cause__, "severity", None))


def _tables(sql: str) -> Iterator[str]:
    """Yields the words that stand where a table's name can."""
    # For each open parenthesis, whether the text is in a list of tables.
    is_in_list, is_table = [False], False
    for token in filter(None, _TOKEN.findall(sql.lower())):
        if is_table:
            yield from re.findall(r"[\w$]+", token)
        if token == "(":
            is_in_list.append(is_table)
        elif token == ")" and len(is_in_list) > 1:
            is_in_list.pop()
        elif token in _BEFORE_TABLES or token in _AFTER_TABLES:
            is_in_list[-1] = token in _BEFORE_TABLES
        is_table = token in _BEFORE_TABLES or (is_in_list[-1] and token in ("(", ",", "only", "ignore"))


def _refuse_old_rows(link: Link, sql: str, statements: list[Statement], work: Work) -> None:
    """Refuses a statement that would not see the writes of the transaction that has lent its lock."""
    if not any(each.reads_table or each.verb in ("write", "doubt") for each in statements):
        return
    tables = {table for lender in work.lenders for table in lender.unseen_by(link)}
    if not tables or _PLAIN_INSERT.match(sql):
        return
    # The lock's own owner may go on to other tables, for example in a session for an audit log.
    if work.is_borrowed or not tables.isdisjoint(_tables(sql)):
        raise RuntimeError(
            f"another transaction of this caller keeps the lock `{work.name}` and has not committed, so this "
            "statement would get old rows; use that transaction's session, commit it first, or pass "
            "ends_with_block=True if the lock does not protect its data"
        )
