"""Keeps the statements of a fenced block inside its transaction, and rolls that back if the lock is lost."""

import _thread
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

from .. import _native, _service
from .._drivers import in_transaction, is_aborted, sql_text
from .._errors import Lost
from .._transactions.link import has_escapes, run
from ._sql import Marks, dialect_of

_POLL_SECONDS = 0.05
_DRIVER_ERRORS = {"DatabaseError", "InterfaceError", "DBAPIError"}


def ending(statement: object, dialect: str, driver: object = None) -> str | None:
    """Returns the first words of the first statement that would end the transaction."""
    return _native.ending(sql_text(statement, driver), dialect, has_escapes(dialect, driver))


def _left(cause: str) -> RuntimeError:
    return RuntimeError(
        f"{cause}, so later work would not be fenced; leave the block to commit, or raise to roll back"
    )


class Monitor:
    """One fenced block. Call `before` and `after` around each statement, and `finish` before the commit."""

    def __init__(self, marks: Marks, database: str, driver: Any, dbapi: Any = None) -> None:
        self._marks = marks
        self._driver = driver
        self._dialect = dialect_of(database)
        # Some drivers cannot tell whether a transaction is open. For those, set a savepoint now: if it is
        # missing in `finish`, the transaction has ended early.
        self._with_savepoint = dbapi if self._dialect == "mysql" or in_transaction(driver) is None else None
        if self._with_savepoint:
            run("SAVEPOINT leasehold_fence", dbapi)
        # Held while the background thread uses the connection.
        self._mutex = _thread.allocate_lock()
        self.is_committing = self._is_running = self._is_stopped = self._has_rolled_back = False

    def before(self, statement: object) -> None:
        if self._is_stopped:
            return
        if words := ending(statement, self._dialect, self._driver):
            raise _left(f"`{words}` would end the fence's transaction")
        # Set `_is_running` before checking the lock. After a loss, either the check refuses the statement, or
        # the background thread sees it running and does not roll back beneath it.
        try:
            self._is_running = True
            self._check()
        except BaseException:
            self.after()
            raise

    def after(self) -> None:
        self._is_running = False

    def _ended_early(self) -> RuntimeError:
        # The statement that ended the transaction may have committed it.
        self._marks.is_sent = True
        return _left("the fence's transaction has been ended inside its block")

    def _note_end(self) -> None:
        """Records that the application has ended the transaction through the driver, perhaps by a commit."""
        self._marks.is_sent |= not self._has_rolled_back and in_transaction(self._driver) is False

    def _check(self) -> None:
        self._note_end()
        self._marks.check()
        if in_transaction(self._driver) is False:
            raise self._ended_early()

    def stop(self) -> None:
        """Stops the monitor from using the connection, which may now return to its pool.

        If the background thread is using the connection, this waits until it has finished.
        """
        self._is_stopped = True
        with self._mutex:
            pass

    def finish(self) -> bool:
        """Stops the monitor, and checks that the locks are held and the transaction is still open.

        Returns false if COMMIT will roll back, because the block has caught an error that aborted the
        transaction.
        """
        self.stop()
        self._check()
        if self._with_savepoint:
            try:
                run("RELEASE SAVEPOINT leasehold_fence", self._with_savepoint)
            except Exception as error:
                raise self._ended_early() from error
        return not is_aborted(self._driver)

    @contextmanager
    def reporting_loss(self) -> Iterator[None]:
        """Turns a driver's error into `Lost` if a lock has been lost.

        An error from the commit is left unchanged, because the commit's outcome may be unknown.
        """
        try:
            yield
        except Exception as error:
            if not self.is_committing and _DRIVER_ERRORS & {cls.__name__ for cls in type(error).__mro__}:
                try:
                    self._marks.check()
                except Lost as loss:
                    raise loss from error
            raise

    @contextmanager
    def cancelling(self) -> Iterator[None]:
        """Cancels the block if a lock is lost, which rolls the transaction back. This is for asyncio."""
        from .._asyncio import cancelling_on_loss

        with self.reporting_loss(), ExitStack() as stack:
            for lease in self._marks.leases:
                stack.enter_context(cancelling_on_loss(lease))
            yield

    @contextmanager
    def aborting(self, is_ours: Callable[[], bool] = lambda: True) -> Iterator[None]:
        """Starts a background thread that rolls the transaction back if a lock is lost during the block.

        This is for blocking code, because a thread cannot be cancelled as an asyncio task can.
        """
        open_block = _thread.allocate_lock()
        try:
            with self.reporting_loss(), open_block:
                # Python refuses new threads during its exit. Under gevent, this starts a greenlet.
                with suppress(RuntimeError):
                    _thread.start_new_thread(self._abort_after_loss, (open_block, is_ours))
                yield
        finally:
            self.stop()

    def _abort_after_loss(self, open_block: Any, is_ours: Callable[[], bool]) -> None:
        while not open_block.acquire(timeout=_POLL_SECONDS):
            if all(lease.valid for lease in self._marks.leases):
                continue
            try:
                with self._mutex:
                    if self._is_stopped or not is_ours():
                        return
                    if not self._is_running:
                        self._note_end()
                        self._has_rolled_back = True
                        return _roll_back(self._driver)
                    names = [
                        name for name in ("cancel_safe", "cancel", "interrupt") if hasattr(self._driver, name)
                    ]
                    if names:
                        getattr(self._driver, names[0])()
            except Exception as error:
                return _service.warn(
                    f"a fence has lost its lock, and can block the next holder until it ends: {error}"
                )


def _roll_back(driver: Any) -> None:
    """Rolls the transaction back, and leaves a new, empty one open.

    A later statement that is sent directly to the driver, bypassing the monitor, then cannot autocommit.
    """
    if hasattr(driver, "pgconn"):
        # psycopg refuses `rollback` inside its `transaction` block.
        with driver.lock:
            driver.pgconn.exec_(b"ROLLBACK; BEGIN READ ONLY")
    else:
        driver.rollback()
        if hasattr(driver, "in_transaction"):
            run("BEGIN", driver)
