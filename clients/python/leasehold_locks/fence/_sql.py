"""What the SQL fences share."""

from collections.abc import Generator, Iterator
from contextlib import contextmanager

from .. import _checks, _contexts, _hooks
from .._errors import Lost, Stale
from .._lease import Lease
from .._native import SqlFence
from .._transactions import progress
from .._transactions.link import DIALECTS
from .._transactions.transaction import fenced
from ._holders import listed, sequencer

TABLE = "leasehold_fence"


def dialect_of(database: str) -> str:
    if not isinstance(database, str):
        raise TypeError(
            f'expected the name of a database, such as "postgresql", not {type(database).__name__}'
        )
    if database not in DIALECTS:
        raise ValueError(f"there is no fence for {database!r}; use postgresql, mysql, mariadb or sqlite")
    return DIALECTS[database]


def nested(remedy: str) -> RuntimeError:
    return RuntimeError(
        f"a fence must be the outermost transaction, so that it commits before the release; {remedy}"
    )


class Marks:
    """The locks whose marks one fenced transaction raises, and the state of that transaction."""

    def __init__(self, holders: object, table: str) -> None:
        holders = listed(holders)
        self.sequencers = [sequencer(holder) for holder in holders]
        self.table = table
        self.leases = [holder for holder in holders if isinstance(holder, Lease)]
        self.writer = progress.Writer()
        # Whether COMMIT may have been sent.
        self.is_sent = False

    @_contexts.block
    def watching(self, driver: object, *handles: object) -> Generator[None]:
        """Registers the fence as open on these handles, for `Lost.progress` and for `_checks`."""
        _hooks.install()
        works = [*(lease._work for lease in self.leases), *progress.current()]
        self.writer.join(works)
        try:
            with _checks.in_fence(driver), fenced(self.writer, *handles):
                yield
        except BaseException as error:
            if not self.is_sent and (isinstance(error, Stale) or not all(each.valid for each in self.leases)):
                self.writer.is_refused = True
            if isinstance(error, Lost) and self.writer.is_refused:
                progress.note_refusal(error, works)
            raise
        finally:
            self.writer.end(may_have_written=self.is_sent)

    def check(self, *, commits: bool = False) -> None:
        """Raises `Lost` if a lock has been lost. `commits` says that the caller sends COMMIT next.

        Call this as the last step before the commit, so that a `Lost` normally means that nothing has
        committed.
        """
        for lease in self.leases:
            lease.check()
        self.is_sent |= commits

    @contextmanager
    def raising(self, database: str, placeholder: str = "%s") -> Iterator[SqlFence]:
        """Yields the statements to run, and adds the remedy to the driver's error about a missing table."""
        fence = SqlFence(dialect_of(database), self.table, self.sequencers, placeholder)
        try:
            yield fence
        except Exception as error:
            if any(words in str(error) for words in ("does not exist", "doesn't exist", "no such table")):
                table = "" if self.table == TABLE else f", table={self.table!r}"
                error.add_note(
                    f"Create the table of marks: execute leasehold_locks.fence.schema({database!r}{table})."
                )
            raise
