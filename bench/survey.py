#!/usr/bin/env python3
"""Times every feature through every interface, with a small input and one that is 100 times larger.

For each it prints the sequential round trips of one call, and the client's CPU time in µs and as a multiple
of the same interface's mutex. Run it on an idle Linux machine, after `.ci/servers --all`.

Each library runs in a worker process, whose argument is the engine's URL. For each input line FEATURE NAME
SIZE COUNT, the worker makes that many calls, and prints `done:`. The locks that a call needs are NAME, or
NAME/0 up to SIZE.

A feature STEP:KIND names the reservation of a mutex, a permit or a pool's member by an owner id. The step
`reserve` makes one and ends it. The others use one that exists: `repeat` reserves again, `extend` extends it,
and `work` takes and releases a guard under it.
"""

import argparse
import itertools
import resource
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from typing import NamedTuple, Protocol

from compare import Command, build, cpu_nanos, reply, run, started, worker_command

ROUNDS, CALLS, WARM_UP_CALLS = 5, 20, 300
# Round trips are the extra time behind a link with this delay, divided by it.
DELAY_SECONDS = 0.04
INTERFACES = ["Rust", "Python", "Java", "Node", "command"]


class Feature(NamedTuple):
    # What the size counts.
    input: str
    # What another client does first, as a feature of the Python worker.
    scene: str | None
    small: int = 2
    lacking: tuple[str, ...] = ()


FEATURES = {
    "mutex": Feature("other locks", "hold-locks"),
    "read": Feature("other readers", "hold-reads"),
    "permit": Feature("other permits", "hold-permits"),
    "all": Feature("names", None, lacking=("command",)),
    "pool": Feature("members, half busy", "hold-half"),
    "locked": Feature("names", None, lacking=("Rust", "Node", "command")),
    "job": Feature("earlier keys", "run-jobs", small=20),
    # The command's `elect` does not end by itself.
    "election": Feature("other locks", "hold-locks", lacking=("command",)),
    "reservation": Feature("other locks", "hold-locks"),
    "listing": Feature("locks", "hold-locks", small=10),
    # Rust's fence takes one lock, and has a benchmark of its own.
    "fence": Feature("locks", None, lacking=("Rust", "command")),
}
FEATURES |= {
    f"{step}:{kind}": FEATURES[kind]
    for kind in ("mutex", "permit", "pool")
    for step in ("reserve", "repeat", "extend", "work")
}


class Caller(Protocol):
    """One interface, connected to one URL."""

    def call(self, feature: str, name: str, size: int, count: int) -> None: ...

    def cpu_seconds(self) -> float: ...


class Worker:
    def __init__(self, command: Command, url: str) -> None:
        self.process = started(*command, url)
        self.threads: dict[str, int] = {}

    def call(self, feature: str, name: str, size: int, count: int) -> None:
        print(feature, name, size, count, file=self.process.stdin, flush=True)
        reply(self.process, "done:")

    def cpu_seconds(self) -> float:
        # A thread that has ended keeps its last reading.
        self.threads |= cpu_nanos(self.process.pid)
        return sum(self.threads.values()) / 1e9


class Shell:
    def __init__(self, programs: Path, url: str) -> None:
        self.command: Command = [programs / "leasehold", "--quiet", "--engine", url]

    def call(self, feature: str, name: str, size: int, count: int) -> None:
        for _ in range(count):
            if feature == "reservation":
                token = run(*self.command, "reserve", name, "--for=1m")
                run(*self.command, "extend", name, f"--token={token}", "--for=2m")
                run(*self.command, "release", name, f"--token={token}")
                continue
            step, _, kind = feature.rpartition(":")
            share = {"permit": f"--permits=1/{size + 1}", "pool": f"--one-of=0-{size - 1}"}.get(kind, "")
            owned = f"{name} --owner-id=survey"
            lines = {
                "mutex": [f"run {name} true"],
                "read": [f"run {name} --shared true"],
                "permit": [f"run {name} {share} true"],
                "pool": [f"run {name} {share} true"],
                "job": [f"run {name} --once-for={uuid.uuid4()} true"],
                "listing": [f"ls {name}/"],
                "reserve": [f"reserve {owned} {share} --for=10m", f"release {owned}"],
                "repeat": [f"reserve {owned} {share} --for=10m"],
                "extend": [f"extend {owned} --for=10m"],
                "work": [f"run {owned} true"],
            }[step or kind]
            for line in lines:
                run(*self.command, *line.split())

    def cpu_seconds(self) -> float:
        usage = resource.getrusage(resource.RUSAGE_CHILDREN)
        return usage.ru_utime + usage.ru_stime


@contextmanager
def caller(programs: Path, interface: str, url: str) -> Iterator[Caller]:
    if interface == "command":
        yield Shell(programs, url)
        return
    command: Command = [programs / "leasehold-bench", "survey"]
    if interface != "Rust":
        script = {"Python": "bench/python/calls.py", "Java": "bench.Calls", "Node": "bench/node/calls.mjs"}
        command = [*worker_command(programs, interface)[:-1], script[interface]]
    worker = Worker(command, url)
    with worker.process:
        yield worker
        worker.process.communicate()


def reserve_for(near: Caller, feature: str, name: str, size: int) -> None:
    """Makes the reservation that a feature uses, if it needs one."""
    step, _, kind = feature.partition(":")
    if step in ("repeat", "extend", "work"):
        near.call(f"repeat:{kind}", name, size, 1)


def cpu_seconds(near: Caller, feature: str, name: str, size: int) -> float:
    before = near.cpu_seconds()
    near.call(feature, name, size, CALLS)
    return (near.cpu_seconds() - before) / CALLS


def least_seconds(through: Caller, feature: str, name: str, size: int) -> float:
    times = [time.monotonic()]
    for _ in range(3):
        through.call(feature, name, size, 1)
        times.append(time.monotonic())
    return min(end - start for start, end in itertools.pairwise(times))


def measure(near: Caller, far: Caller, feature: str, name: str, size: int) -> list[str]:
    rounds = [
        (cpu_seconds(near, feature, name, size), cpu_seconds(near, "mutex", f"{name}-plain", 0))
        for _ in range(ROUNDS)
    ]
    extra = least_seconds(far, feature, name, size) - least_seconds(near, feature, name, size)
    micros, ratio = median(own for own, _ in rounds) * 1e6, median(own / mutex for own, mutex in rounds)
    return [f"{max(0, extra) / DELAY_SECONDS:.0f}", f"{micros:,.0f}", f"{ratio:.1f}"]


def survey(programs: Path, interface: str, features: list[str], url: str, delayed: str) -> None:
    with caller(programs, interface, url) as near, caller(programs, interface, delayed) as far:
        for feature in features:
            about = FEATURES[feature]
            if interface in about.lacking or (feature == "fence" and not url.startswith("postgres:")):
                continue
            if interface != "command":
                for warmed in ("mutex", feature):
                    name = uuid.uuid4().hex
                    reserve_for(near, warmed, name, about.small)
                    near.call(warmed, name, about.small, WARM_UP_CALLS)
            for size in (about.small, about.small * 100):
                name = uuid.uuid4().hex
                with caller(programs, "Python", url) as other:
                    if about.scene:
                        other.call(about.scene, name, size, 1)
                    reserve_for(near, feature, name, size)
                    cells = measure(near, far, feature, name, size)
                print(
                    f"| {interface} | {feature} | {size:,} {about.input} | {' | '.join(cells)} |", flush=True
                )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    option = parser.add_argument
    option("--start", default="postgres", help="the server, as for leasehold-bench; the default is postgres")
    option("--interfaces", nargs="+", choices=INTERFACES, default=INTERFACES)
    option("--features", nargs="+", choices=FEATURES, default=list(FEATURES))
    option("--programs", type=Path, help="take the programs and the libraries from here; do not build")
    args = parser.parse_args()
    programs = (args.programs or build()).resolve()
    delay = f"--reply-delay={DELAY_SECONDS * 1000:g}ms"
    server = started(programs / "leasehold-bench", "servers", args.start, delay)
    try:
        [delayed], [url] = reply(server, "url:"), reply(server, "direct:")
        print("| interface | feature | input | round trips | CPU, µs | CPU ratio to the mutex |")
        print("|---|---|---|--:|--:|--:|")
        for interface in args.interfaces:
            survey(programs, interface, args.features, url, delayed)
    finally:
        server.communicate()


if __name__ == "__main__":
    main()
