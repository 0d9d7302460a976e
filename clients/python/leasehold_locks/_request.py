"""Creates the native request for a lock, and installs the hooks that follow the transactions under it."""

import sys
from collections.abc import Callable
from typing import Any, Literal, TypeAlias

from . import _django_hooks, _green, _hosts, _native, _sqlalchemy_hooks
from ._arguments import Terms
from ._kept import Tracker

OnBusy: TypeAlias = Literal["raise", "raise-unless-finished", "skip", "none"]

_DJANGO = "django.db.transaction"
_HOOKS = {
    _DJANGO: _django_hooks.install,
    "sqlalchemy.engine": _sqlalchemy_hooks.install,
    "sqlalchemy.orm": _sqlalchemy_hooks.install_orm,
}
# Whether each ORM's module is hooked. After a purge of `sys.modules`, its name can stand for other classes.
_installed: dict[object, list[bool]] = {}


def install_hooks() -> None:
    """Hooks each imported ORM, unless hooks are off."""
    for name, install in _HOOKS.items() if _hosts.may_patch() else ():
        if (module := sys.modules.get(name)) is None:
            continue
        # Two threads may get here at once. Only the one whose `setdefault` wins installs the hooks.
        is_new = module not in _installed and not getattr(module.__spec__, "_initializing", False)
        if is_new and _installed.setdefault(module, mine := [False]) is mine:
            mine[0] = bool(_install(name.partition(".")[0], install))
        if name == _DJANGO and _installed.get(module) == [True]:
            _watch_thread()


def _install(library: str, install: Callable[[], None]) -> bool | None:
    @_hosts.contained(f"keeping a lock until {library} commits")
    def run() -> bool:
        _hosts.require_supported(library)
        install()
        return True

    return run()


_watch_thread = _hosts.contained("keeping a lock until django commits")(_django_hooks.watch_thread)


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
) -> _native.Request:
    _green.refuse_eventlet(waits=timeout != 0)
    install_hooks()
    # A permit only limits load, and a reader changes nothing, so neither has to last until a commit.
    keeps = not ends_with_block and kind[0] not in ("permits", "read")
    tracker = Tracker(client, kind, names, terms, timeout, on_busy, guard_class, keeps)
    if terms[5]:
        tracker.check_generators(place)
    return _native.Request(client, kind, names, terms, timeout, on_busy, guard_class, tracker, skips)
