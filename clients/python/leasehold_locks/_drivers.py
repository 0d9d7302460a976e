"""Reads the state of a database connection, and the text of a statement, for each driver and ORM."""

import sys
from typing import Any

_PQTRANS_INERROR = 3


def _status(driver: Any) -> int | None:
    return getattr(getattr(driver, "info", None), "transaction_status", None)


def in_transaction(driver: Any) -> bool | None:
    """Whether a driver's connection is in a transaction, without I/O.

    The result is `None` if the driver does not report that, as MySQL's drivers do not.
    """
    if (status := _status(driver)) is not None:
        return bool(status)
    if hasattr(driver, "is_in_transaction"):
        return bool(driver.is_in_transaction())
    return getattr(driver, "in_transaction", None)


def is_aborted(driver: Any) -> bool | None:
    """Whether an error has aborted a PostgreSQL transaction, so that COMMIT would roll it back.

    Only psycopg reports this. The result is `None` for other drivers.
    """
    return None if (status := _status(driver)) is None else status == _PQTRANS_INERROR


def autocommits(connection: Any) -> bool | None:
    """Whether the write that a connection of SQLAlchemy has just run was outside a transaction."""
    driver = getattr(connection.connection, "driver_connection", connection.connection)
    if (is_open := in_transaction(driver)) is not None:
        return not is_open
    if hasattr(driver, "get_autocommit"):
        return bool(driver.get_autocommit())
    try:
        return bool(connection.dialect.detect_autocommit_setting(connection.connection.dbapi_connection))
    except (AttributeError, NotImplementedError):
        return None


def is_unbuffered(driver: object) -> bool:
    """Whether the cursors of a connection to MySQL leave their rows on the server until they are fetched."""
    classes = getattr(getattr(driver, "cursorclass", None), "__mro__", ())
    return any(each.__name__ in ("SSCursor", "CursorUseResultMixIn") for each in classes)


def sql_text(statement: Any, driver: object) -> str:
    if type(statement) is str:
        return statement
    if hasattr(statement, "interpolations"):
        # In psycopg's template strings, only the format `q` is SQL. The others are values and names.
        return "".join(
            part
            if isinstance(part, str)
            else sql_text(part.value, driver)
            if part.format_spec == "q"
            else " ? "
            for part in statement
        )
    if hasattr(statement, "as_string"):
        statement = statement.as_string(driver)
    return statement.decode(errors="replace") if isinstance(statement, bytes) else str(statement)


def test_blocks(connection: Any) -> int:
    """Counts the open `atomic` blocks of Django's `TestCase`, which never commit."""
    if hasattr(connection, "atomic_blocks"):
        return sum(block._from_testcase for block in connection.atomic_blocks)
    # Before Django 4.1, these blocks are not marked. A running `TestCase` turns `_ensure_durability` off, and
    # has two blocks: one for the class and one for the test.
    return 0 if sys.modules["django.db.transaction"].Atomic._ensure_durability else 2
