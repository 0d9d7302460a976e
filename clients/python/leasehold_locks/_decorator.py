"""The decorator of `Client.exclusive`."""

import functools
from collections.abc import Callable, Coroutine
from contextlib import suppress
from contextvars import ContextVar
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import TYPE_CHECKING, Any, Literal, ParamSpec, Protocol, TypeVar, overload

from . import _arguments, _native, _request
from ._arguments import Options, Seconds
from ._lease import Lease

if TYPE_CHECKING:
    P = ParamSpec("P")
    R = TypeVar("R")

    class Decorator(Protocol):
        def __call__(self, function: Callable[P, R], /) -> Callable[P, R]: ...

    class SkippingDecorator(Protocol):
        @overload
        def __call__(
            self, function: Callable[P, Coroutine[Any, Any, R]], /
        ) -> Callable[P, Coroutine[Any, Any, R | None]]: ...
        @overload
        def __call__(self, function: Callable[P, R], /) -> Callable[P, R | None]: ...


_MakeRequest = Callable[[tuple[Any, ...], dict[str, Any]], _native.Request]

_guard: ContextVar[Lease] = ContextVar("leasehold_locks.guard")


class _Omitted(str):
    """The default of `on_busy`. It equals "raise", but skips an occurrence that another run has started."""


RAISE_BY_DEFAULT: Any = _Omitted("raise")


def current_guard() -> Lease:
    """Returns the lease of the innermost running function that `Client.exclusive` has decorated."""
    try:
        return _guard.get()
    except LookupError:
        raise RuntimeError("there is no guard here; call this within a function under @exclusive") from None


class Schedule:
    """The arguments that make a function a job."""

    def __init__(
        self,
        cron: str | None,
        zone: str | None,
        period: Seconds | None,
        key: str | None,
        *,
        attempts: int | None,
        at_most_once: bool,
        record: bool,
    ) -> None:
        self.cron = None if cron is None else _arguments.text("schedule", cron)
        self.zone = None if zone is None else _arguments.text("timezone", zone)
        self.attempts = (
            None if attempts is None else _arguments.count("attempts", attempts, _native.ATTEMPTS_MAX)
        )
        self.period = _arguments.seconds("once_per", period, positive=True)
        self.key = None if key is None else _arguments.text("once_for", key)
        self.at_most_once = _arguments.flag("at_most_once", at_most_once)
        is_scheduled = cron is not None or period is not None or key is not None
        self.is_job = _arguments.flag("record", record) or is_scheduled
        if cron is not None:
            _native.check_schedule(cron, zone)
            if period is not None or key is not None:
                raise ValueError("schedule replaces once_per and once_for; use one of them")
        elif zone is not None:
            raise ValueError("timezone is the zone of a schedule; add schedule, or leave it out")
        if self.period is not None:
            _native.check_period(self.period)
        if period is not None and key is not None:
            raise ValueError("once_per and once_for both say when to skip a call; use one of them")
        if key == "":
            raise ValueError("once_for is empty; use a key such as '{day}'")
        if at_most_once and attempts is not None:
            raise ValueError("attempts and at_most_once both limit the starts; use one of them")
        if (at_most_once or attempts is not None) and not is_scheduled:
            limit = "at_most_once" if at_most_once else "attempts"
            raise ValueError(
                f"{limit} needs to know what an occurrence is; add once_per or once_for, or a schedule"
            )

    def kind(self, key: str | None) -> tuple[Any, ...]:
        """Returns the kind of native request for a call with this key."""
        job = ("job", self.cron, self.zone, self.period, key, self.at_most_once, self.attempts)
        return job if self.is_job else ("mutex",)


class Exclusive:
    """Decorates functions so that they run under a mutex."""

    def __init__(
        self,
        client: _native.Client,
        name: str,
        timeout: Seconds | None,
        on_busy: Literal["raise", "skip"],
        schedule: Schedule,
        options: Options,
    ) -> None:
        if callable(name):
            raise TypeError('exclusive needs a name; write @locks.exclusive("NAME")')
        if on_busy not in ("raise", "skip"):
            raise ValueError("on_busy must be 'raise' or 'skip'")
        self._client = client
        self._name = _arguments.name(name)
        self._timeout = _arguments.seconds("timeout", 0 if timeout is None and on_busy == "skip" else timeout)
        insists = on_busy == "raise" and on_busy is not RAISE_BY_DEFAULT
        self._on_busy: _request.OnBusy = "raise-unless-finished" if insists else on_busy
        self._schedule = schedule
        self._terms = _arguments.terms(options)
        if schedule.is_job:
            _arguments.refuse_reentrant("a job", options)

    def __call__(self, function: Callable[..., Any]) -> Callable[..., Any]:
        import inspect

        from ._template import Template

        if not callable(function) or isinstance(function, staticmethod | type):
            raise TypeError("exclusive decorates a function; put it below @classmethod or @staticmethod")
        # For an object, what matters is its `__call__`.
        forms = (function, type(function).__call__)
        if any(inspect.isgeneratorfunction(form) or inspect.isasyncgenfunction(form) for form in forms):
            raise TypeError("a generator would run after its lock is released; use `with` inside it instead")
        signature, schedule = inspect.signature(function), self._schedule
        name = Template(self._name, signature)
        key = None if schedule.key is None else Template(schedule.key, signature)
        place = f"@exclusive({self._name!r})"

        def request(args: tuple[Any, ...], kwargs: dict[str, Any]) -> _native.Request:
            names = [_arguments.name(name.render(args, kwargs))]
            occurrence = None if key is None else _arguments.text("once_for", key.render(args, kwargs))
            kind = schedule.kind(occurrence)
            return _request.create(
                self._client, kind, names, self._terms, self._timeout, self._on_busy, Lease, place
            )

        wrap = _wrap_async if any(map(inspect.iscoroutinefunction, forms)) else _wrap
        return functools.wraps(function)(wrap(function, request))


def _wrap(function: Callable[..., Any], request: _MakeRequest) -> Callable[..., Any]:
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        with request(args, kwargs) as guard:
            if guard is None:
                return None
            outer = _guard.set(guard)
            try:
                return _refuse_deferred(function(*args, **kwargs))
            finally:
                _guard.reset(outer)

    return wrapper


def _wrap_async(function: Callable[..., Any], request: _MakeRequest) -> Callable[..., Any]:
    from ._asyncio import Scope

    async def wrapper(*args: Any, **kwargs: Any) -> Any:
        async with Scope(request(args, kwargs)) as guard:
            if guard is None:
                return None
            outer = _guard.set(guard)
            try:
                return await function(*args, **kwargs)
            finally:
                # A coroutine that is collected with its closed loop ends in another context.
                with suppress(ValueError):
                    _guard.reset(outer)

    return wrapper


def _refuse_deferred(result: Any) -> Any:
    """Refuses work that would run after the release, as when another decorator hides `async def`."""
    if isinstance(result, CoroutineType):
        result.close()
    if isinstance(result, CoroutineType | GeneratorType | AsyncGeneratorType):
        raise TypeError(
            f"the function returned a {type(result).__name__}, which would run after its lock is released; "
            "put @exclusive directly on the `async def`, or return a list"
        )
    return result
