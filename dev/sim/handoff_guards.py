#!/usr/bin/env python3
"""Runs the full search of local handoff, and checks that a test fails without any one of its guards.

It compiles only a copy of core/src/kit/handoff.rs and the search in src/handoff, with rustc. Arguments select
some guards, or `unchanged`.
"""

import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

# For each guard, its text in the source and the text that replaces it.
GUARDS = {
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
# The search does not need these guards, so a unit test must fail without them.
UNIT_TESTED = {
    # These matter only if the server loses its data, or another program or an operator interferes.
    "another_token_cancels_the_grant",
    "cut_off_unlinks",
    "forget",
    "holder_is_still_first",
    "successor_has_a_higher_token",
    # These depend on real time.
    "holder_is_not_swept",
    "position_counts_from_the_request",
}

# The root of a crate that stands in for core, with simple forms of the types that handoff.rs imports.
CRATE = """
extern crate self as hashbrown;
extern crate self as leasehold_core;
#[path = "ROOT/dev/sim/src/handoff/mod.rs"]
mod search;
#[path = "ROOT/dev/sim/src/sample.rs"]
mod sample;
#[path = "ROOT/core/src/sync.rs"]
mod sync;
mod kit { pub mod handoff; }
use {std::collections::HashMap, std::time::Duration};
mod claim { pub(crate) use crate::{ClaimId, WAITING_TTL_MAX}; }
mod clock { pub(crate) use crate::Moment; }
mod token { pub(crate) use crate::Token; }

const WAITING_TTL_MAX: Duration = Duration::from_secs(5);
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ClaimId(u128);
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Token(u64);
impl Token {
    fn new(number: u64) -> Option<Self> { Some(Self(number)) }
    fn get(self) -> u64 { self.0 }
}
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Moment(Duration);
impl Moment { const BOOT: Self = Self(Duration::ZERO); }
impl std::ops::Add<Duration> for Moment {
    type Output = Self;
    fn add(self, span: Duration) -> Self { Self(self.0 + span) }
}
"""


def without(name: str, source: str) -> str:
    guard, replacement = GUARDS[name]
    if source.count(guard) != 1:
        sys.exit(f"handoff.rs must contain `{guard}` once; update the guard {name} in {__file__}")
    source = source.replace("Default)]\nstruct Entry ", "Default, Clone, Copy)]\nstruct Entry ")
    return source.replace(guard, replacement)


def run_tests(source: str, module: str, bound: str = "full") -> subprocess.CompletedProcess[str]:
    """Runs the tests in `kit` or in `search`, with this text for handoff.rs."""
    with tempfile.TemporaryDirectory() as directory:
        crate = Path(directory)
        (crate / "kit").mkdir()
        (crate / "kit/handoff.rs").write_text(source)
        (crate / "tests.rs").write_text(CRATE.replace("ROOT", str(ROOT)))
        options = ["--edition=2024", "--test", "-Awarnings", f"-Copt-level={2 if module == 'search' else 0}"]
        subprocess.run(["rustc", *options, "--out-dir", crate, crate / "tests.rs"], cwd=ROOT, check=True)
        env = {**os.environ, "LEASEHOLD_HANDOFF_BOUND": bound, "RUST_BACKTRACE": "0"}
        command = [str(crate / "tests"), "--show-output", f"{module}::"]
        return subprocess.run(command, env=env, stdout=subprocess.PIPE, text=True, check=False)


def main() -> None:
    source = (ROOT / "core/src/kit/handoff.rs").read_text()
    missed = []
    for name in sys.argv[1:] or ["unchanged", *GUARDS]:
        if name == "unchanged":
            for module in ("kit", "search"):
                tests = run_tests(source, module)
                print(tests.stdout, flush=True)
                if tests.returncode != 0:
                    sys.exit("The tests fail on the unchanged file.")
            continue
        # The search checks this guard last, so the full bound would only delay it.
        bound = "small" if name == "disabled_when_forwarding" else "full"
        tests = run_tests(without(name, source), "kit" if name in UNIT_TESTED else "search", bound)
        if failure := re.search(r"thread '(.*)'.* panicked at .*\n(.*)", tests.stdout):
            print(f"{name}: {failure[1 if name in UNIT_TESTED else 2]}", flush=True)
        else:
            missed.append(name)
    if missed:
        sys.exit(f"No test fails without these guards: {', '.join(missed)}")


if __name__ == "__main__":
    main()
