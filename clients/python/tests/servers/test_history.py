"""Eight processes compete for one lock while they are killed, and paused for longer than the TTL."""

import random
import signal
import sys
from collections.abc import Callable
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import pytest
from programs import APPS, running
from support import eventually

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]


class Moment(NamedTuple):
    """A time at which a process considered itself the holder."""

    time: int
    token: int
    pid: int


def read(path: Path) -> list[Moment]:
    return sorted(Moment(*map(int, line.split())) for line in path.read_text().split("\n")[:-1])


def overlaps(history: list[Moment]) -> list[tuple[Moment, Moment]]:
    """Returns where a hold continues after a later one has begun, or two processes have one token."""
    return [
        (a, b) for a, b in pairwise(history) if b.token < a.token or (b.token == a.token and b.pid != a.pid)
    ]


def record(url: str, name: str, path: Path, manner: str, faults: int) -> list[Moment]:
    """Kills and pauses in turn, until so many faults have interrupted a hold."""
    path.touch()
    with ExitStack() as stack:
        processes = {}

        def start() -> None:
            process = stack.enter_context(
                running(sys.executable, APPS / "contender.py", url, name, path, manner)
            )
            processes[process.pid] = process

        def next_hold(after: int) -> Moment:
            def found() -> list[Moment]:
                assert all(process.poll() is None for process in processes.values())
                return [
                    moment for moment in read(path)[-1:] if moment.token > after and moment.pid in processes
                ]

            eventually(found)
            return max(read(path), key=lambda moment: moment.token)

        for _ in range(8):
            start()
        eventually(lambda: len({moment.pid for moment in read(path)}) == 8)
        while faults:
            hold = next_hold(max(moment.token for moment in read(path)))
            # The second victim is a waiter.
            victims = [hold.pid, random.choice(list(processes.keys() - {hold.pid}))]
            for pid in victims:
                if faults % 2:
                    processes[pid].send_signal(signal.SIGSTOP)
                else:
                    processes.pop(pid).kill()
                    start()
            next_hold(hold.token)
            # A whole hold has 20 moments, and after the 19th at most one can follow.
            faults -= sum(moment.token == hold.token for moment in read(path)) < 19
            for process in processes.values():
                process.send_signal(signal.SIGCONT)
        eventually(
            lambda: processes.keys() <= {moment.pid for moment in read(path) if moment.token > hold.token}
        )
    return read(path)


@pytest.mark.parametrize("kind", ["redis", "postgres"])
def test_no_two_holds_overlap(server: Callable[[str], str], kind: str, name: str, tmp_path: Path) -> None:
    assert overlaps(record(server(kind), name, tmp_path / "history", "careful", faults=8)) == []


def test_the_check_finds_holders_that_ignore_their_guard(
    server: Callable[[str], str], name: str, tmp_path: Path
) -> None:
    assert overlaps(record(server("redis"), name, tmp_path / "history", "careless", faults=1))
