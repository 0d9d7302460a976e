"""The work under a hold, and what is certain about it for `Lost.progress`."""

from collections.abc import Iterable
from contextvars import ContextVar
from itertools import count
from typing import TYPE_CHECKING, Any
from weakref import ref

from . import _hosts
from ._errors import Lost

if TYPE_CHECKING:
    from ._commits import Transaction
    from ._kept import Kept

works: ContextVar[tuple["Work", ...]] = ContextVar("leasehold_locks.works", default=())
numbers = count(1)


class Work:
    """The work under a hold and its re-entries.

    As a context manager, it sets the `progress` of a `Lost` error that passes through it.
    """

    # These describe the request that acquired the lock. They must not keep its client alive.
    name, owner, client_id, is_job = "", 0, 0, False
    engine: object = None
    ttl: float | None = None
    generator: tuple[int, object] | None = None
    # When the minimum hold ends, by the monotonic clock.
    held_until = 0.0
    # Identifies the native acquisition.
    serial = 0
    # Whether the lock lasts until the writes under it are committed.
    keeps = False
    # Whether the end of a block must call `Holder._keep`. The native module reads this.
    may_keep = False
    kept: "Kept | None" = None
    # Whether a transaction that wrote under the lock has been rolled back since the block's end.
    is_undone = False
    is_partial = False

    def __init__(self) -> None:
        self.id = next(numbers)
        # Orders the latest grant or re-entry among those of all locks.
        self.granted = self.id
        # The references are weak, because discarding a guard releases its lock.
        self.guards: list[ref[Any]] = []
        # The open transactions that have written under the lock, if it `keeps`.
        self.transactions: set[Transaction] = set()
        # The transactions under the lock that are open or were refused.
        self.writers: set[Writer] = set()

    def is_in_block(self) -> bool:
        for each in self.guards:
            if (guard := each()) is not None and not (guard._is_kept or guard._hold.released):
                return True
        return False

    def __enter__(self) -> None:
        pass

    def __exit__(self, _class: object, error: BaseException | None, _traceback: object) -> None:
        if isinstance(error, Lost):
            self.report(error)

    def report(self, loss: Lost) -> None:
        """Sets `loss.progress`. If the loss is another lock's, this work can only make it `partial`."""
        is_own = vars(loss).setdefault("_work", self.id) == self.id
        # Read the writers first, because one that ends sets `is_partial` before it leaves that set.
        writers = self.writers.copy()
        if not all(each.is_refused for each in writers) or self.is_partial or _hosts.has_unseen_orm():
            loss.progress = "partial"
        elif is_own and writers:
            loss.progress = "rolled-back"


class Writer:
    """A transaction that may write under some locks."""

    # Whether leasehold has refused it before its COMMIT was sent.
    is_refused = False

    def __init__(self) -> None:
        self._works: set[Work] = set()

    def join(self, under: Iterable[Work]) -> None:
        for work in under:
            if not work.is_partial:
                work.writers.add(self)
                self._works.add(work)

    def end(self, *, may_have_written: bool = True) -> None:
        joined, self._works = self._works, set()
        for work in () if self.is_refused else joined:
            work.is_partial |= may_have_written
            work.writers.discard(self)


def current() -> list[Work]:
    """Returns the work of the locks that this context holds, or that are kept since it held them."""
    found = [work for work in works.get() if work.kept or work.is_in_block()]
    if len(found) < len(works.get()):
        works.set(tuple(found))
    return found


def enter(work: Work) -> None:
    known = works.get()
    # Drop ended work only now and then if there is much of it, so that many locks take linear time.
    if known and (len(known) < 16 or not len(known) % 256):
        known = tuple(current())
    works.set((*known, work))


def note_write(under: Iterable[Work]) -> None:
    """Records a write that no transaction can take back."""
    for work in under:
        work.is_partial = True
