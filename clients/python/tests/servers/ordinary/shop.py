"""What the programs share: a shop's tables as SQLAlchemy's models, and a few helpers."""

from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import asynccontextmanager
from functools import partial

import pytest
from databases import for_sqlalchemy, kind
from django.db import connections
from sqlalchemy import ForeignKey, String, create_engine, text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, relationship

# The seconds after which a program that waits for itself fails.
WAIT = 15
# The TTL of the programs whose transactions outlast one.
SHORT_TTL = 2


class Base(DeclarativeBase):
    type_annotation_map = {str: String(80)}  # noqa: RUF012


class Customer(Base):
    __tablename__ = "customer"

    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]
    balance: Mapped[int]
    last_page: Mapped[str]
    orders: Mapped[list["Order"]] = relationship(back_populates="customer", order_by="Order.id")


class Product(Base):
    __tablename__ = "product"

    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]
    stock: Mapped[int]


class Order(Base):
    __tablename__ = "orders"

    id: Mapped[int] = mapped_column(primary_key=True)
    customer_id: Mapped[int] = mapped_column(ForeignKey("customer.id"))
    status: Mapped[str]
    total: Mapped[int]
    customer: Mapped[Customer] = relationship(back_populates="orders")


class Page(Base):
    __tablename__ = "page"

    id: Mapped[int] = mapped_column(primary_key=True)
    body: Mapped[str]
    version: Mapped[int] = mapped_column()
    __mapper_args__ = {"version_id_col": version}  # noqa: RUF012


class Tag(Base):
    __tablename__ = "tag"

    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str] = mapped_column(unique=True)


class Event(Base):
    __tablename__ = "event"

    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]


ROWS = [
    "INSERT INTO customer VALUES (1, 'Ann', 100, 'home'), (2, 'Bob', 100, 'home')",
    "INSERT INTO product VALUES (1, 'tea', 10), (2, 'jam', 10), (3, 'oil', 10)",
    "INSERT INTO orders VALUES (1, 1, 'paid', 30), (2, 1, 'open', 20), (3, 2, 'open', 10)",
    "INSERT INTO page VALUES (1, 'draft', 1)",
]
REVENUE = "CREATE FUNCTION revenue() RETURNS bigint LANGUAGE sql AS 'SELECT sum(total) FROM orders'"


class Database:
    """The shop's database as another process sees it."""

    def __init__(self, url):
        self.url = url
        self._engine = create_engine(for_sqlalchemy(url))
        Base.metadata.create_all(self._engine)
        if kind(url) == "postgres":
            self.commit(REVENUE)

    def reset(self):
        self.commit(*(f"DELETE FROM {table.name}" for table in reversed(Base.metadata.sorted_tables)), *ROWS)
        return self

    def commit(self, *statements):
        with self._engine.begin() as connection:
            for statement in statements:
                connection.execute(text(statement))

    def column(self, query):
        with self._engine.connect() as connection:
            return list(connection.scalars(text(query)))

    def events(self):
        return self.column("SELECT name FROM event ORDER BY id")

    def stock(self):
        return self.column("SELECT stock FROM product ORDER BY id")

    def close(self):
        self._engine.dispose()


class Locks:
    """A client that passes the same `ends_with_block` to every lock and job."""

    def __init__(self, client, ends_with_block):
        self._client = client
        self._options = {"ends_with_block": True} if ends_with_block else {}

    def __getattr__(self, name):
        return partial(getattr(self._client, name), **self._options)

    @property
    def aio(self):
        return Locks(self._client.aio, bool(self._options))


class Declined(Exception):
    """An application's own reason for a rollback."""


def on(*kinds):
    """Runs a program on these kinds of database."""
    return pytest.mark.parametrize("kind", kinds)


def in_thread(work, *arguments) -> Future:
    """Starts work as another request or worker would run it."""

    def run():
        try:
            return work(*arguments)
        finally:
            connections.close_all()

    pool = ThreadPoolExecutor(1)
    try:
        return pool.submit(run)
    finally:
        pool.shutdown(wait=False)


def at_once(count, work):
    return [call.result() for call in [in_thread(work) for _ in range(count)]]


@asynccontextmanager
async def async_sessions(db):
    engine = create_async_engine(
        for_sqlalchemy(db.url, "sqlite+aiosqlite" if kind(db.url) == "sqlite" else None)
    )
    try:
        yield async_sessionmaker(engine, expire_on_commit=False)
    finally:
        await engine.dispose()
