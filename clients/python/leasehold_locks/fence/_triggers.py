"""Declares a fence's token to the triggers of `leasehold schema fence`, on a DB-API connection."""

from typing import Any

from .._native import SqlFence
from .._transactions.link import run

_FUNCTIONS = "SELECT name FROM pragma_function_list WHERE name IN ('leasehold_token', 'leasehold_declare')"


def declare(fence: SqlFence, connection: Any) -> str | None:
    """Declares the fence's token to the triggers.

    Returns the statement that withdraws the token, if one is needed. The caller must `run` it before the
    connection is used again.
    """
    if fence.declare is not None:
        run(fence.declare, connection)
    elif fence.token is not None and _define_functions(connection):
        run(f"SELECT leasehold_declare({fence.token})", connection)
        return "SELECT leasehold_declare(NULL)"
    return fence.reset


def _define_functions(connection: Any) -> bool:
    """Defines two SQL functions that set and read the token, because SQLite has no session variables.

    Returns false if the application has defined its own `leasehold_token`. The functions are defined only
    once for each connection, because SQLite cannot replace a function while any cursor is open.
    """
    if defined := run(_FUNCTIONS, connection):
        return len(defined) > 1
    variable: dict[str, int | None] = {}
    connection.create_function("leasehold_token", 0, lambda: variable.get("token"))
    connection.create_function("leasehold_declare", 1, lambda token: variable.update(token=token))
    return True
