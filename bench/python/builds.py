"""Two builds of the Python package against each other, on the workloads of compare.py.

    python bench/python/builds.py NEW_DIRECTORY OLD_DIRECTORY

Each directory contains `leasehold_locks` with its native library. The new one must also be on PYTHONPATH.
"""

import asyncio
import json
import multiprocessing
import os
import subprocess
import sys
from concurrent.futures import ProcessPoolExecutor
from statistics import median

from compare import PROCESSES, ROUNDS, TASKS, async_pairs, handoffs, pairs, redis_server, refused_tries

SECONDS = 0.5


def measure(url: str) -> dict[str, float]:
    context, arguments = multiprocessing.get_context("spawn"), (url, SECONDS, "leasehold")
    with context.Manager() as manager, ProcessPoolExecutor(PROCESSES, context) as pool:
        return {
            "pairs/s, one thread": pairs(*arguments),
            "refused tries/s, one thread": refused_tries(*arguments),
            f"handoffs/s, {PROCESSES} processes": handoffs(pool, manager.Barrier(PROCESSES), *arguments),
            f"pairs/s, {TASKS} asyncio tasks": asyncio.run(async_pairs(*arguments)),
        }


def main(new: str, old: str) -> None:
    rounds: dict[str, list[dict[str, float]]] = {new: [], old: []}
    with redis_server() as url:
        for nth in range(ROUNDS):
            for build in (new, old)[:: -1 if nth % 2 else 1]:
                command, env = (
                    [sys.executable, __file__, "--measure", url],
                    os.environ | {"PYTHONPATH": build},
                )
                rounds[build].append(json.loads(subprocess.check_output(command, env=env)))
    print("| workload | new | old | ratio |\n| --- | --: | --: | --: |")
    for title in rounds[new][0]:
        ours, theirs = ([figures[title] for figures in rounds[build]] for build in (new, old))
        ratio = median(one / other for one, other in zip(ours, theirs, strict=True))
        print(f"| {title} | {median(ours):,.0f} | {median(theirs):,.0f} | {ratio:.2f} |")


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["--measure", url]:
            print(json.dumps(measure(url)))
        case [new, old]:
            main(new, old)
        case _:
            sys.exit(__doc__)
