"""What a process's earlier lock, job and fence add to the CPU time of queries that use none of them.

    PYTHONPATH=clients/python python bench/python/unrelated_queries.py

It needs Django and SQLAlchemy. Processes with and without that history take turns, on SQLite in memory.
"""

import multiprocessing
import time
import timeit
from collections.abc import Callable
from typing import Any

import django
import sqlalchemy as sa
from django.conf import settings
from django.db import connection
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

import leasehold_locks as lh

ROUNDS, REPEATS = 7, 10


class Base(DeclarativeBase):
    pass


class Row(Base):
    __tablename__ = "items"
    id: Mapped[int] = mapped_column(primary_key=True)


def measure(has_locked: bool) -> dict[str, float]:
    """Returns the microseconds of each kind of query."""
    settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
    django.setup()
    Base.metadata.create_all(engine := sa.create_engine("sqlite://"))
    with engine.begin() as core:
        core.execute(sa.insert(Row), [{"id": n} for n in range(1000)])
        core.exec_driver_sql(lh.fence.schema("sqlite"))

    @lh.connect("memory:").exclusive("job", record=True)
    def job() -> None:
        with Session(engine) as session, lh.fence.sqlalchemy(lh.current_guard(), session):
            session.get(Row, 1)

    def in_session(query: Callable[[Session], object]) -> None:
        with Session(engine) as session:
            query(session)

    def with_django() -> None:
        with connection.cursor() as cursor:
            cursor.execute("SELECT 1").fetchone()

    if has_locked:
        with lh.testing.isolated():
            job()
    core, one = engine.connect(), sa.text("SELECT 1")
    queries: dict[str, tuple[int, Any]] = {
        "SQLAlchemy: a session and get": (100, lambda: in_session(lambda session: session.get(Row, 1))),
        "SQLAlchemy: 1,000 objects": (5, lambda: in_session(lambda session: session.query(Row).all())),
        "SQLAlchemy: SELECT 1": (500, lambda: core.scalar(one)),
        "Django: SELECT 1": (1000, with_django),
    }
    return {
        name: min(timeit.repeat(query, timer=time.thread_time, repeat=REPEATS, number=number)) / number * 1e6
        for name, (number, query) in queries.items()
    }


if __name__ == "__main__":
    with multiprocessing.get_context("fork").Pool(1, maxtasksperchild=1) as pool:
        results = pool.map(measure, [False, True] * ROUNDS, chunksize=1)
    for name in results[0]:
        before, after = (min(result[name] for result in results[start::2]) for start in (0, 1))
        print(f"{name:32}{before:8.1f} us{after:8.1f} us{after / before:6.2f}")
