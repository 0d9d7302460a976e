"""Checks the types and ranges of arguments. The limits of each engine are checked in Rust."""

import json
import math
import os
from collections.abc import Iterable, Mapping
from datetime import timedelta
from itertools import islice
from operator import index
from typing import Any, NamedTuple, TypeAlias, TypedDict

from . import _native

Seconds: TypeAlias = float | timedelta
EngineOptions: TypeAlias = Mapping[str, str | Seconds | os.PathLike[str]]

_SECONDS_MAX = 100 * 365 * 24 * 3600


class Options(TypedDict, total=False):
    """The keyword options of every kind of lock.

    Attributes:
        ttl: How long the hold lasts after each renewal, which is also about how long a crashed holder blocks
            others. The default is the client's.
        at_least: Keeps the lock taken this long, even if it is released or the process dies earlier.
        at_most: Ends the hold this long after it began, even if the holder hangs; see `Guard.extend`.
        payload: Text that `inspect` shows beside the owner, of at most 1,024 bytes.
        fenced: Declares that the storage checks the fencing token. A route that is configured with
            `fencing = "required"` refuses a lock without this declaration.
        reentrant: If the caller already holds the lock through this client, shares that hold and its token
            instead of waiting. The last release frees the lock. Not for semaphores, pools and jobs.
        ends_with_block: Releases the lock when its block ends, even if an open transaction has written under
            it. Use it for a lock that does not protect that transaction's data.
    """

    ttl: Seconds | None
    at_least: Seconds | None
    at_most: Seconds | None
    payload: str | None
    fenced: bool
    reentrant: bool
    ends_with_block: bool


class Terms(NamedTuple):
    """The options that the native module takes. It and stored pickles rely on their order."""

    ttl: float | None = None
    at_least: float | None = None
    at_most: float | None = None
    payload: str | None = None
    fenced: bool = False
    reentrant: bool = False


_NO_TERMS = Terms()


class WithOptions:
    """The checked options of a handle or a decorator. A pickle has its terms as a plain tuple."""

    _ends_with_block = False

    def _set_options(self, options: Options) -> None:
        self._terms = _terms(options) if options else _NO_TERMS
        self._ends_with_block = flag("ends_with_block", options.get("ends_with_block", False))

    def __getstate__(self) -> dict[str, Any]:
        return vars(self) | {"_terms": tuple(self._terms)}

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state, _terms=Terms(*state["_terms"]))


def _terms(options: Options) -> Terms:
    if unknown := options.keys() - Options.__optional_keys__:
        raise TypeError(
            f"a lock has no option {min(unknown)!r}; its options are ttl, at_least, at_most, payload, "
            "fenced, reentrant and ends_with_block, and the wait is the `timeout` of lock() or acquire()"
        )
    payload = options.get("payload")
    return Terms(
        seconds("ttl", options.get("ttl"), positive=True),
        seconds("at_least", options.get("at_least")),
        seconds("at_most", options.get("at_most"), positive=True),
        None if payload is None else text("payload", payload),
        flag("fenced", options.get("fenced", False)),
        flag("reentrant", options.get("reentrant", False)),
    )


def engine_options(options: EngineOptions | None) -> str:
    """Returns the options as a JSON object. The native module checks their names and values."""
    if not isinstance(options, Mapping | None):
        raise TypeError(f'options must be a dict such as {{"schema": "locks"}}, not {type(options).__name__}')

    def plain(value: object) -> object:
        if isinstance(value, timedelta):
            return value.total_seconds()
        if isinstance(value, float):
            return value if math.isfinite(value) else None
        value = os.fspath(value) if isinstance(value, os.PathLike) else value
        return value if isinstance(value, str | int) else None

    return json.dumps({str(name): plain(value) for name, value in (options or {}).items()}, sort_keys=True)


def refuse_reentrant(what: str, options: Options) -> None:
    """Raises an error if `options` has `reentrant`, which `what` does not support.

    This is for semaphores, pools and jobs. There, a second request by the same caller asks for something new,
    such as a further permit, so it cannot share the first hold.
    """
    if options.get("reentrant"):
        raise ValueError(f"{what} cannot be reentrant; leave that option out, or use a mutex")


def seconds(what: str, value: Any, *, positive: bool = False) -> float | None:
    """Converts an optional time to seconds."""
    if value is None:
        return None
    remedy = (
        "use 0 not to wait, or None to wait without a limit"
        if what == "timeout"
        else "correct it or leave it out"
    )
    if isinstance(value, timedelta):
        number = value.total_seconds()
    elif isinstance(value, bool) or not hasattr(value, "__float__"):
        raise TypeError(
            f"{what} must be seconds, such as 2.5, or a timedelta, not {type(value).__name__}; {remedy}"
        )
    else:
        try:
            number = float(value)
        except OverflowError:
            number = float("inf")
    if not 0 <= number <= _SECONDS_MAX or (positive and number == 0):
        lowest = "more than 0" if positive else "at least 0"
        raise ValueError(f"{what} must be {lowest} seconds and at most 100 years, not {number}; {remedy}")
    return abs(number)  # -0.0


def duration(value: Any) -> float:
    """Converts a required time to seconds."""
    if (number := seconds("duration", value)) is None:
        raise TypeError("duration must be seconds, such as 60, or a timedelta, not None")
    return number


def text(what: str, value: object) -> str:
    """Checks a string. Errors do not show it, because it may be a secret."""
    if not isinstance(value, str):
        remedy = "decode it" if isinstance(value, bytes) else "convert it with str()"
        if what == "url" and not isinstance(value, bytes):
            remedy = (
                "leasehold opens its own connections, which renew locks while yours are busy, so pass the "
                "server's URL; SQLAlchemy has it in engine.url.render_as_string(hide_password=False)"
            )
        raise TypeError(f"{what} must be a str, not {type(value).__name__}; {remedy}")
    if not value.isascii() and any("\ud800" <= character <= "\udfff" for character in value):
        raise ValueError(f"{what} has a lone surrogate, which UTF-8 cannot encode; remove or escape it")
    return value


def name(value: object) -> str:
    """Checks a lock's name."""
    checked = text("a lock's name", value)
    _native.check_name(checked)
    return checked


def names(values: Iterable[str]) -> list[str]:
    """Checks the names of several locks."""
    if isinstance(values, str | bytes) or not isinstance(values, Iterable):
        raise TypeError(f"names must be a list such as ['a', 'b'], not {type(values).__name__}")
    checked = [name(value) for value in values]
    if not checked:
        raise ValueError("no lock was named; name at least one")
    if len(set(checked)) < len(checked):
        raise ValueError("a lock is named twice, and would wait for itself; name each once")
    return checked


def members(pool: str, values: Iterable[str | int]) -> list[str]:
    """Checks the members of a pool, and converts numbers to text."""
    if isinstance(values, str | bytes) or not isinstance(values, Iterable):
        raise TypeError(f"members must be a list such as ['a', 'b'] or a range, not {type(values).__name__}")
    listed = islice(values, _native.MEMBERS_MAX + 1)
    checked = [str(value) if type(value) is int else text("a member", value) for value in listed]
    _native.check_pool(pool, checked)
    return checked


def optional_flag(what: str, value: object) -> bool | None:
    return None if value is None else flag(what, value)


def flag(what: str, value: object) -> bool:
    """Checks a boolean."""
    if not isinstance(value, bool):
        raise TypeError(f"{what} must be True or False, not {type(value).__name__}")
    return value


def count(what: str, value: Any, most: int) -> int:
    """Checks a positive integer."""
    if isinstance(value, bool) or not hasattr(value, "__index__"):
        raise TypeError(f"{what} must be an int, not {type(value).__name__}")
    number = index(value)
    if not 1 <= number <= most:
        raise ValueError(f"{what} is out of range; use 1 to {most}")
    return number
