"""The decorator of `Client.exclusive`."""

import functools
import sys
from collections.abc import Callable, Coroutine, Generator
from contextlib import suppress
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Literal, ParamSpec, Protocol, TypeVar, overload

from . import _arguments, _checks, _contexts, _native, _request
from ._arguments import Options, Seconds, WithOptions
from ._lease import Lease
from ._stops import Stops

if TYPE_CHECKING:
    from ._base import BaseClient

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


_guard: ContextVar[Lease] = ContextVar("leasehold_locks.guard")


class _Omitted(str):
    """The type of the default value of `on_busy`, which tells it apart from an explicit "raise".

    The default equals "raise", but a call is skipped if another run has started the same scheduled time or
    period.
    """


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
        finishes_on_stop: bool | None,
        polling: bool,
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
        self.is_scheduled = is_scheduled
        self.finishes_on_stop = _arguments.optional_flag("finishes_on_stop", finishes_on_stop)
        self.polling = _arguments.flag("polling", polling)
        if finishes_on_stop and not self.is_job:
            raise ValueError("finishes_on_stop is for a job; add a schedule, once_per, once_for or record")
        if polling and cron is None:
            raise ValueError("polling is for calls between scheduled times; add schedule, or leave it out")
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

    def kind(self, key: str | None, finishes_on_stop: bool) -> tuple[Any, ...]:
        """Returns the kind of native request for a call with this key."""
        job = ("job", self.cron, self.zone, self.period, key, self.at_most_once, self.attempts)
        return (*job, finishes_on_stop, self.polling) if self.is_job else ("mutex",)


class Exclusive(WithOptions):
    """Decorates functions so that they run under a mutex."""

    def __init__(
        self,
        client: "BaseClient",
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
        insists = on_busy == "raise" and (on_busy is not RAISE_BY_DEFAULT or schedule.key is not None)
        self._on_busy: _request.OnBusy = "raise-unless-finished" if insists else on_busy
        self._schedule = schedule
        self._set_options(options)
        if schedule.is_job:
            _arguments.refuse_reentrant("a job", options)

    def __call__(self, function: Callable[..., Any]) -> Callable[..., Any]:
        import inspect

        if not callable(function) or isinstance(function, staticmethod | type):
            raise TypeError("exclusive decorates a function; put it below @classmethod or @staticmethod")
        # For a callable object, its `__call__` method decides whether it is a generator or a coroutine.
        forms = (function, type(function).__call__)
        if any(inspect.isgeneratorfunction(form) or inspect.isasyncgenfunction(form) for form in forms):
            raise TypeError("a generator would run after its lock is released; use `with` inside it instead")
        locked = _Locked(self, function)

        # cloudpickle copies these two functions together with every global that they refer to, so they must
        # not refer to any.
        def call(*args: Any, **kwargs: Any) -> Any:
            return locked.call(args, kwargs)

        async def call_async(*args: Any, **kwargs: Any) -> Any:
            return await locked.call_async(args, kwargs)

        return functools.wraps(function)(call_async if any(map(inspect.iscoroutinefunction, forms)) else call)


def _describe(function: Any) -> str:
    """Returns the name and file of the function behind a callable, stable across module reloads."""
    import inspect

    while isinstance(function := inspect.unwrap(function), functools.partial):
        function = function.func
    # Use the module's file or name, not the code's file name, which differs between the cells of a notebook.
    file = getattr(function, "__globals__", {}).get("__file__") or getattr(function, "__module__", None)
    name = getattr(function, "__qualname__", type(function).__qualname__)
    line = f":{function.__code__.co_firstlineno}" if name.endswith("<lambda>") else ""
    return f"{name} ({file}{line})"


class _Locked:
    """A decorated function."""

    def __init__(self, options: Exclusive, function: Callable[..., Any]) -> None:
        import inspect

        from ._template import NameTemplate, Template

        self._options, self._function, self._place = options, function, f"@exclusive({options._name!r})"
        _checks.decorator_order(function, self._place)
        if sys.version_info >= (3, 14):
            from annotationlib import Format

            signature = inspect.signature(function, annotation_format=Format.FORWARDREF)
        else:
            signature = inspect.signature(function)
        client, schedule = options._client._native, options._schedule
        self._name = NameTemplate(options._name, signature)
        self._key = None if schedule.key is None else Template(schedule.key, signature)
        self.description = _describe(function)
        if schedule.is_scheduled:
            engine = client if callable(client.url) or client.url.startswith("memory") else client.url
            _checks.shared_job(engine, options._name, schedule.key or "", self)

    def _prepare(
        self, args: tuple[Any, ...], kwargs: dict[str, Any], task: Any = None
    ) -> tuple[Stops | None, str | None, Callable[[], _native.Request]]:
        options, client, schedule = self._options, self._options._client, self._options._schedule
        stops = Stops(schedule.finishes_on_stop, client._finishes(), task) if schedule.is_job else None
        names = [_arguments.name(self._name.render(args, kwargs))]
        key = None if self._key is None else _arguments.text("once_for", self._key.render_key(args, kwargs))
        kind = schedule.kind(key, bool(stops and stops.finishes))
        skips = self.description if options._on_busy == "skip" else None
        rest = options._terms, options._timeout, options._on_busy, Lease, options._ends_with_block
        return (
            stops,
            key,
            functools.partial(_request.create, client._native, kind, names, *rest, self._place, skips),
        )

    @_contexts.block
    def _running(
        self, guard: Lease, stops: Stops | None, key: str | None, arguments: list[Any]
    ) -> Generator[None]:
        outer = _guard.set(guard)
        try:
            if stops:
                with stops.reported_to(guard._hold, self._place, key or str(guard.scheduled or "")):
                    yield
            else:
                yield
            # For a reentrant lock, an outer hold of the same lock may last until the commit.
            options = self._options
            if not (options._terms.reentrant or options._ends_with_block or guard._work.transactions):
                _checks.uncommitted_argument(self._place, arguments, bool(stops))
        finally:
            # If a coroutine is garbage-collected after its loop has closed, this runs in another context,
            # where `reset` raises `ValueError`.
            with suppress(ValueError):
                _guard.reset(outer)

    def call(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        stops, key, request = self._prepare(args, kwargs)
        with request() as guard:
            if guard is None:
                return None
            has_begun = False
            try:
                with self._running(guard, stops, key, [*args, *kwargs.values()]):
                    has_begun = True
                    result = self._function(*args, **kwargs)
            finally:
                if not has_begun:
                    guard._hold.undo()
            _checks.lazy_result(result, self._function, self._place, is_awaited=False)
            return result

    async def call_async(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        from ._asyncio import Scope, current_task

        stops, key, request = self._prepare(args, kwargs, current_task())
        async with Scope(request()) as guard:
            if guard is None:
                return None
            has_begun = False
            try:
                with self._running(guard, stops, key, [*args, *kwargs.values()]):
                    has_begun = True
                    result = await self._function(*args, **kwargs)
            finally:
                if not has_begun:
                    guard._hold.undo()
            _checks.lazy_result(result, self._function, self._place, is_awaited=True)
            return result
