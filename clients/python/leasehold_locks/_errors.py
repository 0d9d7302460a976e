"""The exceptions. The native module creates them, so they must not define `__init__`."""

from functools import cached_property
from typing import Literal


class Error(Exception):
    """The base of leasehold's exceptions. All of them can be pickled."""

    outcome: Literal["not-applied", "applied", "unknown"] = "not-applied"
    """Whether the failed request took effect at the engine."""


class Busy(Error, TimeoutError):
    """The lock was still taken when the timeout ended."""


class Lost(Error):
    """The hold ended before the work under it did, so the work may have overlapped with another holder's."""

    committed: bool = False
    """Deprecated, because it cannot say whether to retry; use `progress`.

    It is true if a fence has committed, Django or SQLAlchemy has committed a statement that looks like a
    write, or a Redis fence has run any command but GET. So it can be true although nothing was stored. It is
    false if the loss rolls a transaction back, even after an earlier commit.
    """

    @cached_property
    def progress(self) -> Literal["finished", "partial", "nothing-seen"]:
        """How far the work got. Treat it as done only if `finished`, and retry it only if `nothing-seen`.

        `finished` means that the lock's block returned, and that no transaction inside or around the block is
        still open, or was refused or rolled back because of the loss. Otherwise the value is `partial` if a
        commit was seen or sent. It is also `partial` while another thread has a statement or a transaction of
        this work that can still commit.

        leasehold sees only work that goes through fences, Django and SQLAlchemy, and it does not see a thread
        that is between two statements. With `LEASEHOLD_HOOKS=off`, the value is always `partial` if Django or
        SQLAlchemy has been imported.
        """
        # Imported here to avoid a cycle: `_hosts` needs the native module, which imports this module.
        from ._hosts import has_unseen_orm

        return "partial" if self.committed or has_unseen_orm() else "nothing-seen"


class Stale(Error):
    """A fence has refused the token, because it has seen a later holder's. Lock again, and read again."""

    token: int
    """The token that was refused."""
    seen: int
    """The highest token that the storage has seen (its mark). It refuses lower tokens."""


class InvalidInput(Error, ValueError):
    """A name, a URL or an option is invalid. Nothing was sent."""


class Unsupported(Error):
    """The engine lacks the requested feature or a required guarantee."""


class Refused(Error):
    """The engine refused the claim, for example because the name is in use as another kind of lock."""


class QueueFull(Error):
    """The lock has as many waiters as the engine or the client allows. A later retry may succeed."""


class Unavailable(Error):
    """The engine did not answer, or not in time. A retry may succeed."""


class Denied(Error):
    """The server rejected this user or operation."""


class Corrupt(Error):
    """The stored data is damaged or belongs to another program. It was not changed."""


class Closed(Error):
    """The client has been closed, or the campaign has ended."""


class Unexpected(Error):
    """A bug, or an unforeseen situation."""
