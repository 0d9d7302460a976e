"""Follows the transactions that write under a lock, so that the lock lasts until they end."""

import re
from collections.abc import Callable, Generator, Iterable
from typing import Any, Self
from weakref import finalize, ref

from . import _checks, _hosts, _kept, _native, _progress
from ._errors import Lost
from ._progress import Work, Writer

# Attributes of connections and sessions. Another copy of the package may follow the same ones.
STATE, FENCE, _HOOKED = (f"_leasehold_{name}_{id(_hosts)}" for name in ("transaction", "fence", "hooked"))

_REFUSED = "The transaction that was about to commit has not committed."
_MYSQL_DEADLOCK = 1213
_VERB = re.compile(r"(?:[\s(]|/\*.*?\*/|--[^\n]*)*(\w*)", re.S)
_READS = {"SHOW", "SET", "RESET", "PRAGMA", "DESCRIBE", "DESC", "USE", "BEGIN", "START", "FETCH", "CLOSE", ""}
_QUERIES = {"SELECT", "WITH", "VALUES", "TABLE", "EXPLAIN", "DECLARE"}
# This is for upper case. Each alternative begins with a literal, which makes the search many times faster.
_CHANGE = re.compile(
    r"INTO\b(?<!\wINTO)(?! @)|DELETE(?<!\wDELETE)\s+FROM|;\s*\w"
    r"|UPDATE(?<!\wUPDATE)(?<!FOR UPDATE)(?<!KEY UPDATE)\s"
)
# Literals, quoted names and comments. The first alternative takes the rest of a statement that dialects read
# differently, so that it is searched whole.
_QUOTED = re.compile(
    r"""((?:\$(?!\d)|[#\[]|--\S|/\*M?!|/\*(?:(?!\*/).)*?/\*|'[^']*\\|"[^"]*\\).*)"""
    r"""|'[^']*'|"[^"]*"|`[^`]*`|--[^\r\n]*|/\*.*?\*/""",
    re.S,
)
_CALL = re.compile(
    r"""\s*SELECT\b(?:(?!.*\bFROM\b).*[\w"`]\s*\(.*|[\s\w,.*"]*\bFROM\s+[\w."]+\s*\()""", re.I | re.S
)
# Applications call these to set a transaction up or to read, for example in a listener of each BEGIN.
_BUILT_IN = re.compile(
    r"pg_\w+|current_\w+|set_config|now|version|unnest|generate_series|txid_current"
    r"|clock_timestamp|utc_timestamp|currval|lastval|uuid|gen_random_uuid",
    re.I,
)
# A parenthesis with the name of its function. The name is left out for a keyword, for a type, and for a
# built-in function that passes on the result of its argument.
_PARENTHESIS = re.compile(
    r"\)|(?:(?:\b(?<![.$])(?:SELECT|DISTINCT|ON|WHERE|HAVING|UNION|EXCEPT|INTERSECT|VALUES|BY|LIMIT|OFFSET"
    r"|ONLY|LATERAL|OVER|AND|OR|XOR|NOT|IN|OF|TO|[IR]?LIKE|REGEXP|BINARY|BETWEEN|OVERLAPS|DIV|MOD|CASE|WHEN"
    r"|THEN|ELSE|EXISTS|ANY|ALL|SOME|ARRAY|ROW|INTERVAL|ZONE|CAST|NULLIF|CONVERT_TZ|LAST_INSERT_ID|VARYING)"
    r"""|(?:\bAS\s+|::)\w+|\b(\w+)["`]?)\s*)?\(""",
    re.I,
)
_SAVEPOINT = re.compile(r"(?:\bTO|SAVEPOINT)\s+(?:SAVEPOINT\s+)?[\"`]?([^\s;\"`]+)", re.I)
_CONTROL = {"SAVEPOINT", "RELEASE", "ROLLBACK", "COMMIT"}


def _has_change(sql: str) -> bool:
    # The first search is fast, and settles nearly every query.
    sql = sql.upper()
    return bool(_CHANGE.search(sql) and _CHANGE.search(_QUOTED.sub(lambda found: found[1] or " ", sql)))


def _calls_own_function(sql: str) -> bool:
    """Whether a query calls a function that is not built in, other than for an argument of one that is."""
    depth = 0
    sql = _QUOTED.sub(lambda found: found[1] or (" " if found[0][0] in "-/" else " _"), sql)
    for found in _PARENTHESIS.finditer(sql):
        if found[0] == ")":
            depth = max(depth - 1, 0)
        elif depth or found[1]:
            if not depth and not _BUILT_IN.fullmatch(found[1]):
                return True
            depth += 1
    return False


def classify(sql: str, *, has_functions: bool = True) -> str | None:
    """Returns `WRITE` if a statement may write, its verb if it controls the transaction, or else `None`.

    A query that only calls a function counts as a write. One that selects from tables does not.
    """
    found: Any = _VERB.match(sql)
    verb = str(found[1]).upper()
    if verb in _QUERIES:
        call = _CALL.match(sql, found.start(1)) if has_functions else None
        return "WRITE" if (call and _calls_own_function(call[0])) or _has_change(sql) else None
    if verb in _READS:
        return "WRITE" if ";" in sql and _has_change(sql) else None
    return verb if verb in _CONTROL else "WRITE"


class Transaction:
    """An open transaction of a connection or session, and the locks that last until it ends.

    The hooks of each library call `statement` for its statements, `check` before its commit, and `end`.
    """

    is_aborted = False
    # Whether an application can drop it without ending it.
    may_be_abandoned = False

    def __init__(self, handle: Any) -> None:
        # The reference is weak, so that an abandoned session is collected and its locks are released.
        self.handle: Callable[[], Any] = ref(handle)
        self._finalizer = finalize(handle, self._finish, has_committed=False)
        self._finalizer.atexit = False
        self._fence: Writer | None = vars(handle).get(FENCE)
        self.writer = self._fence or Writer()
        # For each lock's work, the number of the latest savepoint before its first write.
        self.works: dict[Work, int] = {}
        self._savepoints: dict[str, int] = {}
        self._savepoint = 0
        # The guards of `until_commit`, each with the transactions that must end before its release.
        self.guards: dict[Any, set[Transaction]] = {}
        # The same guards by client and name, each with the names of all its locks.
        self.locks: dict[tuple[object, str], tuple[Any, list[str]]] = {}
        self._shares: list[_native.Hold] = []

    @classmethod
    def of(cls, handle: Any) -> Self:
        """Returns the transaction of a connection or session, and starts to follow it if that is new."""
        if (transaction := vars(handle).get(STATE)) is None:
            if not vars(handle).get(_HOOKED):
                cls.hook(handle)
                vars(handle)[_HOOKED] = True
            transaction = vars(handle)[STATE] = cls(handle)
        found: Self = transaction
        return found

    @staticmethod
    def hook(handle: Any) -> None:
        """Arranges for the ends of all later transactions of `handle` to be seen."""

    def driver(self) -> Any:
        return self.handle()

    def wait(self, release: _native.Call) -> object:
        return release.wait()

    def has_writes(self) -> bool:
        return True

    def is_callers(self, is_same_owner: bool) -> bool:
        """Whether this is the transaction of a caller that asks for a lock which it keeps."""
        return is_same_owner

    def write(self, under: list[Work]) -> None:
        self.writer.join(under)
        for work in under:
            if work.keeps and work not in self.works and (not work.kept or work.is_in_block()):
                self.adopt(work)

    def adopt(self, work: Work) -> None:
        self.works.setdefault(work, self._savepoint)
        work.may_keep = True
        work.transactions.add(self)

    @_hosts.block
    def statement(self, verb: str | None, sql: str) -> Generator[None]:
        """Follows a statement, which the block runs."""
        savepoint = _SAVEPOINT.search(sql) if verb in ("SAVEPOINT", "ROLLBACK") else None
        if verb == "COMMIT":
            self.check()
        try:
            yield
        except Exception as error:
            self._note_failure(error.__cause__ or error)
            raise
        if verb == "SAVEPOINT" and savepoint:
            self._savepoint = self._savepoints[savepoint[1]] = self._savepoint + 1
        elif savepoint:
            # An unknown savepoint is older than all writes under locks.
            since, self.is_aborted = self._savepoints.get(savepoint[1], 0), False
            undone = [work for work, first in self.works.items() if first >= since]
            _kept.wait_for(self.drop(undone, has_committed=False), self.wait)
        elif verb in ("COMMIT", "ROLLBACK"):
            self._unpin()
            has_committed = verb == "COMMIT" and not self.is_aborted
            _kept.wait_for(self.drop(self.works, has_committed=has_committed), self.wait)
            self.is_aborted = False

    def _note_failure(self, cause: BaseException) -> None:
        """Records that a failed statement has undone the transaction, because a COMMIT may still follow."""
        if cause.args[:1] == (_MYSQL_DEADLOCK,):
            self.drop(self.works, has_committed=False)
        # asyncpg does not report that a transaction is aborted. Only its server's errors have a `severity`.
        self.is_aborted |= bool(getattr(cause.__cause__, "severity", None))

    def check(self) -> None:
        """Raises `Lost` unless the kept locks are held. They are not given up from now on."""
        self.is_aborted |= bool(_hosts.is_aborted(self.driver()))
        try:
            for guard in self.guards:
                guard.check()
            for work in list(self.works):
                if kept := work.kept:
                    self._shares.append(kept.share())
        except Lost as loss:
            self._unpin()
            self.refuse()
            refused(loss, [*self.works, *(guard._work for guard in self.guards)])
            raise

    def _unpin(self) -> None:
        while self._shares:
            self._shares.pop().undo()

    def refuse(self) -> None:
        self.writer.is_refused = True

    def commit(self, commit: Callable[[], Any], roll_back: Callable[[], object]) -> Any:
        try:
            self.check()
        except Lost:
            roll_back()
            raise
        has_committed = False
        try:
            with _hosts.committing():
                result = commit()
            has_committed = not self.is_aborted
            return result
        finally:
            self.end(has_committed=has_committed)

    def drop(self, works: Iterable[Work], *, has_committed: bool) -> list[_native.Call]:
        """Stops keeping these locks, and starts the releases that are due."""
        releases = []
        for work in list(works):
            self.works.pop(work, None)
            work.is_undone |= not has_committed
            work.transactions.discard(self)
            releases.append(_kept.settle(work))
        return list(filter(None, releases))

    def end(self, *, has_committed: bool) -> None:
        _kept.wait_for(self._finish(has_committed=has_committed), self.wait)

    def _finish(self, *, has_committed: bool) -> list[_native.Call]:
        self._finalizer.detach()
        if (handle := self.handle()) is not None and vars(handle).get(STATE) is self:
            del vars(handle)[STATE]
        if not self._fence:
            self.writer.end()
        self._unpin()
        releases = self.drop(self.works, has_committed=has_committed)
        guards, self.guards, self.locks = self.guards, {}, {}
        for guard, transactions in guards.items():
            transactions.discard(self)
            if not transactions and not _kept.keep(guard, None) and (call := guard._hold.exit(Lost())):
                releases.append(call)
        return releases


def refused(loss: Lost, works: Iterable[Work]) -> None:
    """Updates the error with which a transaction under these locks is refused."""
    loss.outcome = "not-applied"
    if _REFUSED not in getattr(loss, "__notes__", ()):
        loss.add_note(_REFUSED)
    for work in works:
        if work.id == vars(loss).get("_work"):
            work.report(loss)
    for work in works:
        work.report(loss)


def hook(handle: Any, name: str, around: Callable[..., Any]) -> None:
    """Makes a method of one connection call `around(transaction, method, ...)` while it has a `Transaction`.

    The wrapper refers to the connection weakly, so that a discarded connection still closes at once.
    """
    weak, previous = ref(handle), vars(handle).get(name)

    def call(*args: Any, **kwargs: Any) -> Any:
        connection = weak()
        method = previous or getattr(type(connection), name).__get__(connection)
        if transaction := vars(connection).get(STATE):
            return around(transaction, method, *args, **kwargs)
        return method(*args, **kwargs)

    vars(handle)[name] = call


def rolling_back(transaction: Transaction, method: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    try:
        return method(*args, **kwargs)
    finally:
        transaction.end(has_committed=False)


@_hosts.block
def fenced(fence: Writer, *handles: object) -> Generator[None]:
    """Makes the writes of these connections and sessions count as the fence's during the block."""
    try:
        for handle in handles:
            vars(handle)[FENCE] = fence
        yield
    finally:
        for handle in handles:
            vars(handle).pop(FENCE, None)


def is_idle(handle: object) -> bool:
    """Whether a statement on this connection needs no attention. Every query of the process calls this."""
    return not (_progress.works.get() or STATE in handle.__dict__ or _checks.fences.get())
