"""An entity that SQLAlchemy loaded before a lock must not overwrite a newer row."""

import enum
from contextlib import nullcontext
from datetime import datetime
from typing import Any

import pytest
import sqlalchemy as sa
from databases import engine, for_sqlalchemy, kind, sql
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, declarative_base
from sqlalchemy.orm.exc import StaleDataError
from support import in_loop

import leasehold_locks as lh

# SQLAlchemy 1.4 warns of decimals on SQLite.
pytestmark = [
    pytest.mark.versions,
    pytest.mark.old_sqlalchemy,
    pytest.mark.filterwarnings("ignore:Dialect sqlite"),
]

Color = enum.Enum("Color", "red green")


@pytest.fixture
def item(database: str, name: str) -> Any:
    class Base(declarative_base()):
        __tablename__ = f"{name}b"
        id, kind = sa.Column(sa.Integer, primary_key=True), sa.Column(sa.String(4))
        __mapper_args__ = {"polymorphic_on": kind}  # noqa: RUF012

    class Item(Base):
        __tablename__ = name
        __mapper_args__ = {"polymorphic_identity": "item"}  # noqa: RUF012
        id = sa.Column(sa.ForeignKey(Base.id), primary_key=True)
        sold, other = sa.Column(sa.Integer), sa.Column(sa.Integer)
        price, weight = sa.Column(sa.Numeric(10, 2)), sa.Column(sa.Float(precision=20))
        seen, data = sa.Column(sa.DateTime), sa.Column(sa.JSON)
        color = sa.Column(sa.Enum(Color, native_enum=False))

    Base.metadata.create_all(engine(database))
    sql(database, f"INSERT INTO {name}b VALUES (1, 'item')", f"INSERT INTO {name} (id, sold) VALUES (1, 0)")
    return Item


@pytest.mark.parametrize("way", ["commit inside", "commit after", "changed before too", "detached", "fence"])
def test_an_overwrite_is_refused(database: str, item: Any, name: str, locks: lh.Client, way: str) -> None:
    sql(database, lh.fence.schema(kind(database)))
    with Session(engine(database)) as session:
        loaded = session.get(item, 1)
        if way in ("detached", "fence"):
            session.close()
        sql(database, f"UPDATE {name} SET sold = 1")
        loaded.sold += way == "changed before too"

        def sell() -> None:
            with (
                locks.mutex(name).lock() as guard,
                lh.fence.sqlalchemy(guard, session) if way == "fence" else nullcontext(),
            ):
                session.add(loaded)
                loaded.sold += 1
                if way == "commit inside":
                    session.commit()
            session.commit()

        with pytest.raises(StaleDataError, match=f"before the lock `{name}`.* newer `sold`.*refresh"):
            sell()
        session.rollback()
        assert not locks.mutex(name).locked()
        with locks.mutex(name).lock():
            loaded.sold += 1
            session.commit()
    assert sql(database, f"SELECT sold FROM {name}") == [2]


@pytest.mark.parametrize(
    "way", ["unchanged", "other column", "expression", "refresh", "unrelated lock", "query", "get", "base"]
)
def test_other_writes_pass(database: str, item: Any, name: str, locks: lh.Client, way: str) -> None:
    level = {"isolation_level": "READ COMMITTED"} if kind(database) == "mysql" else {}
    with Session(engine(database, **level)) as session:
        loaded = session.get(item, 1)
        if way != "unchanged":
            sql(database, f"UPDATE {name} SET {'other' if way == 'other column' else 'sold'} = 1")
        with locks.mutex("m", ends_with_block=way == "unrelated lock").lock():
            if way == "refresh":
                session.refresh(loaded)
            elif way in ("query", "base"):
                session.query(item if way == "query" else item.__base__).one()
            elif way == "get":
                session.get(item, loaded.id)
            loaded.sold = (item if way == "expression" else loaded).sold + 1
            session.commit()
    assert sql(database, f"SELECT sold FROM {name}") == [
        2 if way in ("expression", "refresh", "query", "get", "base") else 1
    ]


@pytest.mark.parametrize(
    ("key", "values"),
    [
        ("price", [1.004, 2, 3]),
        ("weight", [0.123456789, 2, 3]),
        ("sold", ["5", 6, 7]),
        ("seen", [datetime(2027, 1, day, microsecond=7) for day in (1, 2, 3)]),
        ("data", [{1: (2,)}, {"a": 1}, []]),
        ("color", ["red", "green", None]),
    ],
)
def test_a_value_that_is_stored_in_another_form_is_no_change(
    database: str, item: Any, locks: lh.Client, key: str, values: list[Any]
) -> None:
    with Session(engine(database), expire_on_commit=False) as session, Session(engine(database)) as other:
        loaded = session.get(item, 1)
        for value in values[:2]:
            with locks.mutex("m").lock():
                setattr(loaded, key, value)
                session.commit()
        setattr(other.get(item, 1), key, values[0])
        other.commit()
        with locks.mutex("m").lock():
            setattr(loaded, key, values[2])
            with pytest.raises(StaleDataError):
                session.commit()
            session.rollback()


@pytest.mark.parametrize("database", ["postgres"], indirect=True)
def test_an_entity_from_under_the_lock_costs_no_query(database: str, item: Any, locks: lh.Client) -> None:
    bind, statements = engine(database), []
    sa.event.listen(
        bind, "before_cursor_execute", lambda _, __, text, *___: statements.append(text.split()[0])
    )
    with Session(bind) as session, locks.mutex("m").lock():
        session.get(item, 1).sold += 1
        session.commit()
    assert statements == ["SELECT", "UPDATE"]


@pytest.mark.parametrize("database", ["postgres"], indirect=True)
@in_loop
async def test_async_sessions(database: str, item: Any, name: str, locks: lh.Client) -> None:
    async with AsyncSession(create_async_engine(for_sqlalchemy(database), poolclass=sa.NullPool)) as session:
        loaded = await session.get(item, 1)
        sql(database, f"UPDATE {name} SET sold = 1")
        async with locks.aio.mutex("m").lock():
            loaded.sold += 1
        with pytest.raises(StaleDataError):
            await session.commit()
    assert locks.inspect() == []
