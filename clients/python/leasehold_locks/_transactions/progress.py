"""The work under a lock, and what is certain about it for `Lost.progress`."""

from collections.abc import Iterable, Sequence
from contextvars import ContextVar
from itertools import count
from typing import Any

from .. import _native, _patching
from .._errors import Lost

works: ContextVar[tuple["Work", ...]] = ContextVar("leasehold_locks.works", default=())
# Orders grants, reads and snapshots.
numbers = count(1)


class Work:
    """The work under an acquisition and its re-entries.

    Without an acquisition, it is the work of a term, or a transaction's *tail*: what a context does after the
    blocks of the locks which that transaction keeps. One tail stands for any number of kept locks.

    As a context manager, it sets the `progress` of a `Lost` error that passes through it.
    """

    acquisition: _native.Acquisition | None = None
    name, is_job = "", False
    generator: tuple[int, object] | None = None
    # Who has asked for the lock last: the owner's id, and a weak reference to the task, if there is one.
    callers: tuple[int, object] = (0, None)
    # Whether the lock protects the data of transactions, and whether it also lasts until they commit.
    protects = keeps = False
    # The transactions from which a block has taken the lock again, and whether that block has another owner.
    lenders: Sequence[Any] = ()
    is_borrowed = False
    is_partial = False

    def __init__(self) -> None:
        self.id = self.granted = next(numbers)
        # The open transactions that have reported a write under the lock. The native module reads this.
        self.transactions: set[Any] = set()
        # The transactions under the lock that are open or were refused.
        self.writers: set[Writer] = set()

    def is_current(self) -> bool:
        if self.acquisition:
            return self.acquisition.is_in_use
        # The tail of a session that has been flushed is replaced by that of its connection.
        return any(each.tail is self for each in self.transactions.copy())

    def is_open(self) -> bool:
        """Whether its lock is still in use, or kept."""
        return bool(self.transactions) or self.is_current()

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
        if not all(each.is_refused for each in writers) or self.is_partial or _patching.has_unseen_orm():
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
    """Returns the work of this context's open blocks, and the tails of the locks that are kept since."""
    found: list[Work] = []
    tails: list[Work] = []
    for work in (known := works.get()):
        if work.is_current():
            found.append(work)
        elif work.transactions:
            tails += (transaction.tail for transaction in work.transactions.copy())
    if len(found) < len(known):
        found = list(dict.fromkeys(tails + found)) if tails else found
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


def note_refusal(loss: Lost, under: Sequence[Work]) -> None:
    """Updates the error with which a transaction under these locks is refused."""
    loss.outcome = "not-applied"
    note = "The transaction that was about to commit has not committed."
    if note not in getattr(loss, "__notes__", ()):
        loss.add_note(note)
    for work in sorted(under, key=lambda work: work.id != vars(loss).get("_work")):
        work.report(loss)
