"""Distributed locks with leases and fencing tokens, on the servers that you already run.

    import leasehold_locks as lh

    locks = lh.connect("sqlite:")  # or redis://, postgres://, etcd://, config:PATH, ...
    with locks.mutex("stock/42").lock(timeout=5) as guard:
        print(guard.token)

A held lock is renewed in the background, and waiters are served in order. Times are seconds or
`datetime.timedelta`. `leasehold_locks.aio` has the same API for asyncio. Warnings and lost locks are logged
to the logger `leasehold_locks`.
"""

import importlib
from typing import TYPE_CHECKING

from . import _copies  # noqa: F401  # It must run before the other modules are imported.
from ._arguments import Options
from ._decorator import current_guard
from ._errors import (
    Busy,
    Closed,
    Corrupt,
    Denied,
    Error,
    InvalidInput,
    Lost,
    QueueFull,
    Refused,
    Stale,
    Unavailable,
    Unexpected,
    Unsupported,
)
from ._lease import Lease
from ._lock import Lock
from ._native import VERSION
from ._records import Claim, Leader, Queue, Reservation, Run
from ._sync import (
    All,
    Campaign,
    Client,
    Election,
    Guard,
    Guards,
    Mutex,
    Pool,
    PoolGuard,
    RwLock,
    Semaphore,
    Term,
    connect,
)

__version__ = VERSION
__all__ = [
    "All",
    "Busy",
    "Campaign",
    "Claim",
    "Client",
    "Closed",
    "Corrupt",
    "Denied",
    "Election",
    "Error",
    "Guard",
    "Guards",
    "InvalidInput",
    "Leader",
    "Lease",
    "Lock",
    "Lost",
    "Mutex",
    "Options",
    "Pool",
    "PoolGuard",
    "Queue",
    "QueueFull",
    "Refused",
    "Reservation",
    "Run",
    "RwLock",
    "Semaphore",
    "Stale",
    "Term",
    "Unavailable",
    "Unexpected",
    "Unsupported",
    "connect",
    "current_guard",
]

# With this, tracebacks and pickles name the public module instead of the private one that defines an object.
for _name in __all__:
    globals()[_name].__module__ = __name__

if TYPE_CHECKING:
    from . import aio as aio
    from . import django as django
    from . import fence as fence
    from . import prometheus as prometheus
    from . import testing as testing
    from . import until_commit as until_commit
else:

    def __getattr__(name: str) -> object:
        # These submodules are imported at their first use, because they import asyncio or a framework.
        if name in ("aio", "django", "fence", "prometheus", "testing", "until_commit"):
            return importlib.import_module(f"{__name__}.{name}")
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
