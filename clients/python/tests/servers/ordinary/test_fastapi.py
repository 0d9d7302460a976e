"""Programs after FastAPI's guides to SQL databases, dependencies with yield and background tasks."""

import asyncio
from typing import Annotated

import httpx
import pytest
from anyio import to_thread
from fastapi import BackgroundTasks, Depends, FastAPI, HTTPException
from fastapi.responses import StreamingResponse
from sqlalchemy import func, select
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session
from support import in_loop

from .shop import WAIT, Event, Product, async_sessions


@pytest.fixture
def app():
    return FastAPI()


@pytest.fixture
def transaction(engine):
    """A dependency that commits unless the request fails."""

    def transaction():
        with Session(engine) as session, session.begin():
            yield session

    return transaction


@pytest.fixture
def call_crm(locks):
    """Calls a service that allows one call at a time, and logs the call."""

    def call_crm(session, name):
        with locks.mutex("crm-api").lock(timeout=WAIT):
            session.add(Event(name=name))
            session.flush()

    return call_crm


async def post(app, path="/"):
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://shop") as client:
        return await client.post(path)


@in_loop
async def test_routes_commit_inside_the_lock(app, locks, engine, db):
    def get_session():
        with Session(engine) as session:
            yield session

    @app.post("/")
    def sell(session: Annotated[Session, Depends(get_session)]) -> int:
        with locks.mutex("stock/1").lock(timeout=WAIT):
            product = session.get_one(Product, 1)
            product.stock -= 1
            session.commit()
            return product.stock

    responses = await asyncio.gather(*(post(app) for _ in range(4)))
    assert sorted(response.json() for response in responses) == [6, 7, 8, 9]


@in_loop
async def test_a_def_dependency_and_its_route_call_the_same_service(app, transaction, call_crm, db):
    def authenticate(session: Annotated[Session, Depends(transaction)]):
        call_crm(session, "login")

    @app.post("/", dependencies=[Depends(authenticate)])
    def order(session: Annotated[Session, Depends(transaction)]):
        call_crm(session, "order")

    assert (await post(app)).status_code == 200
    assert db.events() == ["login", "order"]


@in_loop
async def test_a_dependency_with_yield_holds_a_lock_around_the_transaction(app, locks, db):
    async def locked_session(pk: int):
        async with locks.aio.mutex(f"stock/{pk}").lock(timeout=WAIT), sessions.begin() as session:
            yield session

    @app.post("/{pk}")
    async def sell(pk: int, session: Annotated[AsyncSession, Depends(locked_session)]):
        (await session.get_one(Product, pk)).stock -= 1

    async with async_sessions(db) as sessions:
        await asyncio.gather(*(post(app, f"/{pk}") for pk in [1, 1, 2, 1]))
    assert db.stock() == [7, 9, 10]


@in_loop
async def test_a_background_task_appends_to_the_routes_file(app, locks, transaction, db, tmp_path):
    def append(line):
        with (tmp_path / "log").open("a") as file:
            print(line, file=file)

    def notify():
        with locks.mutex("log-file").lock(timeout=WAIT):
            append("notified")

    @app.post("/")
    def order(session: Annotated[Session, Depends(transaction)], tasks: BackgroundTasks):
        with locks.mutex("log-file").lock(timeout=WAIT):
            append("ordered")
            session.add(Event(name="order"))
        tasks.add_task(notify)

    assert (await post(app)).status_code == 200
    assert (tmp_path / "log").read_text().split() == ["ordered", "notified"]
    assert db.events() == ["order"]


@in_loop
async def test_an_async_route_leaves_a_mail_to_a_background_task_in_a_thread(app, locks, db):
    mails = []

    async def transaction():
        async with sessions.begin() as session:
            yield session

    @locks.exclusive("smtp", timeout=WAIT)
    def mail_warehouse():
        mails.append("warehouse")

    @app.post("/")
    async def order(session: Annotated[AsyncSession, Depends(transaction)], tasks: BackgroundTasks):
        async with locks.aio.mutex("smtp").lock(timeout=WAIT):
            mails.append("customer")
            session.add(Event(name="confirmed"))
        tasks.add_task(mail_warehouse)

    async with async_sessions(db) as sessions:
        assert (await post(app)).status_code == 200
    assert (mails, db.events()) == (["customer", "warehouse"], ["confirmed"])


@pytest.mark.parametrize("scope", ["function", "request"])
@in_loop
async def test_a_background_task_logs_in_a_session_of_its_own(app, transaction, call_crm, engine, db, scope):
    def follow_up():
        with Session(engine) as session, session.begin():
            call_crm(session, "follow-up")

    @app.post("/")
    def order(session: Annotated[Session, Depends(transaction, scope=scope)], tasks: BackgroundTasks):
        call_crm(session, "order")
        tasks.add_task(follow_up)

    assert (await post(app)).status_code == 200
    assert db.events() == ["order", "follow-up"]


@in_loop
async def test_a_streaming_response_calls_the_routes_service_for_each_row(app, transaction, call_crm, db):
    @app.post("/")
    def sync(session: Annotated[Session, Depends(transaction)]):
        def lines():
            for name in session.scalars(select(Product.name).order_by(Product.id)).all():
                call_crm(session, name)
                yield f"{name}\n"

        call_crm(session, "start")
        return StreamingResponse(lines())

    assert (await post(app)).text.split() == ["tea", "jam", "oil"]
    assert db.events() == ["start", "tea", "jam", "oil"]


@in_loop
async def test_an_alert_is_sent_once_for_requests_that_are_refused(app, locks, transaction):
    alerts = []

    @locks.exclusive("alert", once_for="{pk}", timeout=WAIT)
    def alert(session, pk):
        alerts.append(session.scalar(select(func.revenue())))

    @app.post("/")
    def order(session: Annotated[Session, Depends(transaction)]):
        session.add(Event(name="order"))
        session.flush()
        alert(session, 1)
        raise HTTPException(409)

    assert [(await post(app)).status_code for _ in range(2)] == [409, 409]
    assert alerts == [60]


@in_loop
async def test_a_burst_has_more_requests_than_threads(app, transaction, call_crm, db):
    to_thread.current_default_thread_limiter().total_tokens = 3

    @app.post("/")
    def order(session: Annotated[Session, Depends(transaction)]) -> dict[str, bool]:
        call_crm(session, "order")
        return {"ordered": True}

    responses = await asyncio.gather(*(post(app) for _ in range(8)), return_exceptions=True)
    assert [getattr(response, "status_code", response) for response in responses] == [200] * 8
    assert db.events() == ["order"] * 8
