"""Real servers, which the testkit starts when a test first needs them."""

import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cache, partial
from pathlib import Path
from typing import Any

import pytest
from programs import SERVER, line, running


@pytest.fixture(scope="session")
def server() -> Iterator[Callable[[str], str]]:
    """A function from a kind of server, as dev/testkit/examples/server.rs names it, to its URL."""
    assert SERVER.exists(), "build the testkit's program first: cargo test --workspace --no-run"
    with ExitStack() as stack:

        @cache
        def start(kind: str) -> str:
            if kind in ("postgres+advisory", "mysql+getlock"):
                database = kind.split("+")[0]
                return start(database).replace(database, kind, 1)
            process = stack.enter_context(running(SERVER, kind))
            # This closes its input, so that it removes the server's directory.
            stack.callback(process.communicate)
            return line(process)

        yield start


@pytest.fixture
def name() -> str:
    """A name that no other test uses, for a lock, a key or a table."""
    return f"t{uuid.uuid4().hex}"


@pytest.fixture(params=["postgres", pytest.param("mysql", marks=pytest.mark.long), "sqlite"])
def database(request: pytest.FixtureRequest, server: Callable[[str], str], tmp_path: Path) -> str:
    """The URL of each kind of SQL database."""
    return f"sqlite:{tmp_path}/data.db" if request.param == "sqlite" else server(request.param)


@pytest.fixture
def table(database: str, name: str) -> str:
    """A table with one row, whose column `n` is 0."""
    from databases import sql

    sql(database, f"CREATE TABLE {name} (n INTEGER)", f"INSERT INTO {name} VALUES (0)")
    return name


@pytest.fixture(params=["django", "sqlalchemy"])
def begin(request: pytest.FixtureRequest, database: str) -> Any:
    """A function that begins a transaction of each ORM."""
    from databases import django_alias, engine
    from orms import in_django, in_sqlalchemy

    if request.param == "django":
        return partial(in_django, django_alias(database))
    # Django uses this level too. test_snapshots.py has MySQL's own default.
    level = {"isolation_level": "READ COMMITTED"} if database.startswith("mysql") else {}
    return partial(in_sqlalchemy, engine(database, **level))
