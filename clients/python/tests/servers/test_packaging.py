"""The wheels, and installing from Git, in new virtual environments outside the checkout.

The tests named `compiles` take many minutes. They share the target directory LEASEHOLD_WHEEL_TARGET, by
default a temporary one, and build with the Cargo profile LEASEHOLD_WHEEL_PROFILE, by default `quick`.
"""

import os
import re
import sys
import tomllib
from pathlib import Path

import pytest
from programs import ROOT, examples, output

pytestmark = [pytest.mark.long, pytest.mark.timeout(7200)]
VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]


@pytest.fixture(scope="module")
def env(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """A user's environment, without this checkout's package and the gate's compiler settings."""
    directory = tmp_path_factory.mktemp("wheels")
    inherited = {
        name: value
        for name, value in os.environ.items()
        if not re.match("PYTHON|LEASEHOLD|RUSTC_|RUSTFLAGS", name)
    }
    return inherited | {
        "CARGO_TARGET_DIR": os.environ.get("LEASEHOLD_WHEEL_TARGET", str(directory / "target")),
        "MATURIN_PEP517_ARGS": f"--profile {os.environ.get('LEASEHOLD_WHEEL_PROFILE', 'quick')}",
        "XDG_STATE_HOME": str(directory / "state"),
    }


@pytest.fixture(scope="module")
def wheels(env: dict[str, str], tmp_path_factory: pytest.TempPathFactory) -> Path:
    dist = tmp_path_factory.mktemp("dist")
    output(
        sys.executable,
        "-m",
        "pip",
        "wheel",
        "--no-deps",
        "-w",
        dist,
        "./clients/python",
        "./cli",
        env=env,
        cwd=ROOT,
    )
    return dist


@pytest.fixture
def scripts(tmp_path: Path, env: dict[str, str]) -> Path:
    """The programs of a new virtual environment."""
    output(sys.executable, "-m", "venv", tmp_path / "venv", env=env)
    return tmp_path / "venv/bin"


def assert_first_example_runs(scripts: Path, env: dict[str, str]) -> None:
    [example] = examples("Python")
    assert re.fullmatch(
        r"locked, with token \d+", output(scripts / "python", "-c", example, env=env, cwd=scripts)
    )
    # The fences load without their libraries, and the types are included.
    check = "import leasehold_locks as lh, os; lh.fence.schema('sqlite'); print(*os.listdir(lh.__path__[0]))"
    assert {"py.typed", "_native.pyi"} <= set(
        output(scripts / "python", "-c", check, env=env, cwd=scripts).split()
    )


@pytest.mark.wheels
def test_compiles_a_wheel_that_runs_the_first_example(
    wheels: Path, scripts: Path, env: dict[str, str]
) -> None:
    [wheel] = wheels.glob(f"leasehold_locks-{VERSION}-cp311-abi3-*.whl")
    output(scripts / "pip", "install", "--no-index", wheel, env=env)
    assert_first_example_runs(scripts, env)


@pytest.mark.wheels
def test_compiles_the_command_which_the_extra_installs(
    wheels: Path, scripts: Path, env: dict[str, str]
) -> None:
    output(scripts / "pip", "install", "--no-index", "-f", wheels, "leasehold-locks[cli]", env=env)
    job = "run", "job", "--", "/bin/sh", "-c", "echo $LEASEHOLD_NAME $LEASEHOLD_TOKEN"
    assert re.fullmatch(
        r"job \d+", output(scripts / "leasehold", *job, env=env | {"PATH": str(scripts)}, cwd=scripts)
    )


@pytest.mark.wheels
def test_compiles_the_last_commit_from_a_git_url(scripts: Path, env: dict[str, str]) -> None:
    commit = output("git", "rev-parse", "HEAD", cwd=ROOT)
    url = f"git+file://{ROOT}@{commit}#subdirectory=clients/python"
    output(scripts / "pip", "install", url, env=env, cwd=scripts)
    assert_first_example_runs(scripts, env)


@pytest.mark.parametrize("package", ["clients/python", "cli"])
def test_a_source_distribution_is_complete(package: str, tmp_path: Path, env: dict[str, str]) -> None:
    output(sys.executable, "-m", "maturin", "sdist", "--out", tmp_path, env=env, cwd=ROOT / package)
    [archive] = tmp_path.glob(f"*-{VERSION}.tar.gz")
    output("tar", "-xzf", archive, "-C", tmp_path)
    source = tmp_path / archive.name.removesuffix(".tar.gz")
    assert not list(source.rglob("*.so"))
    assert (source / "Cargo.lock").exists()
    assert package == "cli" or list(source.rglob("binding/src/lib.rs"))
    # This resolves the dependencies and finds the licences as a build does.
    output(
        sys.executable,
        "-m",
        "maturin",
        "pep517",
        "write-dist-info",
        "--metadata-directory",
        tmp_path,
        env=env,
        cwd=source,
    )
    [info] = tmp_path.glob("*.dist-info")
    assert "License-Expression: MIT OR Apache-2.0" in (info / "METADATA").read_text()
    for licence in "LICENSE-APACHE", "LICENSE-MIT":
        assert (info / "licenses" / licence).read_text() == (ROOT / licence).read_text()
