"""The examples of docs/fastapi.md, docs/celery.md and docs/recipes.md."""

import os
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path
from queue import Queue
from types import ModuleType

import pytest
import redis
from databases import for_sqlalchemy, sql
from programs import APPS, examples, python, running
from sqlalchemy import event
from support import claims, eventually, run

import leasehold_locks as lh

Server = Callable[[str], str]
Load = Callable[..., ModuleType]


@pytest.fixture
def postgres(server: Server, name: str) -> str:
    # The role has the name of the locks' schema, which would otherwise come first.
    sql(server("postgres"), f"CREATE DATABASE {name}", f"ALTER DATABASE {name} SET search_path = public")
    url = f"{server('postgres').rsplit('/', 1)[0]}/{name}"
    sql(url, "CREATE TABLE stock AS SELECT 42 AS id, 10 AS quantity", lh.fence.schema("postgresql"))
    return url


@pytest.fixture
def url(postgres: str) -> str:
    return f"{postgres}?schema=leasehold"


@pytest.fixture
def load(url: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[Load]:
    """A function that runs blocks of a page as a module, with timeouts that a loaded machine meets."""
    module = ModuleType("page")
    monkeypatch.syspath_prepend(APPS)

    def run(page: str, *headings: str, **variables: str) -> ModuleType:
        for variable, value in (variables | {"LEASEHOLD_ENGINE": url}).items():
            monkeypatch.setenv(variable, value)
        exec("".join(examples(*headings, page=page)).replace("timeout=5", "timeout=60"), vars(module))
        return module

    yield run
    vars(module).clear()


def test_fastapi(load: Load, postgres: str, locks: lh.Client) -> None:
    page = load("fastapi", DATABASE_URL=for_sqlalchemy(postgres))
    with page.TestClient(page.app) as client, ThreadPoolExecutor(4) as pool:
        assert sorted(pool.map(lambda _: client.post("/sell/42").json(), range(4))) == [6, 7, 8, 9]
        eventually(lambda: any(run.succeeded for run in locks.history("report")))

        held_at_commit = []
        is_held = locks.mutex("stock/42").locked
        event.listen(
            page.engine.sync_engine, "commit", lambda _: held_at_commit.append(pool.submit(is_held).result())
        )
        client.post("/restock/42")
        client.post("/sell/42")
        assert held_at_commit == [True, True]
    with lh.testing.isolated() as faults:
        page.test_a_busy_item_is_not_sold(faults)

    @page.app.post("/fail")
    async def fail() -> None:
        raise error

    rolled_back = lh.Lost()
    rolled_back.progress = "rolled-back"
    for error in rolled_back, lh.Lost(), lh.Stale(), lh.Unexpected():
        assert page.TestClient(page.app).post("/fail").status_code == (503 if error is rolled_back else 500)


@pytest.mark.long
def test_celery(load: Load, postgres: str, server: Server, locks: lh.Client) -> None:
    page = load("celery", DATABASE_URL=postgres, REDIS_URL=server("redis"))
    sql(postgres, "CREATE TABLE deliveries (event text PRIMARY KEY)")
    for delivery in "aab":
        page.deliver(delivery, 42)
    assert sql(postgres, "SELECT quantity FROM stock") == [12]

    [entry] = [each for each in page.app.conf.beat_schedule.values() if each["task"].endswith("digest")]
    digest = page.app.tasks[entry["task"]]
    assert digest() != digest()
    assert {run.scheduled.hour for run in locks.history("digest")} == entry["schedule"].hour
    with lh.testing.isolated() as faults:
        page.test_a_busy_report_is_not_dropped(faults)


def test_every_recipe_has_a_test() -> None:
    tested = "Recipes", "Migrations at start-up", "APScheduler", "A cache stampede"
    tested += ("An application's own lock module", "Carrying on during an outage")
    assert examples(*tested, page="recipes") == examples(page="recipes")


@pytest.mark.long
def test_alembic(
    postgres: str, url: str, locks: lh.Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    python("-m", "alembic", "init", "migrations")
    ini = Path("alembic.ini")
    ini.write_text(ini.read_text().replace("driver://user:pass@localhost/dbname", for_sqlalchemy(postgres)))
    Path("migrations/versions/first.py").write_text(
        "from alembic import op\nrevision, down_revision = 'first', None\n"
        "def upgrade(): op.execute('UPDATE stock SET quantity = quantity + 1')"
    )
    command = sys.executable, "-c", "".join(examples("Recipes", "Migrations at start-up", page="recipes"))
    env = os.environ | {"LEASEHOLD_ENGINE": url}
    with ExitStack() as stack:
        with locks.mutex("migrate").lock():
            instances = [stack.enter_context(running(*command, env=env)) for _ in range(2)]
            eventually(lambda: len(claims(locks)) == 3)
        assert [instance.wait() for instance in instances] == [0, 0]
    assert sql(postgres, "SELECT quantity FROM stock") == [11]


@pytest.mark.long
def test_apscheduler(load: Load, locks: lh.Client) -> None:
    from apscheduler.events import EVENT_JOB_ERROR, EVENT_JOB_EXECUTED

    for _ in range(2):
        page, ended = load("recipes", "Recipes", "APScheduler"), Queue()
        page.scheduler.add_listener(ended.put, EVENT_JOB_EXECUTED | EVENT_JOB_ERROR)
        [job] = page.scheduler.get_jobs()
        job.modify(next_run_time=datetime.now(UTC))
        assert ended.get().exception is None
        page.scheduler.shutdown()
    times = [run.scheduled for run in locks.history("report")]
    assert len(times) == len(set(times))
    assert job.trigger.get_next_fire_time(None, times[0]) == times[0]
    by_number = page.CronTrigger.from_crontab("0 3 * * 1", "UTC")
    assert f"{by_number.get_next_fire_time(None, times[0]):%A}" == "Tuesday"


def test_a_cache_stampede(load: Load, server: Server, locks: lh.Client, name: str) -> None:
    page, values = load("recipes", "Recipes", "A cache stampede"), [b"first"]

    def compute() -> bytes:
        eventually(lambda: len(claims(locks)) == 4)
        return values.pop()

    with redis.Redis.from_url(server("redis")) as cache, ThreadPoolExecutor(4) as pool:
        assert set(pool.map(lambda _: page.cached(cache, name, compute), range(4))) == {b"first"}
        cache.delete(name)
        with lh.testing.isolated() as faults:
            assert page.cached(cache, name, lambda: faults.lost(f"cache/{name}") and b"late") == b"late"


def test_an_applications_own_lock_module(load: Load, url: str) -> None:
    headings = "Recipes", "An application's own lock module"
    page = load("recipes", *headings)
    token = page.acquire("cart/1", "order-7")
    assert (page.acquire("cart/1", "order-7"), page.acquire("cart/1", "order-8")) == (token, None)
    assert [page.is_held("cart/1", each) for each in (None, "order-7", "order-8")] == [True, True, False]
    assert not page.release("cart/1", "order-8")
    source = "".join(examples(*headings, page="recipes"))
    assert run(url, f"{source}\nprint(release('cart/1', 'order-7'))") == "True"
    assert not page.is_held("cart/1")
    assert page.acquire("cart/1", "order-8") > token


def test_carrying_on_during_an_outage(load: Load) -> None:
    page, ran = load("recipes", "Recipes", "Carrying on during an outage"), []
    with lh.testing.isolated() as faults:
        page.run_unless_busy("a", lambda: ran.append(page.locks.mutex("a").locked()))
        with faults.busy("a"):
            page.run_unless_busy("a", lambda: ran.append("busy"))
        with faults.unreachable():
            page.run_unless_busy("a", lambda: ran.append("down"))
    assert ran == [True, "down"]
