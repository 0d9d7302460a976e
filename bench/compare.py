"""Compares the Python, Java or Node library with a peer, in alternating rounds on a new server.

Each library runs in worker processes of its own, whose arguments are LIBRARY URL NAME TASKS. If NAME
ends with a slash, a worker appends a new number for each hold. For each line of its input, it locks and
releases until the time on that line. It then prints `times:` and the time of each hold. Times are
nanoseconds of the monotonic clock, which processes share on Linux. For Python's threads and Java, a second
number on the line is a pause after each release, in milliseconds.
"""

import functools
import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import groupby
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import NamedTuple

ROOT = Path(__file__).resolve().parent.parent
# It counts as a language, because it has a worker of its own.
ASYNCIO = "Python's asyncio"
ROUNDS, ROUND_SECONDS = 11, 0.2
# The holds of each worker before the first round. A JIT compiler counts calls, so a fixed time would
# leave the slower library colder.
WARM_UP_HOLDS = {"Python": 500, ASYNCIO: 500, "Java": 10_000, "Node": 10_000}
# What a simulated network adds to each reply of a server, and to each of its flushes.
REPLY_MICROS, FLUSH_MICROS = 500, 1000
# The pause between occasional locks. Their rounds are longer, because they have few locks.
PAUSE_MILLIS, PAUSED_ROUND_SECONDS = 12, 0.6

Command = list[str | Path]
Process = subprocess.Popen[str]


class Comparison(NamedTuple):
    """Medians over the rounds. Ratios divide leasehold's figure by the peer's, within a round."""

    rate: float
    peer_rate: float
    ratio: float
    server_cpu_ratio: float


def run(*command: str | Path) -> str:
    """Runs a command in the checkout, and returns its output."""
    result = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True)
    if result.returncode != 0:
        sys.exit(f"{result.stdout}report: `{' '.join(map(str, command))}` exited with {result.returncode}")
    return result.stdout.strip()


def build() -> Path:
    packages = (f"--package=leasehold-{name}" for name in ("bench", "cli", "python", "java", "node"))
    run("cargo", "build", "--release", *packages)
    metadata = json.loads(run("cargo", "metadata", "--no-deps", "--format-version=1"))
    return Path(metadata["target_directory"], "release")


def install_python(programs: Path, into: Path) -> Command:
    python, package = into / "venv/bin/python", into / "leasehold_locks"
    if not python.exists():
        run(sys.executable, "-m", "venv", into / "venv")
    run(python, "-m", "pip", "install", "--disable-pip-version-check", "-r", "bench/python/requirements.txt")
    shutil.rmtree(package, ignore_errors=True)
    shutil.copytree(ROOT / "clients/python" / package.name, package, ignore=shutil.ignore_patterns("*.so"))
    (package / "_native.abi3.so").symlink_to(programs / "libleasehold_python.so")
    return ["env", f"PYTHONPATH={into}", python, "bench/python/worker.py"]


def install_java(programs: Path, into: Path) -> Command:
    goals = ["test-compile", "dependency:build-classpath", f"-Dmdep.outputFile={into}/classpath"]
    run("mvn", "-B", "-q", "-f", "clients/java", "-Pall", "-pl", ":leasehold-bench", "-am", *goals)
    classes = f"bench/java/target/test-classes:{(into / 'classpath').read_text()}"
    return ["java", "-cp", classes, f"-Dleasehold.library={programs}/libleasehold_java.so", "bench.Worker"]


def install_node(programs: Path, into: Path) -> Command:
    env = ["env", f"PATH={run('.ci/node')}:{os.environ['PATH']}", f"NODE_PATH={into}"]
    client, copy = ROOT / "clients/typescript", into / "leasehold"
    for package in (client, ROOT / "bench/node"):
        installed, locked = package / "node_modules/.package-lock.json", package / "package-lock.json"
        if not installed.exists() or installed.stat().st_mtime < locked.stat().st_mtime:
            run(*env, "npm", "ci", "--prefix", package, "--no-audit", "--no-fund")
    run(*env, client / "node_modules/.bin/tsc", "--noCheck", "-p", client, "--outDir", copy / "dist")
    shutil.copy(client / "package.json", copy)
    run(*env, "clients/node/pack.mjs", "--unpacked", into, programs / "libleasehold_node.so")
    return [*env, "node", "bench/node/worker.mjs"]


@functools.cache
def worker_command(programs: Path, language: str) -> Command:
    """Installs the language's library and its peers beside the programs."""
    if language == ASYNCIO:
        return [*worker_command(programs, "Python")[:-1], "bench/python/aio_worker.py"]
    into = programs / "workers" / language
    into.mkdir(parents=True, exist_ok=True)
    return {"Python": install_python, "Java": install_java, "Node": install_node}[language](programs, into)


def started(*command: str | Path) -> Process:
    """A process that ends when its input is closed."""
    return subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


def reply(process: Process, label: str) -> list[str]:
    """The words after the next `label`. Other lines are a library's log."""
    for line in process.stdout or ():
        if line.startswith(label):
            return line.split()[1:]
    sys.exit(f"report: a process exited with {process.wait()} before it printed `{label}`")


@contextmanager
def running(programs: Path, servers: str, network: bool) -> Iterator[tuple[Process, str]]:
    """Starts new servers, and yields their parent process and their URL."""
    command: Command = [programs / "leasehold-bench", "servers", servers]
    with ExitStack() as stack:
        if network:
            library = Path(stack.enter_context(TemporaryDirectory()), "slow_flush.so")
            # Some servers run as another user.
            library.parent.chmod(0o755)
            run(
                "cc",
                "-shared",
                "-fPIC",
                f"-DFLUSH_MICROS={FLUSH_MICROS}",
                "-o",
                library,
                "bench/slow_flush.c",
            )
            command = ["env", f"LD_PRELOAD={library}", *command, f"--reply-delay={REPLY_MICROS / 1000}ms"]
        server = stack.enter_context(started(*command))
        # Its output must stay open until it exits.
        stack.callback(server.communicate)
        [url] = reply(server, "url:")
        yield server, url


def cpu_nanos(pid: int) -> dict[str, int]:
    """The CPU time of each thread of a process and its descendants, except PgBouncer."""
    threads = {}
    # A thread can end at any time.
    with suppress(FileNotFoundError, ProcessLookupError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with suppress(FileNotFoundError, ProcessLookupError):
                if (thread / "comm").read_text().strip() != "pgbouncer":
                    threads[thread.name] = int((thread / "schedstat").read_text().split()[0])
                for child in (thread / "children").read_text().split():
                    threads |= cpu_nanos(int(child))
    return threads


def holders(team: list[Process], seconds: float, pause_millis: int = 0) -> list[int]:
    """Runs a round, and returns the worker of each hold, in order."""
    end = time.monotonic_ns() + int(seconds * 1e9)
    for worker in team:
        print(f"{end} {pause_millis}" if pause_millis else end, file=worker.stdin, flush=True)
    holds = sorted((int(at), worker.pid) for worker in team for at in reply(worker, "times:"))
    return [pid for at, pid in holds if at < end]


def measure(
    team: list[Process], timed: Process, seconds: float, pause_millis: int = 0
) -> tuple[float, float]:
    """The rate of one worker's holds or of several workers' handoffs, and `timed`'s CPU time for each."""
    before = cpu_nanos(timed.pid)
    order = holders(team, seconds, pause_millis)
    cpu = sum(nanos - before.get(thread, 0) for thread, nanos in cpu_nanos(timed.pid).items())
    # A stall can leave a round empty. The median discards it.
    count = max(1, len(order if len(team) == 1 else list(groupby(order))))
    return count / seconds, cpu / count


def warm_up(team: list[Process], language: str, scale: float) -> None:
    holds = 0
    while holds < WARM_UP_HOLDS[language] * scale * len(team):
        holds += len(holders(team, 1))


def compare(
    programs: Path,
    scale: float,
    language: str,
    servers: str,
    peer: str,
    tasks: int = 1,
    processes: int = 1,
    network: bool = False,
) -> Comparison:
    """One process locks a new name each time, and several processes compete for one name."""
    command, teams, rounds = worker_command(programs, language), [], []
    with ExitStack() as stack:
        server, url = stack.enter_context(running(programs, servers, network))
        for side, library in enumerate(["leasehold", peer]):
            arguments = [library, url, f"order{side}/" if processes == 1 else f"stock{side}", str(tasks)]
            teams.append([stack.enter_context(started(*command, *arguments)) for _ in range(processes)])
            warm_up(teams[side], language, scale)
        for nth in range(ROUNDS):
            step = -1 if nth % 2 else 1
            both = [measure(team, server, ROUND_SECONDS * scale) for team in teams[::step]]
            (rate, cpu), (peer_rate, peer_cpu) = both[::step]
            rounds.append((rate, peer_rate, rate / peer_rate, cpu / max(1, peer_cpu)))
    return Comparison(*(median(column) for column in zip(*rounds, strict=True)))


def compare_occasional(programs: Path, scale: float, language: str, servers: str, peer: str) -> list[float]:
    """The client's CPU microseconds for a lock and a pause: leasehold's, the peer's, and their ratio."""
    command, workers, rounds = worker_command(programs, language), [], []
    with ExitStack() as stack:
        _, url = stack.enter_context(running(programs, servers, network=False))
        for side, library in enumerate(["leasehold", peer]):
            workers.append(stack.enter_context(started(*command, library, url, f"order{side}/", "1")))
            warm_up([workers[side]], language, scale)
        for nth in range(ROUNDS):
            step = -1 if nth % 2 else 1
            both = [measure([it], it, PAUSED_ROUND_SECONDS * scale, PAUSE_MILLIS) for it in workers[::step]]
            (_, cpu), (_, peer_cpu) = both[::step]
            rounds.append((cpu / 1000, peer_cpu / 1000, cpu / max(1, peer_cpu)))
    return [median(column) for column in zip(*rounds, strict=True)]
