#!/usr/bin/env python3
"""Checks that the simulator finds each of several deliberate flaws in admission control.

It patches a copy of the checkout, so that the environment selects a flaw, and builds that copy once.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SCHEDULER = "admission/scheduler/mod.rs"

# For each test in src/crowd/overload.rs, the flaw that must fail it: a file of core/src/client, a text in
# that file, and the text that replaces it. `FLAW` is true while the test runs.
FLAWS = {
    # Every request is sent at once, so renewals queue behind joins in the engine.
    "the_load_of_a_client_never_costs_it_a_lock": (
        SCHEDULER,
        "Kind::Renewal => self.renewals_max",
        "_ if FLAW => usize::MAX, Kind::Renewal => self.renewals_max",
    ),
    # A waiting claim keeps its part of the budget, as with a semaphore around each call.
    "more_waiters_than_the_server_can_refresh_block_no_free_lock_and_are_all_served": (
        SCHEDULER,
        "Kind::Contended if self.paced_until",
        "_ if FLAW && self.waiters >= free => 0, Kind::Contended if self.paced_until",
    ),
    # A caller that times out while it is held back is told that its lock is busy.
    "a_free_lock_is_never_called_busy_and_its_failed_callers_are_counted": (
        "acquire.rs",
        "timed_out && joining.was_taken()",
        "timed_out && (joining.was_taken() || FLAW)",
    ),
    # Joins that are held back are sent in any order, even without overload.
    "waiters_that_a_burst_holds_back_keep_their_order": (
        SCHEDULER,
        "if now < self.shedding_until {\n            let recent",
        "if now < self.shedding_until || FLAW { let recent",
    ),
    # Under overload, only recent joins are sent.
    "a_caller_without_a_timeout_is_not_starved": (
        SCHEDULER,
        "is_oldest_turn = ",
        "is_oldest_turn = !FLAW && ",
    ),
    # A withdrawal does not wait for the answer to its join.
    "a_withdrawal_never_overtakes_its_join": ("leave.rs", "Some(call) if ", "Some(call) if !FLAW && "),
}


def patch(copy: Path) -> None:
    for test, (file, text, replacement) in FLAWS.items():
        path = copy / "core/src/client" / file
        source = path.read_text()
        if source.count(text) != 1:
            sys.exit(f"{file} must contain `{text}` once; update the flaw for {test} in {__file__}")
        is_selected = f'std::env::var("FLAW").is_ok_and(|test| test == "{test}")'
        path.write_text(source.replace(text, replacement.replace("FLAW", is_selected)))


def main() -> None:
    with tempfile.TemporaryDirectory() as directory:
        copy = Path(directory)
        shutil.copytree(
            ROOT, copy, dirs_exist_ok=True, ignore=shutil.ignore_patterns(".git", "target", "node_modules")
        )
        patch(copy)
        command = ["cargo", "test", "--offline", "--target-dir", directory, "-p", "leasehold-sim", "--lib"]
        subprocess.run([*command, "crowd::overload::"], cwd=copy, check=True)
        for test in FLAWS:
            env = {**os.environ, "FLAW": test}
            run = subprocess.run(
                [*command, test], cwd=copy, env=env, capture_output=True, text=True, check=False
            )
            if f"{test} ... FAILED" not in run.stdout:
                sys.exit(f"{test} passes with its flaw:\n{run.stdout}{run.stderr}")


if __name__ == "__main__":
    main()
