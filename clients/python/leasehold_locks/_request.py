"""Creates the native request for a lock, and sets up the checks and the tracking of commits for it."""

from typing import Any, Literal, TypeAlias

from . import _commits, _green, _native, _progress
from ._arguments import Terms

OnBusy: TypeAlias = Literal["raise", "raise-unless-finished", "skip", "none"]


def create(
    client: _native.Client,
    kind: tuple[Any, ...],
    names: list[str],
    terms: Terms,
    timeout: float | None,
    on_busy: OnBusy,
    guard_class: type,
    place: str | None = None,
    skips: str | None = None,
) -> _native.Request:
    _green.refuse_eventlet(waits=timeout != 0)
    # A permit only limits load, and a reader changes nothing. Neither has to be held until a transaction
    # commits, so `_commits` does not track them.
    trace = None if kind[0] in ("permits", "read") else _commits.watch(names[0], terms[5], place)
    if trace is None:
        _commits.install()
        trace = _native.Trace()
    guards = _progress.GuardFactory(guard_class, trace, names, terms[5])
    return _native.Request(client, kind, names, terms, timeout, on_busy, guards, trace, skips)
