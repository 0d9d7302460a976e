"""The switch between the two modes, and a shop's database on each server."""

import uuid
from functools import cache

import pytest
from databases import for_django, for_sqlalchemy, sql
from django.db import ConnectionHandler, connections
from sqlalchemy import create_engine
from sqlalchemy.orm import close_all_sessions

from . import django_shop  # noqa: F401 - Django needs its settings before `connections` is used.
from .shop import Database, Locks


@pytest.fixture(params=[True, False], ids=["ends_with_block", "default"])
def ends_with_block(request):
    return request.param


@pytest.fixture
def locks(locks, ends_with_block):
    return Locks(locks, ends_with_block)


@pytest.fixture
def other(other, ends_with_block):
    return Locks(other, ends_with_block)


@pytest.fixture(scope="session")
def database_of(server, tmp_path_factory):
    """A function from a kind of server to the shop's database on it."""
    created = []

    @cache
    def create(kind):
        if kind == "sqlite":
            url = f"sqlite:{tmp_path_factory.mktemp('shop')}/shop.db"
        else:
            name = f"shop{uuid.uuid4().hex}"
            sql(server(kind), f"CREATE DATABASE {name}")
            url = f"{server(kind).rpartition('/')[0]}/{name}"
        created.append(Database(url))
        return created[-1]

    yield create
    for database in created:
        database.close()


@pytest.fixture
def kind():
    """The kind of the shop's database. `shop.on` names others."""
    return "postgres"


@pytest.fixture
def db(database_of, kind):
    return database_of(kind).reset()


@pytest.fixture
def archive(database_of):
    """A second database, with the same tables."""
    return database_of("sqlite").reset()


@pytest.fixture
def engine(db):
    engine = create_engine(for_sqlalchemy(db.url), pool_size=20)
    yield engine
    close_all_sessions()
    engine.dispose()


@pytest.fixture
def django_databases(db, archive):
    """Gives Django the databases `default` and `archive`."""
    wanted = {"default": for_django(db.url) | {"ATOMIC_REQUESTS": True}, "archive": for_django(archive.url)}

    def disconnect():
        for alias in wanted:
            connections[alias].close()
            del connections[alias]

    with pytest.MonkeyPatch.context() as patch:
        for alias, settings in ConnectionHandler(wanted).settings.items():
            patch.setitem(connections.settings, alias, settings)
        disconnect()
        yield
        disconnect()
