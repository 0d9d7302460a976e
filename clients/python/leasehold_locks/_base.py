"""The base classes that the blocking API and the asyncio API share for clients and lock handles."""

import json
import os
import re
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, Self, TypeAlias, Unpack, overload

from . import _arguments, _closing, _decorator, _hooks, _native, _records, _request, _service, _system
from ._arguments import EngineOptions, Options, Seconds, WithOptions

if TYPE_CHECKING:
    from ._decorator import Decorator, SkippingDecorator

Login: TypeAlias = str | tuple[str, str]
Credentials: TypeAlias = Callable[[], Login | Awaitable[Login]]
Declaration: TypeAlias = bool | Callable[[], bool | None] | None
Purpose: TypeAlias = Literal["efficiency", "correctness"]

_TOKEN_MAX = 2**53 - 1


def _token(token: int) -> int:
    return _arguments.count("the reservation's token", token, _TOKEN_MAX)


def _key(token: int | None, owner_id: str | None) -> int | str:
    """Checks the arguments that name a reservation. A number is its token, and text is its owner id."""
    if isinstance(token, str):
        raise TypeError("the reservation's token must be an int, not str; pass an id as `owner_id=`")
    if token is not None and owner_id is None:
        return _token(token)
    if token is None and owner_id is not None:
        return _arguments.text("owner_id", owner_id)
    raise TypeError("a reservation is named by its token or by `owner_id=`; pass exactly one of them")


def _with_absolute_path(url: str) -> str:
    """Makes a relative path in a `sqlite:` or `config:` URL absolute.

    A client connects only at its first use, and again in each forked child. If the working directory has
    changed by then, a relative path would lead to a different set of locks.
    """
    scheme, _, rest = url.partition(":")
    path = rest.removeprefix("//")
    if (
        scheme not in ("sqlite", "config")
        or path[:1] in ("", "/", "?", "~")
        or _system.has_windows_root(path)
    ):
        return url
    from urllib.parse import quote

    return f"{scheme}:{quote(os.getcwdb())}/{path}"


def _warn_if_meant_as_relative(url: str) -> None:
    """Warns if the path in a `sqlite:///PATH` URL was probably meant to be relative.

    leasehold reads that path as absolute, but SQLAlchemy and dj-database-url read it as relative.
    """
    if not (match := re.match(r"sqlite(\+\w+)?:///([^/?]+)([^?]*)", url)):
        return
    driver, first, rest = match.groups()
    if _system.has_windows_root(first):
        return
    if driver or not rest or first in (".", "..") or not os.path.isdir(f"/{first}"):
        _service.warn(
            f"the locks are in {os.path.normpath(f'/{first}{rest}')}, although SQLAlchemy reads a path after "
            "`sqlite:///` as relative; write `sqlite:locks.db` for a relative path, or `sqlite:/PATH`"
        )


def _joined(url: Callable[[], str], options: str) -> str:
    return _native.join_url(_arguments.text("the result of the `url` function", url()), options)


class BaseClient:
    """The base of both `Client` classes: the client's configuration, and its connection in this process."""

    # A stored pickle of a client may lack this attribute.
    _finishes_on_stop: Declaration = None

    def __init__(self, native: _native.Client, engine: str, finishes_on_stop: Declaration = None) -> None:
        self._native = native
        self._engine = engine
        self._finishes_on_stop = finishes_on_stop

    def _finishes(self) -> bool | None:
        return self._finishes_on_stop() if callable(self._finishes_on_stop) else self._finishes_on_stop

    @classmethod
    def _create(
        cls,
        url: str | Callable[[], str],
        ttl: Seconds | None,
        owner: str | None,
        credentials: Credentials | None,
        require: Purpose | None,
        finishes_on_stop: Declaration = None,
        options: EngineOptions | None = None,
    ) -> Self:
        engine, beside = "?", _arguments.engine_options(options)
        if callable(url):
            url = partial(_joined, url, beside) if options else url
        else:
            url = _native.join_url(_arguments.text("url", url), beside)
            engine = _native.check_url(url, credentials is not None)
            _warn_if_meant_as_relative(url)
            url = _with_absolute_path(url)
        if credentials is not None and not callable(credentials):
            raise TypeError(
                "credentials must be a function that returns a password, or a user and a password"
            )
        if require not in (None, "efficiency", "correctness"):
            raise ValueError("require must be 'efficiency', 'correctness' or None")
        native = _native.Client(
            url,
            _arguments.seconds("ttl", ttl, positive=True),
            None if owner is None else _arguments.text("owner", owner),
            credentials,
            require == "correctness",
            token=int.from_bytes(os.urandom(8)),
            is_copy=False,
        )
        # Connections and transactions can begin before the first lock, so their hooks are installed now too.
        _hooks.install()
        return cls(native, engine, finishes_on_stop)

    @overload
    def exclusive(
        self,
        name: str,
        *,
        timeout: Seconds | None = None,
        on_busy: Literal["raise"] = _decorator.RAISE_BY_DEFAULT,
        record: bool = False,
        finishes_on_stop: bool | None = None,
        **options: Unpack[Options],
    ) -> "Decorator": ...
    @overload
    def exclusive(
        self,
        name: str,
        *,
        timeout: Seconds | None = None,
        on_busy: Literal["raise", "skip"] = _decorator.RAISE_BY_DEFAULT,
        schedule: str | None = None,
        timezone: str | None = None,
        once_per: Seconds | None = None,
        once_for: str | None = None,
        attempts: int | None = None,
        at_most_once: bool = False,
        polling: bool = False,
        record: bool = False,
        finishes_on_stop: bool | None = None,
        **options: Unpack[Options],
    ) -> "SkippingDecorator": ...
    def exclusive(
        self,
        name: str,
        *,
        timeout: Seconds | None = None,
        on_busy: Literal["raise", "skip"] = _decorator.RAISE_BY_DEFAULT,
        schedule: str | None = None,
        timezone: str | None = None,
        once_per: Seconds | None = None,
        once_for: str | None = None,
        attempts: int | None = None,
        at_most_once: bool = False,
        polling: bool = False,
        record: bool = False,
        finishes_on_stop: bool | None = None,
        **options: Unpack[Options],
    ) -> Any:
        """Returns a decorator that runs a function or coroutine function under a mutex.

        A skipped call returns `None`. Within the function, `current_guard()` gives the token.

        Args:
            name: The mutex's name. It is a template over the function's parameters, such as
                `"report/{day}"` or `"order/{order.id}"`.
            timeout: How long a call waits for the lock. By default it waits without a limit, and with
                `on_busy="skip"` not at all.
            on_busy: Whether a call raises `Busy` or is skipped when the timeout ends. By default it raises,
                but it is skipped if another run for the same scheduled time or period has the lock. That run
                may have died, so pass `"raise"` explicitly for a task that must not be dropped. Calls then
                raise until the occurrence is finished, as they do by default with `once_for`.
            schedule: Skips a call if any host has run the function for the latest time of this cron
                expression, such as `"0 20 * * 1-5"`. `current_guard().scheduled` is that time.
            timezone: The zone of `schedule`, such as `"Europe/Berlin"`; by default this host's.
            once_per: Skips a call if any host has run the function for this occurrence of a schedule with
                this period, from 1 second to 31 days. Something else, such as cron, must make the calls.
            once_for: Skips a call if any host has run the function for this key. It is a template too. A
                call raises `TypeError` if all its fields are `None`, or if one is an array.
            attempts: Starts an occurrence at most this often. If no attempt succeeds, later calls for that
                occurrence raise `Refused`.
            at_most_once: Never starts an occurrence twice. By default the next call retries a run that
                raised an exception, was stopped, or whose host died. With `once_for`, later calls then raise
                `Refused`.
            polling: Declares that the function is also called between the times of `schedule`. A call that is
                skipped long after the scheduled time then logs no warning.
            record: Records the runs for `history`. With `schedule`, `once_per` or `once_for`, they are always
                recorded.
            finishes_on_stop: Whether the function returns only when its work is done. If not, a run fails if
                SIGTERM, SIGINT, SIGQUIT or a cancellation arrives meanwhile. The default is the client's.
            options: See `Options`.
        """
        job = _decorator.Schedule(
            schedule,
            timezone,
            once_per,
            once_for,
            attempts=attempts,
            at_most_once=at_most_once,
            record=record,
            finishes_on_stop=finishes_on_stop,
            polling=polling,
        )
        return _decorator.Exclusive(self, name, timeout, on_busy, job, options)

    def _inspect(self, prefix: str) -> _native.Call:
        return _records.ask(self._native, "inspect", prefix=_arguments.text("prefix", prefix))

    def _ask_job(self, what: Literal["history", "forget"], name: str) -> _native.Call:
        return _records.ask(self._native, what, name=_arguments.name(name))

    def _close(self, timeout: Seconds | None, *, reopen: bool = False) -> _native.Call | None:
        return _closing.close(self._native, _arguments.seconds("timeout", timeout), reopen=reopen)

    def __repr__(self) -> str:
        return f"<{type(self).__module__}.{type(self).__name__} {self._engine}>"


class Handle(WithOptions):
    """The names and options of a lock, from which requests are created.

    A handle has no other state, so threads and tasks can share it, and it can be pickled.
    """

    def __init__(self, client: _native.Client, names: list[str], options: Options) -> None:
        self._client = client
        self._names = names
        self._set_options(options)

    def _request(
        self,
        kind: tuple[Any, ...],
        timeout: Seconds | None,
        on_busy: Literal["raise", "none"],
        guard_class: type,
        reservation: int | str | None = None,
    ) -> _native.Request:
        seconds = _arguments.seconds("timeout", timeout)
        return _request.create(
            self._client,
            kind,
            self._names,
            self._terms,
            seconds,
            on_busy,
            guard_class,
            self._ends_with_block,
            reservation=reservation,
        )

    def _locked(self, kind: tuple[Any, ...]) -> _native.Call:
        return _native.Request(self._client, kind, self._names, self._terms, None, "none", object).locked()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {', '.join(map(repr, self._names))}>"

    # These methods only explain the mistake of using a handle in `with`. They are hidden from type checkers,
    # so that those still report the mistake.
    if not TYPE_CHECKING:

        def __enter__(self, *_: object) -> None:
            raise TypeError("a handle is no context manager; add .lock(), .read(), .write() or .campaign()")

        __exit__ = __aenter__ = __aexit__ = __enter__


class Reservable(Handle):
    """A handle that can be reserved."""

    def _reserved_kind(self) -> tuple[Any, ...]:
        return ("mutex",)

    def _describe(self, key: int | str | None, kind: tuple[Any, ...] | None = None) -> dict[str, object]:
        """Returns the `lock` of a query about reservations."""
        name, *parameters = kind or self._reserved_kind()
        fields = {"mutex": [], "permits": ["capacity", "weight"], "pool": ["members"]}[name]
        reservation = None if key is None else {"ownerId" if isinstance(key, str) else "token": key}
        lock = {"kind": name, "names": self._names, "reservation": reservation}
        return lock | dict(zip(fields, parameters, strict=True))

    def _reserve(
        self,
        duration: Seconds,
        timeout: Seconds | None,
        owner_id: str | None,
        kind: tuple[Any, ...] | None = None,
    ) -> _native.Call:
        terms, seconds = self._terms, _arguments.seconds("timeout", timeout)
        times = {"ttlMs": terms.ttl and terms.ttl * 1000, "timeoutMs": seconds and seconds * 1000}
        key = None if owner_id is None else _key(None, owner_id)
        lock = {**self._describe(key, kind), "payload": terms.payload, "fenced": terms.fenced, **times}
        question = {"what": "reserve", "lock": lock, "durationMs": _arguments.duration(duration) * 1000}
        return self._client.reserve(json.dumps(question))

    def _extend_reservation(
        self, token: int | None, duration: Seconds | None, owner_id: str | None
    ) -> _native.Call:
        if token is not None and owner_id is not None and duration is None:
            raise TypeError("the first argument is a token; with `owner_id=`, pass the time as `duration=`")
        lock, millis = self._describe(_key(token, owner_id)), _arguments.duration(duration) * 1000
        return _records.ask(self._client, "extendReservation", lock=lock, durationMs=millis)

    def _end_reservation(self, token: int | None, owner_id: str | None) -> _native.Call:
        return _records.ask(self._client, "endReservation", lock=self._describe(_key(token, owner_id)))

    def _reservations(self, owner_id: str | None) -> _native.Call:
        key = None if owner_id is None else _key(None, owner_id)
        return _records.ask(self._client, "reservations", lock=self._describe(key))

    def _work_under(
        self, token: int | None, owner_id: str | None, timeout: Seconds | None, guard_class: type
    ) -> _native.Request:
        return self._request(self._reserved_kind(), timeout, "raise", guard_class, _key(token, owner_id))


class BaseMutex(Reservable):
    """A handle of one mutex."""

    def sequencer(self, token: int) -> str:
        """Returns the text with which a fence admits the holder of this token, such as a reservation's."""
        return _native.sequencer_of(self._names[0], _token(token))


class BaseSemaphore(Reservable):
    """A handle with a number of permits."""

    def __init__(self, client: _native.Client, name: str, permits: int, options: Options) -> None:
        super().__init__(client, [_arguments.name(name)], options)
        _arguments.refuse_reentrant("a semaphore", options)
        self._permits = _arguments.count("permits", permits, _native.PERMITS_MAX)

    def _kind(self, permits: int) -> tuple[str, int, int]:
        return ("permits", self._permits, _arguments.count("permits", permits, self._permits))

    def _reserved_kind(self) -> tuple[Any, ...]:
        return self._kind(1)


class BasePool(Reservable):
    """A handle with a list of members."""

    def __init__(
        self, client: _native.Client, name: str, members: Iterable[str | int], options: Options
    ) -> None:
        super().__init__(client, [_arguments.name(name)], options)
        _arguments.refuse_reentrant("a pool", options)
        self._kind = ("pool", _arguments.members(name, members))

    def _reserved_kind(self) -> tuple[Any, ...]:
        return self._kind


class BaseElection(Handle):
    """A handle with the options of an election."""

    def __init__(
        self, client: _native.Client, name: str, grace: Seconds | None, keep_trying: bool, options: Options
    ) -> None:
        super().__init__(client, [_arguments.name(name)], options)
        grace = _arguments.seconds("grace", grace)
        self._kind = ("campaign", grace, _arguments.flag("keep_trying", keep_trying))

    def _campaign(self, address: str, campaign_class: type) -> _native.Request:
        client, address = self._client, _arguments.text("address", address)
        terms = self._terms._replace(at_least=None, payload=address, reentrant=False)

        def create() -> Any:
            return _closing.note(client, campaign_class(), is_for_block=True)

        return _native.Request(client, self._kind, self._names, terms, None, "raise", create)

    def _leader(self) -> _native.Call:
        return _records.ask(self._client, "leader", name=self._names[0])

    def _next_leader(self, after: int | None, timeout: Seconds | None) -> _native.Call:
        token = None if after is None else _arguments.count("after, a leader's token,", after, _TOKEN_MAX)
        seconds = _arguments.seconds("timeout", timeout)
        millis = None if seconds is None else seconds * 1000
        return _records.ask(self._client, "nextLeader", name=self._names[0], after=token, timeoutMs=millis)
