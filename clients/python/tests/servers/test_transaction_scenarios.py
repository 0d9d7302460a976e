"""Runs the shared scenarios that have transactions; clients/binding/README.md explains their steps."""

import itertools
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import Any

import psycopg
import pytest
from databases import django_alias, engine, sql
from orms import Transaction, in_django, in_sqlalchemy
from support import PATIENCE, eventually
from test_scenarios import SCENARIOS, Step, handle, keywords

import leasehold_locks as lh

SCHEMA = (
    "CREATE TABLE log (id int)",
    "CREATE FUNCTION reads() RETURNS bigint LANGUAGE sql AS 'SELECT count(*) FROM log'",
    "CREATE FUNCTION writes() RETURNS int LANGUAGE sql AS 'INSERT INTO log VALUES (1) RETURNING id'",
    lh.fence.schema("postgresql"),
)


class RollbackError(Exception):
    pass


@pytest.fixture(scope="module")
def database(server: Callable[[str], str]) -> str:
    name = f"t{uuid.uuid4().hex}"
    sql(server("postgres"), f"CREATE DATABASE {name}")
    url = f"{server('postgres').rpartition('/')[0]}/{name}"
    with psycopg.connect(url) as connection:
        connection.execute(";".join(SCHEMA))
    return url


@contextmanager
def in_fence(database: str, locks: lh.Client) -> Iterator[psycopg.Connection[Any]]:
    with (
        psycopg.connect(database, autocommit=True) as connection,
        locks.mutex(uuid.uuid4().hex).lock() as guard,
        lh.fence.psycopg(guard, connection),
    ):
        yield connection


class Run:
    """One scenario, with a method for each kind of step. It blocks, because Django must."""

    def __init__(self, url: str, database: str, library: str, needs: list[str], stack: ExitStack) -> None:
        self.database, self.stack = database, stack
        self.test = stack.enter_context(lh.testing.isolated()) if "testing" in needs else None
        self.clients = {number: stack.enter_context(lh.connect(url)) for number in (1, 2, 3)}
        self.threads = stack.enter_context(ThreadPoolExecutor())
        self.begin: Callable[[], Any] = {
            "fence": partial(in_fence, database, self.clients[3]),
            "django": lambda: in_django(django_alias(database)),
            "sqlalchemy": lambda: in_sqlalchemy(engine(database)),
        }[library]
        self.open: Transaction
        self.holds: dict[str | None, Any] = {}
        self.started: dict[str, Future[Any]] = {}

    def steps(self, steps: list[Step]) -> None:
        for step in steps:
            try:
                seen = getattr(self, step["do"])(step)
            except RollbackError:
                seen = "rolledBack"
            except lh.Error as error:
                seen = type(error).__name__
            except RuntimeError as error:
                seen = "refused" if "job" in str(error) else error
            assert seen == step.get("expect"), step

    def transaction(self, step: Step) -> str:
        with self.begin() as self.open:
            self.steps(step["body"])
            if step["end"] == "rollback":
                raise RollbackError
        return "committed"

    def sql(self, step: Step) -> None:
        self.open.execute(step["sql"])

    def stored(self, _: Step) -> int:
        return len(sql(self.database, "SELECT id FROM log"))

    def use(self, step: Step) -> str:
        target, method, arguments = handle(self.clients[step["client"]], step["lock"])
        guard = self.holds[step.get("as")] = getattr(target, method)(**arguments)
        if guard is None:
            return "busy"
        try:
            self.sql(step)
        finally:
            guard.release()
        return "held"

    def repeat(self, step: Step) -> str:
        end, rounds = time.monotonic() + step.get("forMs", 1000 * PATIENCE) / 1000, itertools.count()
        while time.monotonic() < end:
            names = [step["lock"]["names"][0].format(n=next(rounds))]
            with suppress(lh.Lost):
                self.use(step | {"lock": step["lock"] | {"names": names}})
            if wait([self.started[step["hold"]]], 0.1).done:
                return "held"
        return "waiting"

    def start(self, step: Step) -> None:
        target, method, _ = handle(self.clients[step["client"]], step["lock"])
        self.started[step["as"]] = self.threads.submit(getattr(target, method), timeout=PATIENCE)

    def finish(self, step: Step) -> str:
        guard = self.holds[step["hold"]] = self.started[step["hold"]].result()
        self.stack.callback(guard.release)
        return "held"

    def member(self, step: Step) -> str:
        return self.holds[step["hold"]].member

    def token(self, step: Step) -> str:
        rise = self.holds[step["hold"]].token - self.holds[step["other"]].token
        return "above" if rise > 0 else "below" if rise else "same"

    def claims(self, step: Step) -> int:
        queues = partial(self.clients[3].inspect, step["name"])
        eventually(lambda: sum(len(q.claims) for q in queues() if q.name == step["name"]) == step["expect"])
        return step["expect"]

    def job(self, step: Step) -> str:
        def body() -> str:
            self.steps([] if step["body"] == "succeed" else step["body"])
            return "ran"

        client = self.clients[step["client"]]
        return (
            client.exclusive(step["name"], timeout=0, on_busy="raise", **keywords(step["job"]))(body)()
            or "done"
        )

    def history(self, step: Step) -> list[str | None]:
        return [run.end for run in self.clients[3].history(step["name"])]

    def fault(self, step: Step) -> None:
        self.stack.enter_context(getattr(self.test, step["fault"])(step["name"]))


def cases() -> Iterator[Any]:
    for row, library in itertools.product(SCENARIOS, ["fence", "django", "sqlalchemy"]):
        if "transaction" in row["needs"] and "undoKeeps" not in row["needs"]:
            # The libraries share the timer for giving way, so one of them suffices for the quick tests.
            is_slow = library != "fence" and "'repeat'" in str(row)
            marks = [pytest.mark.long] if is_slow else []
            yield pytest.param(row, library, id=f"{library}: {row['name']}", marks=marks)


@pytest.mark.parametrize(("scenario", "library"), list(cases()))
def test_scenario(scenario: Step, library: str, url: str, database: str) -> None:
    sql(database, "DELETE FROM log")
    with ExitStack() as stack:
        Run(url, database, library, scenario["needs"], stack).steps(scenario["steps"])
