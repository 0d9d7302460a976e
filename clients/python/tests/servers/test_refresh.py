"""A query in a lock's block returns each row as it is now, also if SQLAlchemy's session has its object."""

from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any

import pytest
import sqlalchemy as sa
from databases import engine, for_sqlalchemy, sql
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.ext.declarative import ConcreteBase
from sqlalchemy.ext.mutable import MutableDict
from sqlalchemy.orm import (
    Session,
    aliased,
    declarative_base,
    joinedload,
    load_only,
    relationship,
    selectinload,
)
from sqlalchemy.orm.attributes import flag_modified
from sqlalchemy.orm.exc import StaleDataError
from support import in_loop

import leasehold_locks as lh

pytestmark = [
    pytest.mark.versions,
    pytest.mark.old_sqlalchemy,
    pytest.mark.parametrize("database", ["postgres"], indirect=True),
]


@pytest.fixture
def shop(database: str, name: str) -> Any:
    base = declarative_base()

    class User(base):
        __tablename__ = f"{name}u"
        id, seen = sa.Column(sa.Integer, primary_key=True), sa.Column(sa.Integer)
        seats = relationship("Seat", overlaps="holder")

    class Seat(base):
        __tablename__ = name
        id, sold = sa.Column(sa.Integer, primary_key=True), sa.Column(sa.Integer, default=0)
        notes = sa.Column(MutableDict.as_mutable(sa.JSON), default=dict)
        plain = sa.Column(sa.JSON, default=dict)
        holder_id = sa.Column(sa.ForeignKey(User.id))
        holder = relationship(User, overlaps="seats")

    class Versioned(base):
        __tablename__ = f"{name}v"
        id, version = sa.Column(sa.Integer, primary_key=True), sa.Column(sa.Integer, nullable=False)
        __mapper_args__ = {"version_id_col": version}  # noqa: RUF012

    base.metadata.create_all(bind := engine(database))
    with Session(bind) as session, session.begin():
        session.add_all([User(id=1), User(id=2), Seat(id=1), Versioned(id=1)])
    statements: list[str] = []
    sa.event.listen(
        bind, "before_cursor_execute", lambda _, __, text, *___: statements.append(text.split()[0])
    )
    with Session(bind) as session:
        yield SimpleNamespace(
            User=User, Seat=Seat, Versioned=Versioned, session=session, statements=statements
        )


@pytest.mark.parametrize("way", ["get", "query", "alias", "text", "stream", "joined"])
def test_each_kind_of_query_refreshes(
    database: str, shop: Any, name: str, locks: lh.Client, way: str
) -> None:
    session, query = shop.session, sa.select(shop.Seat)
    seat = session.get(shop.Seat, 1)
    sql(database, f"""UPDATE {name} SET sold = 1, holder_id = 1, notes = '{{"a": 1}}'""")
    with locks.mutex("m").lock():
        if way == "get":
            session.get(shop.Seat, 1)
        else:
            queries = {
                "alias": sa.select(aliased(shop.Seat)),
                "text": query.from_statement(sa.text(f"SELECT * FROM {name}")),
                "stream": query.execution_options(yield_per=1),
                "joined": sa.select(shop.User).options(joinedload(shop.User.seats)),
            }
            result = session.execute(queries.get(way, query))
            (result.unique() if way == "joined" else result).all()
        seat.sold += 1
        seat.notes["b"] = 2
        session.commit()
    assert (seat.sold, seat.notes) == (2, {"a": 1, "b": 2})


@pytest.mark.parametrize(("key", "value"), [("sold", 1), ("sold", 5), ("holder", None)])
def test_a_value_that_was_read_before_the_refresh_overwrites_nothing(
    database: str, shop: Any, name: str, locks: lh.Client, key: str, value: int | None
) -> None:
    session = shop.session
    seat, user = session.get(shop.Seat, 1), session.get(shop.User, 2)
    assert seat.holder is None
    sql(database, f"UPDATE {name} SET sold = 5, holder_id = 1")
    with locks.mutex("m").lock():
        assert not getattr(seat, key)
        session.query(shop.Seat).one()
        assert (seat.sold, seat.holder.id) == (5, 1)
        setattr(seat, key, value or user)
        with pytest.raises(StaleDataError, match=f"newer `{key}"):
            session.commit()


@pytest.mark.parametrize("side", ["reference", "collection"])
@pytest.mark.parametrize("is_taken", [False, True])
def test_the_key_of_a_relationship_is_compared(
    database: str, shop: Any, name: str, locks: lh.Client, side: str, is_taken: bool
) -> None:
    session = shop.session
    seat, user = session.get(shop.Seat, 1), session.get(shop.User, 2)
    sql(database, f"UPDATE {name} SET {'holder_id' if is_taken else 'sold'} = 1")
    with locks.mutex("m").lock():
        user.seats.append(seat) if side == "collection" else setattr(seat, "holder", user)
        if is_taken:
            with pytest.raises(StaleDataError, match="newer `holder_id`"):
                session.commit()
        else:
            session.commit()
    assert sql(database, f"SELECT holder_id FROM {name}") == [1 if is_taken else 2]


@pytest.mark.parametrize("when", ["before", "after"])
def test_the_last_write_wins_outside_the_block(
    database: str, shop: Any, name: str, locks: lh.Client, when: str
) -> None:
    session = shop.session
    user = session.get(shop.User, 1)
    sql(database, f"UPDATE {name}u SET seen = 1")
    if when == "before":
        user.seen = 2
    with locks.mutex("m").lock():
        session.get(shop.Seat, 1).sold += 1
    if when == "after":
        user.seen = 2
    session.commit()
    assert user.seen == 2


def test_what_is_not_refreshed_costs_no_query(database: str, shop: Any, name: str, locks: lh.Client) -> None:
    session = shop.session
    sql(database, f"UPDATE {name} SET holder_id = 1")
    seat, changed, holder = session.get(shop.Seat, 1), session.get(shop.User, 2), session.get(shop.User, 1)
    versioned = session.get(shop.Versioned, 1)
    changed.seen = 7
    shop.statements.clear()
    with locks.mutex("other", ends_with_block=True).lock():
        session.get(shop.Seat, 1)
    with locks.mutex("m").lock():
        assert (seat.holder, session.get(shop.User, 2).seen, session.get(shop.Versioned, 1)) == (
            holder,
            7,
            versioned,
        )
        assert shop.statements == []
        # It asks once, and flushes nothing.
        assert session.get(shop.Seat, 1) is session.get(shop.Seat, 1) is seat
        assert shop.statements == ["SELECT"]


@pytest.mark.parametrize("reads_again", [False, True])
def test_a_write_needs_a_read_after_the_refresh(
    database: str, shop: Any, name: str, locks: lh.Client, reads_again: bool
) -> None:
    seat = shop.session.get(shop.Seat, 1)
    sold = seat.sold
    sql(database, f"UPDATE {name} SET sold = 5, holder_id = 1")
    with locks.mutex("m").lock(), nullcontext() if reads_again else pytest.raises(StaleDataError):
        shop.session.get(shop.Seat, 1)
        seat.sold, seat.holder_id = (seat.sold if reads_again else sold) + 1, 2
        shop.session.commit()
    assert sql(database, f"SELECT sold FROM {name}") == [6 if reads_again else 5]


def test_get_keeps_its_arguments_the_collection_and_the_idle_session(
    database: str, shop: Any, name: str, locks: lh.Client
) -> None:
    with Session(engine(database), expire_on_commit=False) as session:
        seats = (user := session.get(shop.User, 1)).seats
        session.commit()
        sql(database, f"UPDATE {name} SET holder_id = 1")
        with locks.mutex("m").lock():
            session.get(shop.User, 1, options=[selectinload(shop.User.seats)])
            assert (user.seats is seats, len(seats)) == (True, 1)
            with session.begin():
                seats.append(shop.Seat(id=2))
    assert sql(database, f"SELECT holder_id FROM {name}") == [1, 1]


def test_a_job_that_changes_no_value_does_not_depend_on_its_session(shop: Any, locks: lh.Client) -> None:
    locks.exclusive("job", record=True)(shop.session.merge)(shop.Seat(id=1, sold=0))
    shop.session.rollback()
    assert locks.history("job")[0].end == "succeeded"


@pytest.mark.parametrize("when", ["before", "in the block", "after"])
def test_a_change_in_place_survives_a_refresh(
    database: str, shop: Any, name: str, locks: lh.Client, when: str
) -> None:
    seat = shop.session.get(shop.Seat, 1)
    if when == "before":
        seat.plain["a"] = 1
    elif when == "after":
        sql(database, f"""UPDATE {name} SET plain = '{{"a": 0}}'""")
    with locks.mutex("m").lock():
        if when == "in the block":
            seat.plain["a"] = 1
        shop.session.query(shop.Seat).one()
    if when == "after":
        seat.plain["a"] += 1
    flag_modified(seat, "plain")
    shop.session.commit()
    assert seat.plain == {"a": 1}


def test_a_row_that_is_gone_is_not_found(database: str, shop: Any, name: str, locks: lh.Client) -> None:
    seat = shop.session.get(shop.Seat, 1)
    sql(database, f"DELETE FROM {name}")
    with locks.rwlock("m").read():
        assert shop.session.get(shop.Seat, seat.id) is None


@in_loop
async def test_async_code_gets_no_hidden_query(database: str, shop: Any, name: str, locks: lh.Client) -> None:
    async with AsyncSession(create_async_engine(for_sqlalchemy(database), poolclass=sa.NullPool)) as session:
        seat = await session.get(shop.Seat, 1, options=[joinedload(shop.Seat.holder)])
        users = sa.select(shop.User).filter_by(id=2).options(selectinload(shop.User.seats))
        user = await session.scalar(users)
        sql(database, f"UPDATE {name} SET sold = 1, holder_id = 2")
        async with locks.aio.mutex("m").lock():
            await session.scalar(sa.select(shop.Seat).options(load_only(shop.Seat.sold)))
            assert (seat.sold, seat.notes, seat.holder, user.seats) == (1, {}, None, [])
            await session.get(shop.Seat, 1)
            await session.scalar(users)
            assert (seat.holder, user.seats) == (user, [seat])


@pytest.mark.parametrize("is_changed", [False, True])
def test_concrete_classes_with_one_key_keep_their_own_rows(
    database: str, name: str, locks: lh.Client, is_changed: bool
) -> None:
    base = declarative_base()

    class Clerk(ConcreteBase, base):
        __tablename__ = name
        id, pay = sa.Column(sa.Integer, primary_key=True), sa.Column(sa.Integer)
        __mapper_args__ = {"polymorphic_identity": "clerk", "concrete": True}  # noqa: RUF012

    class Chief(Clerk):
        __tablename__ = f"{name}c"
        id, pay = sa.Column(sa.Integer, primary_key=True), sa.Column(sa.Integer)
        __mapper_args__ = {"polymorphic_identity": "chief", "concrete": True}  # noqa: RUF012

    base.metadata.create_all(bind := engine(database))
    sql(database, f"INSERT INTO {name} VALUES (1, 10)", f"INSERT INTO {name}c VALUES (1, 50), (2, 70)")
    base.registry.configure()
    with Session(bind, autoflush=False) as session:
        query = session.query(Clerk).order_by(Clerk.pay.desc())
        staff = query.all()
        sql(database, f"UPDATE {name} SET pay = 11", f"UPDATE {name}c SET pay = pay + 1")
        with locks.mutex("m").lock():
            if is_changed:
                staff[0].pay += 5
            assert [each.pay for each in query][1:] == [51, 11]
            with pytest.raises(StaleDataError) if is_changed else nullcontext():
                session.flush()
