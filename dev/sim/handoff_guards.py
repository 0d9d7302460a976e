#!/usr/bin/env python3
"""Checks that a test fails if any one guard of core/src/kit/handoff.rs is removed.

It builds one test program with a copy of that file and of the simulation for each guard. The simulation
must find a violation, except for the few guards that only a unit test reaches.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
CRATE = ROOT / "target/handoff-guards"

# For each guard, its text in the source and the text that replaces it.
GUARDS = {
    "unchanged": ("impl Handoff {", "impl Handoff {"),
    "released_claim_is_first": ("is_first && entry.held", "entry.held"),
    "successor_has_a_higher_token": (" && entry.held < Some(token)", ""),
    "grant_is_for_the_position": ("self.held == Some(token)", "self.held.is_some()"),
    "position_has_not_expired": (" && now < until", ""),
    "position_counts_from_the_request": ("request.sent +", "now +"),
    "only_a_join_records_a_position": ("if request.is_join {", "if true {"),
    "only_the_same_position_is_renewed": ("&& *token == position.token", ""),
    "release_ends_the_position": (
        "let entry = entries.claims.remove(&id)",
        "let entry = entries.claims.get(&id).copied()",
    ),
    "another_token_cancels_the_grant": ("position.token != *held", "false"),
    "grant_outlives_a_lost_release": ("        entry.held\n    }", "        None\n    }"),
    "notified_grant_is_recorded": ("self.lock().grant(id, token, now);", ""),
    "holder_is_not_swept": ("get_mut(&id)?;\n        entry.outdated_at = now + RETENTION;", "get_mut(&id)?;"),
    "holder_is_still_first": ("predecessor.kept = None;", ""),
    "gone": ("self.lock().claims.remove(&id);", ""),
    "cut_off_unlinks": ("entry.next.take_if(|(next, _)| *next == id);", ""),
    "cut_off_ends_the_position": ("entry.kept.take_if(|_| *claim == id);", ""),
    "forget": ("entry.next = None;", ""),
    "disabled_when_forwarding": ("!is_forwarding()", "true"),
}
# These guards matter only if several delays coincide, which random schedules rarely achieve.
UNIT_TESTED = {
    "only_a_join_records_a_position",
    "grant_is_for_the_position",
    "position_counts_from_the_request",
    "only_the_same_position_is_renewed",
    "holder_is_not_swept",
    "holder_is_still_first",
    "cut_off_ends_the_position",
}

MANIFEST = f"""
[package]
name = "handoff-guards"
edition = "2024"
[workspace]
[dependencies]
hashbrown = "*"
leasehold-core.path = "{ROOT}/core"
leasehold-sim.path = "{ROOT}/dev/sim"
[profile.dev]
debug = false
package.handoff-guards.opt-level = 1
package.leasehold-core.opt-level = 1
"""


def write_copy(name: str, guard: str, replacement: str) -> None:
    source = (ROOT / "core/src/kit/handoff.rs").read_text()
    if source.count(guard) != 1:
        sys.exit(f"handoff.rs must contain `{guard}` once; update the guard {name} in {__file__}")
    copy = shutil.copytree(ROOT / "dev/sim/tests/simulations/handoff", CRATE / "src" / name)
    source = source.replace(guard, replacement).replace("crate::token::", "crate::")
    source = source.replace("Default)]\nstruct Entry ", "Default, Clone, Copy)]\nstruct Entry ")
    (copy / "handoff.rs").write_text(source.replace("crate::", "leasehold_core::"))
    (copy / "mod.rs").write_text((copy / "mod.rs").read_text() + "mod handoff;\n")
    (copy / "process.rs").write_text(
        (copy / "process.rs").read_text().replace("leasehold_core::kit::", "super::")
    )


def run_tests(*arguments: str) -> str:
    command = ["cargo", "test", "--lib", "--", *arguments]
    return subprocess.run(command, cwd=CRATE, stdout=subprocess.PIPE, text=True, check=False).stdout


def main() -> None:
    shutil.rmtree(CRATE / "src", ignore_errors=True)
    # Without `position_has_not_expired`, the first violation comes only after about 4,000 seeds.
    os.environ.setdefault("LEASEHOLD_HANDOFF_SEEDS", "5000")
    for name, (guard, replacement) in GUARDS.items():
        write_copy(name, guard, replacement)
    (CRATE / "src/lib.rs").write_text(
        "#![cfg(test)]\n#![allow(warnings)]\n" + "".join(f"mod {name};\n" for name in GUARDS)
    )
    (CRATE / "Cargo.toml").write_text(MANIFEST)
    shutil.copy(ROOT / "Cargo.lock", CRATE)
    # The unit tests run first, because the simulation ends by disabling local handoff.
    unit_tests = run_tests("::tests::")
    simulations = run_tests("second_holder", *(f"--skip={name}::" for name in UNIT_TESTED))
    failures = dict(re.findall(r"thread '(\w+)::.* panicked at .*\n(.*, seed \d+),", simulations))
    for name, test in re.findall(r"test (\w+)::handoff::(\S+) \.\.\. FAILED", unit_tests):
        if name in UNIT_TESTED:
            failures[name] = test
    for name in GUARDS:
        print(f"{name}: {failures.get(name, 'no failure')}")
    if re.search(r"test unchanged::.* FAILED", unit_tests + simulations):
        sys.exit("The tests fail on the unchanged file.")
    if missed := GUARDS.keys() - failures.keys() - {"unchanged"}:
        sys.exit(f"No test fails without these guards: {', '.join(missed)}")


if __name__ == "__main__":
    main()
