"""Creates the native request for a lock, and installs the hooks that follow the transactions under it."""

from typing import Any, Literal, TypeAlias

from . import _green, _hooks, _native
from ._arguments import Terms
from ._transactions.tracker import Tracker

OnBusy: TypeAlias = Literal["raise", "raise-unless-finished", "skip", "none"]


def create(
    client: _native.Client,
    kind: tuple[Any, ...],
    names: list[str],
    terms: Terms,
    timeout: float | None,
    on_busy: OnBusy,
    guard_class: type,
    ends_with_block: bool,
    place: str | None = None,
    skips: str | None = None,
    reservation: int | str | None = None,
) -> _native.Request:
    _green.refuse_eventlet(waits=timeout != 0)
    tracker = Tracker(client, kind[0], names[0], not ends_with_block, on_busy != "none")
    tracker.refusal = _hooks.install()
    if terms.reentrant:
        tracker.check_generators(place)
    return _native.Request(
        client, kind, names, terms, timeout, on_busy, guard_class, tracker, skips, reservation
    )
