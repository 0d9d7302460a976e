"""An open transaction of a connection or session, whose events go to the native library."""

from collections.abc import Callable, Generator, Iterable
from typing import Any, Self
from weakref import WeakValueDictionary, finalize, ref

from .. import _checks, _contexts, _drivers, _native, _tasks
from .._errors import Lost
from .._system import register_at_fork
from . import abandoned, progress
from .link import Link
from .progress import Work, Writer

# Attributes of connections and sessions. Another copy of the package may follow the same ones.
STATE, FENCE, SNAPSHOT, _HOOKED = (
    f"_leasehold_{name}_{id(_drivers)}" for name in ("transaction", "fence", "snapshot", "hooked")
)


class _Keepers(set["Transaction"]):
    """The transactions that keep locks for one caller. They keep this set alive."""


_keepers: WeakValueDictionary[object, _Keepers] = WeakValueDictionary()
register_at_fork(after_in_child=_keepers.clear)


def keeping(callers: Iterable[object]) -> list["Transaction"]:
    """Returns the transactions that keep locks for any of these callers."""
    return list({each for caller in callers for each in tuple(_keepers.get(caller, ()))}) if _keepers else []


class Transaction:
    """The hooks of each library report its writes, call `check` before its commit, and call `end`."""

    is_aborted = False
    # Whether an application can drop it without ending it.
    may_be_abandoned = False
    # It is created for the first lock, so that other transactions make no native call.
    native: _native.Transaction | None = None

    def __init__(self, handle: Any) -> None:
        # The reference is weak, so that an abandoned session is collected and its locks are released.
        self.handle: Callable[[], Any] = ref(handle)
        self._finalizer = finalize(handle, self._finish, has_committed=False)
        self._finalizer.atexit = False
        self.fence: Writer | None = vars(handle).get(FENCE)
        self.writer = self.fence or Writer()
        self.tail = Work()
        # The works that it has reported, by the serial numbers of their acquisitions.
        self.works: dict[int, Work] = {}
        # The database and the tables that it has written under locks. An empty name is an unknown table.
        self.database: object = None
        self.tables: set[str] = set()
        # The guards of `until_commit`, and the serial numbers of their acquisitions.
        self.guards: dict[object, Any] = {}
        self.held: set[int] = set()
        # Its callers. The acquisition keeps the id of its owner from being reused.
        self._callers: dict[object, tuple[_Keepers, object]] = {}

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

    def callers(self, work: Work) -> Iterable[object]:
        """Who may take the lock of this work again."""
        return work.callers

    def unseen_by(self, link: Link) -> set[str]:
        """The tables that it has written, if a statement on this connection would get their old rows."""
        is_other = link.handle is not self.handle() and self.database is not None
        return self.tables if is_other and link.database() == self.database else set()

    def begun(self) -> _native.Transaction:
        self.native = self.native or _native.Transaction()
        return self.native

    def keeps_locks(self) -> bool:
        return bool(self.native and self.native.keeps_locks)

    def write(self, under: list[Work], *, is_certain: bool = True) -> None:
        self.writer.join(under)
        for work in under:
            if work.keeps and work.acquisition:
                self.begun().keep(work.acquisition, is_certain)
                self._adopt(work.acquisition.serial, work, self.callers(work))

    def _adopt(self, key: int, work: Work, callers: Iterable[object]) -> None:
        if self.works.setdefault(key, work) is work:
            work.transactions.add(self)
        self.works[-self.tail.id] = self.tail
        self.tail.transactions.add(self)
        if work.granted > self.tail.granted or not self.tail.name:
            self.tail.granted, self.tail.name = work.granted, work.name
        for caller in callers:
            if caller and caller not in self._callers:
                keepers = _keepers.setdefault(caller, _Keepers())
                keepers.add(self)
                self._callers[caller] = keepers, work.acquisition

    def pass_on(self, other: "Transaction") -> None:
        """Reports that the pending changes for which this stands have been written in `other`."""
        if self.native:
            self.native.pass_on(other.begun())
        other.writer.join(self.works.values())
        for key, work in self.works.items():
            other._adopt(key, work, work.callers)

    def hold(self, guard: Any) -> Any:
        """Holds a guard's locks until the end. Returns the first guard that it got for the same locks."""
        self.begun().take_over(hold := guard._hold)
        self.writer.join([guard._work])
        self.held.update(serials := frozenset([each.serial for each, *_ in hold.acquisitions()]))
        return self.guards.setdefault((type(guard), serials, *map(hold.name, range(len(hold)))), guard)

    def end_block(self, work: Work) -> None:
        """Notes that the block of a lock under which it has written is about to end."""
        if not self.has_writes():
            self._settle(has_committed=True)
        elif self.may_be_abandoned:
            abandoned.watch(self)

    def check(self) -> None:
        """Raises `Lost` unless the kept locks are held. They are not given up from now on."""
        self.is_aborted |= bool(_drivers.is_aborted(self.driver()))
        try:
            if self.native:
                self.native.prepare()
        except Lost as loss:
            self.refuse()
            progress.note_refusal(
                loss, [*(guard._work for guard in self.guards.values()), *self.works.values()]
            )
            raise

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
            with _tasks.committing():
                result = commit()
            has_committed = not self.is_aborted
            return result
        finally:
            self.end(has_committed=has_committed)

    def wait_for(self, release: _native.Call | None) -> None:
        if release:
            self.wait(release)

    def settle(self, *, has_committed: bool) -> None:
        """Reports that its writes so far are committed or undone, although the framework goes on with it."""
        self.wait_for(self._settle(has_committed=has_committed))

    def end(self, *, has_committed: bool) -> None:
        self.wait_for(self._finish(has_committed=has_committed))

    def _settle(self, *, has_committed: bool) -> _native.Call | None:
        self._forget()
        return self.native.settle(has_committed) if self.native else None

    def _finish(self, *, has_committed: bool) -> _native.Call | None:
        self._finalizer.detach()
        if (handle := self.handle()) is not None and vars(handle).get(STATE) is self:
            del vars(handle)[STATE]
        if not self.fence:
            self.writer.end()
        self._forget()
        self.guards = {}
        return self.native.end(has_committed) if self.native else None

    def _forget(self) -> None:
        works, callers = self.works, self._callers
        self.works, self._callers, self.tables, self.tail = {}, {}, set(), Work()
        for work in works.values():
            work.transactions.discard(self)
        for keepers, _ in callers.values():
            keepers.discard(self)


def hook(handle: Any, name: str, around: Callable[..., Any], attribute: str = STATE) -> None:
    """Makes a method of one connection call `around(transaction, method, ...)` while it has a `Transaction`.

    The wrapper refers to the connection weakly, so that a discarded connection still closes at once.
    """
    weak, previous = ref(handle), vars(handle).get(name)

    def call(*args: Any, **kwargs: Any) -> Any:
        connection = weak()
        method = previous or getattr(type(connection), name).__get__(connection)
        if transaction := vars(connection).get(attribute):
            return around(transaction, method, *args, **kwargs)
        return method(*args, **kwargs)

    vars(handle)[name] = call


def rolling_back(transaction: Transaction, method: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    try:
        return method(*args, **kwargs)
    finally:
        transaction.end(has_committed=False)


@_contexts.block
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
    """Whether a statement on this connection concerns no lock. Every query of the process calls this."""
    return not (progress.works.get() or STATE in handle.__dict__ or _checks.fences.get())
