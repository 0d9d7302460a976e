"""Programs after SQLAlchemy's guide to asyncio."""

import asyncio

from sqlalchemy import select
from sqlalchemy.orm import selectinload
from support import in_loop

from .shop import WAIT, Customer, Event, Order, Product, async_sessions, on


@on("postgres", "sqlite")
@in_loop
async def test_tasks_with_their_own_sessions_transfer_money(locks, db):
    async def transfer(source, target, amount):
        async with locks.aio.all([f"customer/{source}", f"customer/{target}"]).lock(timeout=WAIT):
            async with sessions.begin() as session:
                (await session.get_one(Customer, source)).balance -= amount
                (await session.get_one(Customer, target)).balance += amount

    async with async_sessions(db) as sessions:
        await asyncio.gather(transfer(1, 2, 30), transfer(2, 1, 5), transfer(1, 2, 10))
    assert db.column("SELECT balance FROM customer ORDER BY id") == [65, 135]


@in_loop
async def test_loaded_attributes_need_no_await_in_or_after_the_lock(locks, db):
    async with async_sessions(db) as sessions, sessions.begin() as session:
        customer = await session.get_one(Customer, 1, options=[selectinload(Customer.orders)])
        product = await session.get_one(Product, 1)
        async with locks.aio.mutex("smtp").lock(timeout=WAIT):
            again = await session.scalar(select(Customer).filter_by(id=1))
            session.add(Event(name=f"{again.name}, {len(again.orders)}, {product.name}"))
        assert [order.customer.name for order in customer.orders] == ["Ann", "Ann"]
    assert db.events() == ["Ann, 2, tea"]


@in_loop
async def test_a_stream_of_orders_is_shipped_through_a_limited_service(locks, db):
    async with async_sessions(db) as sessions, sessions.begin() as session:
        async for order in await session.stream_scalars(select(Order).execution_options(yield_per=1)):
            async with locks.aio.mutex("carrier-api").lock(timeout=WAIT):
                order.status = "shipped"
                await session.flush()
    assert db.column("SELECT status FROM orders") == ["shipped"] * 3


@in_loop
async def test_a_transaction_gathers_calls_that_share_a_token(locks, db):
    tokens = []

    async def fetch(name):
        async with locks.aio.mutex("token").lock(timeout=WAIT):
            if not tokens:
                tokens.append("secret")
        return Event(name=name)

    async with async_sessions(db) as sessions, sessions.begin() as session:
        session.add(Event(name="start"))
        session.add_all(await asyncio.gather(fetch("a"), fetch("b"), fetch("c")))
    assert (tokens, db.events()) == (["secret"], ["start", "a", "b", "c"])
