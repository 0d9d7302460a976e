"""The hooks that report the transactions of Django and SQLAlchemy to `_transactions`.

Each module imports only those that follow it: `sessions`, `stale`, `objects`, `sqlalchemy`, `django` and
`thread_pool`. None of them imports its library before the application has.
"""

import sys
from collections.abc import Callable

from .. import _containment, _patching, _service
from . import django, sessions, sqlalchemy, thread_pool

_DJANGO = "django.db.transaction"
_HOOKS = {
    _DJANGO: django.install,
    "sqlalchemy.engine": sqlalchemy.install,
    "sqlalchemy.orm": sessions.install,
    "starlette.responses": thread_pool.install,
}
# Whether each module is hooked. After a purge of `sys.modules`, its name can stand for other classes.
_installed: dict[object, list[bool]] = {}
_refusals: list[str] = []


def install() -> str | None:
    """Hooks each imported library. Returns why no lock can be kept, if a hook has failed."""
    for name, hook in _HOOKS.items():
        if (module := sys.modules.get(name)) is None:
            continue
        # Two threads may get here at once. Only the one whose `setdefault` wins installs the hooks.
        is_new = module not in _installed and not getattr(module.__spec__, "_initializing", False)
        if is_new and _installed.setdefault(module, mine := [False]) is mine:
            mine[0] = _attempt(name.partition(".")[0], hook)
        if name == _DJANGO and _installed.get(module) == [True]:
            try:
                django.watch_thread()
            except Exception as error:
                _note_failure("django", error, is_supported=True)
                _installed[module][0] = False
    return _refusals[0] if _refusals else None


def _attempt(library: str, hook: Callable[[], None]) -> bool:
    if not _patching.may_patch(library):
        return False
    is_supported = False
    try:
        is_supported = _patching.require_supported(library)
        hook()
    except Exception as error:
        _note_failure(library, error, is_supported=is_supported)
        return False
    return True


def _note_failure(library: str, error: Exception, *, is_supported: bool) -> None:
    if _containment.is_from_signal_handler(error):
        raise error
    if is_supported:
        _refusals.append(
            f"this lock could end before a commit, because leasehold cannot follow this version of "
            f"{library} ({error!r}); upgrade leasehold-locks, pass ends_with_block=True, or set "
            f"LEASEHOLD_HOOKS=no-{library} and commit inside each lock's block"
        )
    else:
        _service.warn_once(f"a lock can end before a commit, because {library} is not followed: {error!r}")
