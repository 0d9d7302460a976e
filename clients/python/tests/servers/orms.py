"""A transaction of Django or SQLAlchemy behind one interface."""

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from typing import Any, NamedTuple

from django.db import connections
from django.db.transaction import atomic
from sqlalchemy import text
from sqlalchemy.orm import Session

import leasehold_locks as lh


class Transaction(NamedTuple):
    execute: Callable[[str], Any]
    hold: Callable[[Any], lh.Guard]
    savepoint: Callable[[], Any]

    def count(self, table: str) -> None:
        [value] = self.execute(f"SELECT n FROM {table}").fetchone()
        self.execute(f"UPDATE {table} SET n = {value + 1}")


@contextmanager
def in_django(alias: str) -> Iterator[Transaction]:
    def execute(statement: str) -> Any:
        cursor.execute(statement)
        return cursor

    with closing(connections[alias]), atomic(alias), connections[alias].cursor() as cursor:
        yield Transaction(execute, partial(lh.until_commit.django, using=alias), partial(atomic, alias))


@contextmanager
def in_sqlalchemy(bind: Any) -> Iterator[Transaction]:
    with Session(bind) as session:
        hold = partial(lh.until_commit.sqlalchemy, session=session)
        yield Transaction(lambda statement: session.execute(text(statement)), hold, session.begin_nested)
        session.commit()
