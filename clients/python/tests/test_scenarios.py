"""Runs the scenarios that all languages share; clients/binding/README.md explains their steps."""

import asyncio
import ctypes
import inspect
import json
import re
import signal
import sys
from contextlib import AsyncExitStack, ExitStack
from pathlib import Path
from typing import Any

import pytest
from support import PATIENCE, eventually

import leasehold_locks as lh

SCENARIOS = json.loads((Path(__file__).resolve().parents[2] / "binding/scenarios.json").read_text())
Step = dict[str, Any]
STOP = signal.SIGINT if sys.platform == "win32" else signal.SIGQUIT


def send_stop() -> None:
    if sys.platform == "win32":
        # The console starts this thread for Ctrl-C, but in all of its processes.
        kernel = ctypes.windll.kernel32
        thread = kernel.CreateThread(None, None, kernel.CtrlRoutine, signal.CTRL_C_EVENT, 0, None)
        kernel.WaitForSingleObject(thread, -1)
    else:
        signal.raise_signal(STOP)


def keywords(fields: Step) -> Step:
    """Turns `atLeastMs: 500` into `at_least=0.5`."""
    return {
        re.sub("([A-Z])", r"_\1", key.removesuffix("Ms")).lower(): value / 1000
        if key.endswith("Ms")
        else value
        for key, value in fields.items()
    }


async def result(value: Any) -> Any:
    return await value if inspect.isawaitable(value) else value


def handle(client: Any, lock: Step) -> tuple[Any, str, Step]:
    """Returns the handle, the name of its method that acquires, and that method's arguments."""
    options = keywords(lock)
    kind, names, arguments = (
        options.pop("kind"),
        options.pop("names"),
        {"timeout": options.pop("timeout", None)},
    )
    match kind:
        case "read" | "write":
            return client.rwlock(*names, **options), f"acquire_{kind}", arguments
        case "permits":
            arguments["permits"] = options.pop("weight")
            return client.semaphore(*names, options.pop("capacity"), **options), "acquire", arguments
        case "all":
            return client.all(names, **options), "acquire", arguments
    return getattr(client, kind)(*names, **options), "acquire", arguments


class Run:
    """One scenario, with a method for each kind of step. Background waits are tasks with either API."""

    def __init__(
        self, url: str, is_async: bool, test: lh.testing.IsolatedLocks | None, log: pytest.LogCaptureFixture
    ) -> None:
        self.log = log
        self.blocking = {number: lh.connect(url) for number in (1, 2, 3)}
        self.clients = {
            number: client.aio if is_async else client for number, client in self.blocking.items()
        }
        self.is_async, self.test, self.faults = is_async, test, ExitStack()
        self.holds: dict[str | None, Any] = {}
        self.campaigns: dict[str, AsyncExitStack] = {}

    async def steps(self, steps: list[Step]) -> None:
        for step in steps:
            try:
                seen = await result(getattr(self, step["do"])(step))
            except ValueError:
                seen = "InvalidInput"
            except lh.Error as error:
                seen = type(error).__name__
            except RuntimeError as error:
                seen = str(error).partition(":")[0].title()
            assert seen == step.get("expect"), step

    def keep(self, label: str | None, guard: object) -> str:
        self.holds[label] = guard
        return "busy" if guard is None else "held"

    async def acquire(self, step: Step) -> str:
        client, lock = self.clients[step["client"]], step["lock"]
        if lock["kind"] == "campaign":
            stack = self.campaigns[step["as"]] = AsyncExitStack()
            enter = stack.enter_async_context if self.is_async else stack.enter_context
            campaign = enter(client.election(*lock["names"]).campaign(lock["payload"]))
            return self.keep(step["as"], await result(campaign))
        target, method, arguments = handle(client, lock)
        return self.keep(step.get("as"), await result(getattr(target, method)(**arguments)))

    async def start(self, step: Step) -> None:
        target, method, arguments = handle(self.blocking[step["client"]].aio, step["lock"])
        self.holds[step["as"]] = asyncio.create_task(getattr(target, method)(**arguments))
        await asyncio.sleep(0)

    async def finish(self, step: Step) -> str:
        return self.keep(step["hold"], await self.holds[step["hold"]])

    def cancel(self, step: Step) -> None:
        self.holds[step["hold"]].cancel()

    async def release(self, step: Step) -> str:
        campaign = self.campaigns.get(step["hold"])
        await result(campaign.aclose() if campaign else self.holds[step["hold"]].release())
        return "ok"

    def valid(self, step: Step) -> bool:
        return self.holds[step["hold"]].valid

    def member(self, step: Step) -> str:
        return self.holds[step["hold"]].member

    def token(self, step: Step) -> str:
        rise = self.holds[step["hold"]].token - self.holds[step["other"]].token
        return "above" if rise > 0 else "below" if rise else "same"

    async def claims(self, step: Step) -> int:
        while True:
            queues = await result(self.clients[3].inspect(step["name"]))
            count = sum(len(queue.claims) for queue in queues if queue.name == step["name"])
            if count == step["expect"]:
                return count
            await asyncio.sleep(0.005)

    def locked(self, step: Step) -> Any:
        return handle(self.clients[step["client"]], step["lock"])[0].locked()

    def close(self, step: Step) -> Any:
        return self.clients[step["client"]].close()

    async def elected(self, step: Step) -> None:
        assert (await result(self.holds[step["hold"]].elected())).is_current

    async def leader(self, step: Step) -> str:
        leader = await result(self.clients[3].election(step["name"]).leader())
        return leader.address if leader else "none"

    async def job(self, step: Step) -> str:
        async def body() -> str:
            if step["body"] == "fail":
                raise ArithmeticError
            if step["body"] == "stop":
                send_stop()
            await self.steps([] if step["body"] in ("succeed", "stop") else step["body"])
            return "ran"

        client = self.clients[step["client"]]

        async def call(on_busy: str) -> str | None:
            job = client.exclusive(step["name"], timeout=0, on_busy=on_busy, **keywords(step["job"]))
            return await (
                job(body)() if self.is_async else asyncio.to_thread(job(lambda: asyncio.run(body())))
            )

        try:
            # Only the second form tells why a call is skipped.
            outcome = await call("skip") or await call("raise")
        except ArithmeticError:
            return "threw"
        except lh.Busy as busy:
            return "unfinished" if "has not finished" in str(busy) else "busy"
        return outcome or ("done" if "succeeded" in await self.history(step) else "failed")

    async def history(self, step: Step) -> list[str]:
        return [run.end for run in await result(self.clients[3].history(step["name"]))]

    async def warned(self, step: Step) -> None:
        await asyncio.to_thread(eventually, lambda: step["text"] in self.log.text)

    def fault(self, step: Step) -> None:
        self.faults.close()
        if step["fault"]:
            self.faults.enter_context(getattr(self.test, step["fault"])(step["name"]))


@pytest.mark.parametrize("is_async", [False, True], ids=["sync", "aio"])
@pytest.mark.parametrize(
    "scenario", [row for row in SCENARIOS if "transaction" not in row["needs"]], ids=lambda row: row["name"]
)
def test_scenario(scenario: Step, is_async: bool, url: str, caplog: pytest.LogCaptureFixture) -> None:
    with ExitStack() as stack:
        stack.callback(signal.signal, STOP, signal.signal(STOP, lambda *_: None))
        test = stack.enter_context(lh.testing.isolated()) if "testing" in scenario["needs"] else None
        run = Run(url, is_async, test, caplog)
        for client in run.blocking.values():
            stack.enter_context(client)
        asyncio.run(asyncio.wait_for(run.steps(scenario["steps"]), PATIENCE))
