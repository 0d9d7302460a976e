"""Locks that are kept after their blocks, until the writes under them are committed."""

from collections.abc import Callable, Hashable, Sequence
from contextlib import suppress
from time import monotonic
from typing import TYPE_CHECKING, Any
from weakref import ref

from . import _abandoned, _checks, _closing, _native, _progress
from ._arguments import Terms
from ._errors import Lost
from ._progress import Work
from ._service import warn
from ._system import register_at_fork

if TYPE_CHECKING:
    from ._commits import Transaction

# The work of each kept lock, by its engine and its name.
_works: dict[tuple[object, str], Work] = {}
register_at_fork(after_in_child=_works.clear)


def _engine(client: _native.Client) -> object:
    url = client.url
    if isinstance(url, str):
        return id(client) if url.startswith("memory") else url
    return url if isinstance(url, Hashable) else id(url)


def is_any_kept(client: _native.Client) -> bool:
    """Whether a lock in this client's engine is kept for a transaction."""
    return any(engine == _engine(client) for engine, _ in _works.copy())


class Kept:
    """The guard of a block that has ended, which open transactions still need."""

    def __init__(self, guard: Any, exception: BaseException | None) -> None:
        self.hold: _native.Hold = guard._hold
        self._work: Work = guard._work
        if exception is not None:
            self.hold.note_exception(exception)
        # The exception itself is not stored, because its frames would keep an abandoned session alive.
        self.exception = SystemExit(exception.code) if isinstance(exception, SystemExit) else None
        self.has_failed = exception is not None and self.exception is None
        self._keys = [(self._work.engine, self.hold.name(index)) for index in range(len(self.hold))]
        _works.update(dict.fromkeys(self._keys, self._work))
        self.watch()

    def watch(self) -> None:
        """Gives the lock up if another caller waits for it, from one TTL after now."""
        self._watch = self.hold.give_way(self._work.ttl)

    def share(self, name: str | None = None) -> _native.Hold:
        """Returns a re-entry, or raises `Lost`. The lock is not given up while the re-entry exists."""
        with self._work:
            if not self.hold.released:
                self.hold.check(None)
            if (share := self.hold.share(name or self._keys[0][1])) is None:
                raise Lost(
                    f"the lock `{self._keys[0][1]}` was kept for this transaction for more than its TTL, and "
                    "was given up because another caller may have been waiting; commit sooner, take the lock "
                    "around the transaction or with until_commit, or pass ends_with_block=True if it does "
                    "not protect the transaction's data"
                )
        return share

    def release(self) -> _native.Call | None:
        self._watch = None
        for key in self._keys:
            if _works.get(key) is self._work:
                _works.pop(key, None)
        if self._work.is_job and self._work.is_undone and not self.has_failed:
            warn(
                f"the job `{self._work.name}` returned, but its transaction was rolled back, so it may run "
                "again; commit after a statement that may write, such as a query that only calls a function"
            )
        return self.hold.exit(Lost() if self.has_failed or self._work.is_undone else self.exception)


def keep(guard: Any, exception: BaseException | None) -> bool:
    """Ends a guard's block. Returns whether its lock is kept, and otherwise the caller must release it."""
    work: Work = guard._work
    for borrowed in guard._borrowed:
        if not keep(borrowed, exception):
            borrowed._hold.undo()
    if guard._is_kept or guard._hold.released:
        return bool(guard._is_kept)
    work.guards = [each for each in work.guards if each() not in (guard, None)]
    if kept := work.kept:
        kept.watch()
        return False
    for transaction in work.transactions.copy():
        if not transaction.has_writes():
            transaction.drop([work], has_committed=True)
    if not work.transactions or work.is_in_block():
        return False
    work.kept, work.is_undone, guard._is_kept = Kept(guard, exception), False, True
    # Another thread may have ended the last transaction meanwhile.
    settle(work)
    for transaction in work.transactions.copy():
        if transaction.may_be_abandoned:
            _abandoned.watch(transaction)
    return True


def settle(work: Work) -> _native.Call | None:
    """Starts the release of a kept lock that no transaction needs any more."""
    kept: Kept | None = None if work.transactions else vars(work).pop("kept", None)
    return kept.release() if kept else None


def wait_for(releases: Sequence[_native.Call], wait: Callable[[_native.Call], object]) -> None:
    # A loss is only logged, because the transaction has already ended.
    for release in releases:
        with suppress(Lost):
            wait(release)


class Tracker:
    """Connects one request to the work of its hold. The native request calls `retake` and `granted`."""

    place = ""
    # If a generator made the request: the id of that generator's frame, and the code, line and thread that
    # resumed it.
    generator: tuple[int, object] | None = None
    # The caller's transactions, if the request names them, as that of `until_commit` does.
    within: "list[Transaction] | None" = None
    owner = 0
    # If this request is only for the rest of another's locks: that request, and the work that has the others.
    _whole: "tuple[Tracker, dict[str, Work]] | None" = None
    _may_retake = True

    def __init__(
        self,
        client: _native.Client,
        kind: tuple[Any, ...],
        names: list[str],
        terms: Terms,
        timeout: float | None,
        on_busy: Any,
        guard_class: type,
        keeps: bool,
    ) -> None:
        self.client, self.kind, self.names, self.terms = client, kind, names, terms
        self._timeout, self._on_busy, self._guard_class, self._keeps = timeout, on_busy, guard_class, keeps

    def granted(self, guard: Any) -> None:
        _closing.note(self.client, guard, is_for_block=self._on_busy != "none")
        known = _progress.works.get() if self.terms[5] else ()
        serial = guard._hold.serial
        if entered := [each for each in known if each.serial == serial]:
            work = entered[0]
            work.guards = [each for each in work.guards if each() is not None]
        else:
            work = Work()
            work.name, work.owner, work.is_job = self.names[0], self.owner, self.kind[0] == "job"
            work.engine, work.client_id, work.serial = _engine(self.client), id(self.client), serial
            work.ttl, work.generator = self.terms[0], self.generator
            self._hold_at_least(work)
            _progress.enter(work)
        work.keeps |= self._keeps
        work.guards.append(ref(guard))
        guard._work = work
        if self._whole:
            self._whole[0]._borrow(guard, self._whole[1])

    def retake(self, owner: int, task: object) -> _native.Call | None:
        """Serves the request from the locks that the caller's own transaction keeps, if there are any."""
        self.owner = owner
        if not _works or not self._may_retake or self.kind[0] == "permits":
            return None
        is_pool, engine = self.kind[0] == "pool", _engine(self.client)
        names = [f"{self.names[0]}/{member}" for member in self.kind[1]] if is_pool else self.names
        own = {name: work for name in names if (work := _works.get((engine, name))) and self._may_share(work)}
        if self.kind[0] != "job" and (early := [name for name, work in own.items() if self._is_early(work)]):
            if not is_pool or len(early) == len(names):
                # The engine finds the lock busy. A wait there would make the transaction give the lock up.
                return self._with(self.names, 0, self._on_busy).start(task)
            own = {name: work for name, work in own.items() if name not in early}
        if not own:
            return None
        name, work = next(iter(own.items()))
        if self.kind[0] == "job":
            return self._skip_or_refuse(work, task)
        if not is_pool and (missing := [name for name in names if name not in own]):
            rest = self._with(missing, self._timeout, self._on_busy)
            rest.tracker._whole = self, own
            return rest.start(task)
        guard = self._share(self._guard_class(), name, own.pop(name))
        if is_pool:
            guard._pool = self.names[0]
        elif own:
            self._borrow(guard, own)
        return _native.Call.of(guard)

    def _hold_at_least(self, work: Work) -> None:
        if at_least := self.terms[1]:
            work.held_until = monotonic() + at_least

    def _is_early(self, work: Work) -> bool:
        """Whether the minimum hold of a kept lock outlasts this request's timeout."""
        timeout = self._timeout
        return timeout is not None and work.held_until > monotonic() + timeout and not work.is_in_block()

    def _may_share(self, work: Work) -> bool:
        if work.is_in_block() and not self.terms[5]:
            return False
        # A try through another client stands for another caller, for example in a test of exclusion.
        if self._timeout == 0 and work.client_id != id(self.client):
            return False
        transactions = work.transactions.copy()
        if self.within is not None:
            return not transactions.isdisjoint(self.within)
        return any(each.is_callers(work.owner == self.owner) for each in transactions)

    def _with(self, names: list[str], timeout: float | None, on_busy: Any) -> _native.Request:
        arguments = self.client, self.kind, names, self.terms, timeout, on_busy, self._guard_class
        tracker = Tracker(*arguments, self._keeps)
        tracker._may_retake = False
        return _native.Request(*arguments, tracker)

    def _skip_or_refuse(self, work: Work, task: object) -> _native.Call | None:
        if (kept := work.kept) and kept.has_failed:
            # The failed run may have dropped its session.
            _abandoned.collect()
        if not (kept := work.kept):
            return None
        kept.share().undo()
        if work.is_job and (kept.has_failed or work.is_undone):
            raise RuntimeError(
                f"the job `{self.names[0]}` has failed after it wrote in this transaction, so its lock is "
                "kept; end the transaction before the next call, or call the job inside a savepoint"
            )
        # The engine knows whether this is the same occurrence, or one that has finished earlier.
        return self._with(self.names, 0, "kept").start(task)

    def _share(self, guard: Any, name: str, work: Work) -> Any:
        if not (kept := work.kept):
            raise Lost(f"the lock `{name}` has ended with its transaction, which another thread has ended")
        guard._hold, guard._work = kept.share(name), work
        work.guards.append(ref(guard))
        work.granted = next(_progress.numbers)
        self._hold_at_least(work)
        if work not in _progress.works.get():
            _progress.enter(work)
        return guard

    def _borrow(self, guard: Any, own: dict[str, Work]) -> None:
        """Completes the guard of several locks with those that the transaction keeps."""
        from ._lease import Lease

        guard._borrowed = [self._share(Lease(), name, work) for name, work in own.items()]
        leases = {lease.name: lease for lease in (*guard, *guard._borrowed)}
        guard._leases, guard._work.may_keep = [leases[name] for name in self.names], True

    def check_generators(self, place: str | None) -> None:
        _checks.locate(self, place)
        held = [work for work in _progress.current() if work.is_in_block()]
        _checks.interleaved_generators(self, held)
