"""The exceptions. The native module creates them, so they must not define `__init__`."""

from typing import Literal


class Error(Exception):
    """The base of leasehold's exceptions. All of them can be pickled."""

    outcome: Literal["not-applied", "applied", "unknown"] = "not-applied"
    """Whether the failed request took effect at the engine."""


class Busy(Error, TimeoutError):
    """The lock was still taken when the timeout ended."""


class Lost(Error):
    """The hold ended before the work under it did, so the work may have overlapped with another holder's."""

    progress: Literal["rolled-back", "partial"] = "partial"
    """What is certain about the work.

    `rolled-back` means that a fence, `until_commit` or a kept lock has refused its transaction before the
    commit, and that no other write under the lock was seen. Retry only if that transaction was all of the
    work. With `partial`, all of the work may be stored, or a part of it, or nothing.
    """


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
