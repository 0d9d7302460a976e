"""A shop that never sells more than it has, even if its workers crash or stall."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException, Request
from fastapi.responses import JSONResponse
from sqlalchemy import make_url, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

import leasehold_locks as lh

URL = os.environ["DATABASE_URL"]
WITHOUT_LOCK = os.environ.get("SHOP_WITHOUT_LOCK") == "1"

locks = lh.aio.connect(URL, options={"schema": "leasehold"}, ttl=3)
engine = create_async_engine(
    make_url(URL).set(drivername="postgresql+psycopg"),
    # The next holder waits at the fence for a stalled worker's transaction, until the server ends it.
    connect_args={"options": "-c idle_in_transaction_session_timeout=10s"},
)


class Base(DeclarativeBase):
    pass


class Item(Base):
    __tablename__ = "items"

    name: Mapped[str] = mapped_column(primary_key=True)
    stock: Mapped[int]


class Order(Base):
    __tablename__ = "orders"

    id: Mapped[int] = mapped_column(primary_key=True)
    item: Mapped[str]


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    # The workers start together, and PostgreSQL fails if two create the same table.
    async with locks.mutex("schema", ttl=30).lock(), engine.begin() as connection:
        await connection.run_sync(Base.metadata.create_all)
        await connection.execute(text(lh.fence.schema("postgresql")))
        await connection.execute(text("INSERT INTO items VALUES ('kettle', 100) ON CONFLICT DO NOTHING"))
    yield
    await engine.dispose()


app = FastAPI(lifespan=lifespan)


@app.exception_handler(lh.Error)
async def refuse(_: Request, error: lh.Error) -> JSONResponse:
    if isinstance(error, lh.InvalidInput):
        return JSONResponse({"detail": "no such item"}, 404)
    if isinstance(error, lh.Lost) and error.progress != "rolled-back":
        return JSONResponse({"detail": "the order may or may not be stored"}, 500)
    return JSONResponse({"detail": "nothing was ordered; try again"}, 503, {"Retry-After": "1"})


async def sell(session: AsyncSession, name: str) -> dict[str, int]:
    item = await session.get(Item, name)
    if item is None:
        raise HTTPException(404, "no such item")
    if item.stock == 0:
        raise HTTPException(409, "sold out")
    await asyncio.sleep(0.02)  # Stands for a call to another service.
    item.stock -= 1
    order = Order(item=name)
    session.add(order)
    await session.flush()
    return {"order": order.id, "left": item.stock}


@app.post("/items/{name}/orders", status_code=201)
async def place_order(name: str) -> dict[str, int]:
    async with AsyncSession(engine) as session:
        if WITHOUT_LOCK:
            async with session.begin():
                return await sell(session, name)
        stored = None
        try:
            async with locks.mutex(f"stock/{name}").lock(timeout=15) as guard:
                async with lh.fence.sqlalchemy(guard, session):
                    receipt = await sell(session, name)
                stored = receipt
        except lh.Lost:
            # The fence has kept a committed order correct, so the customer must not repeat it.
            if stored is None:
                raise
        return stored
