"""Finds the caller's asyncio task or greenlet, without importing either library."""

import sys
from contextlib import AbstractContextManager, nullcontext
from typing import Any


def current_task() -> Any:
    asyncio: Any = sys.modules.get("asyncio")
    return (
        asyncio.current_task() if hasattr(asyncio, "current_task") and asyncio._get_running_loop() else None
    )


def in_async_session() -> bool:
    """Whether the caller runs inside a method of SQLAlchemy's async session or connection."""
    greenlet = sys.modules.get("greenlet")
    return greenlet is not None and type(greenlet.getcurrent()).__name__ == "_AsyncIoGreenlet"


def committing() -> AbstractContextManager[None]:
    """Keeps a lost lock from cancelling the current asyncio task, if there is one, during a commit."""
    aio = sys.modules.get(f"{__package__}._asyncio") if current_task() else None
    return aio.committing() if aio else nullcontext()
