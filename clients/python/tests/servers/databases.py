"""A database's URL in the form of each library."""

import uuid
from typing import Any
from urllib.parse import urlsplit

import django
import pymysql
import sqlalchemy
from django.conf import settings
from django.db import ConnectionHandler, connections

pymysql.install_as_MySQLdb()

DRIVERS = {"postgres": "postgresql+psycopg", "mysql": "mysql+pymysql", "sqlite": "sqlite"}
if sqlalchemy.__version__ < "2":
    DRIVERS["postgres"] = "postgresql+psycopg2"
BACKENDS = {"postgres": "postgresql", "mysql": "mysql", "sqlite": "sqlite3"}


def kind(url: str) -> str:
    return urlsplit(url).scheme


def for_sqlalchemy(url: str, driver: str | None = None) -> str:
    scheme, rest = url.split(":", 1)
    return f"{driver or DRIVERS[scheme]}:{'///' if scheme == 'sqlite' else ''}{rest}"


def engine(url: str, **options: Any) -> sqlalchemy.engine.Engine:
    return sqlalchemy.create_engine(for_sqlalchemy(url), poolclass=sqlalchemy.pool.NullPool, **options)


def sql(url: str, *statements: str) -> list[Any]:
    """Runs statements in a connection of their own, and returns the first column of the last one."""
    with engine(url, isolation_level="AUTOCOMMIT").connect() as connection:
        *_, result = [connection.execute(sqlalchemy.text(statement)) for statement in statements]
        return list(result.scalars()) if result.returns_rows else []


def for_django(url: str) -> dict[str, Any]:
    parts = urlsplit(url)
    backend = {"ENGINE": f"django.db.backends.{BACKENDS[parts.scheme]}"}
    if parts.scheme == "sqlite":
        return backend | {"NAME": parts.path}
    return backend | {
        "NAME": parts.path[1:],
        "USER": parts.username,
        "HOST": parts.hostname,
        "PORT": parts.port,
    }


def django_alias(url: str, **changes: Any) -> str:
    """Adds a database to this process's Django settings."""
    if not settings.configured:
        settings.configure()
        django.setup()
    alias = uuid.uuid4().hex
    handler = ConnectionHandler({"default": for_django(url) | changes})
    connections.settings[alias] = handler.settings["default"]
    return alias
