#!/usr/bin/env python3
"""Tries leasehold's packages on this machine, in a temporary directory and without a server.

In each language, one process holds a lock on SQLite, and a second finds it busy. The first is then killed,
and the second must get the lock with a higher token.
"""

import argparse
import platform
import shutil
import socketserver
import ssl
import subprocess
import sys
import tarfile
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

TIMEOUT_SECONDS = 300

# Each program prints "busy" if it has to wait, then its token, and releases when its input ends.
PYTHON = """import sys, leasehold_locks
mutex = leasehold_locks.connect(sys.argv[1]).mutex("smoke")
guard = mutex.acquire(timeout=0)
if guard is None:
    print("busy", flush=True)
    guard = mutex.acquire()
print(guard.token, flush=True)
sys.stdin.read()
guard.release()
"""
# Three generations of processes each take a lock, and read the system's CAs for a TLS handshake.
FORKS = """import os, leasehold_locks as lh, sys
client = lh.connect("sqlite:forks.db")
for generation in range(3):
    client.mutex("smoke").acquire().release()
    try:
        lh.connect(sys.argv[1]).mutex("smoke").acquire(timeout=0)
    except lh.Error as error:
        assert "CA is unknown" in str(error), error
    if child := os.fork():
        sys.exit(os.waitpid(child, 0)[1] != 0)
"""
JAVA = """class Holder {
  public static void main(String[] arguments) throws Exception {
    var mutex = leasehold.Leasehold.connect(arguments[0]).mutex("smoke");
    var tried = mutex.tryAcquire();
    if (tried.isEmpty()) System.out.println("busy");
    try (var guard = tried.isEmpty() ? mutex.acquire() : tried.get()) {
      System.out.println(guard.token());
      System.in.read();
    }
  }
}
"""
NODE = """import { Client } from "leasehold";
const client = new Client({ url: process.argv[2] });
let guard = await client.tryAcquire("smoke");
if (!guard) console.log("busy");
guard ??= await client.acquire("smoke");
console.log(String(guard.token));
await process.stdin.toArray();
await guard.release();
"""


class Failure(Exception):
    """One language cannot be installed, or does not lock correctly."""


def _program(name: str) -> str:
    if path := shutil.which(name):
        return path
    raise Failure(f"{name} is not in the PATH; install it, or name only the other languages")


def _archive(packages: Path, pattern: str) -> Path:
    found = list(packages.glob(pattern))
    if len(found) != 1:
        raise Failure(f"expected one {pattern} in {packages}, and found {len(found)}")
    return found[0]


def _try_forks(work: Path) -> None:
    config = "[req]\ndistinguished_name=name\nx509_extensions=v3\n[name]\n[v3]\nbasicConstraints=CA:FALSE\n"
    (work / "config").write_text(config)
    request = "req -config config -x509 -newkey rsa:2048 -nodes -subj /CN=smoke -keyout key -out cert"
    subprocess.run([_program("openssl"), *request.split()], cwd=work, check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(work / "cert", work / "key")
    with socketserver.TCPServer(("127.0.0.1", 0), socketserver.BaseRequestHandler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever).start()
        try:
            command = [sys.executable, "-c", FORKS, f"rediss://127.0.0.1:{server.server_address[1]}"]
            subprocess.run(command, cwd=work, check=True, timeout=TIMEOUT_SECONDS)
        finally:
            server.shutdown()


def _install_python(packages: Path, work: Path) -> list[str]:
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-index", "--target", "."]
    subprocess.run([*pip, "--find-links", packages, "leasehold-locks"], cwd=work, check=True)
    (work / "holder.py").write_text(PYTHON)
    return [sys.executable, "holder.py"]


def _install_java(packages: Path, work: Path) -> list[str]:
    archive = _archive(packages, "leasehold-*-maven.tar.gz")
    version = archive.name.removeprefix("leasehold-").removesuffix("-maven.tar.gz")
    with tarfile.open(archive) as repository:
        jar = repository.extractfile(f"leasehold/leasehold/{version}/leasehold-{version}.jar")
        assert jar
        (work / "leasehold.jar").write_bytes(jar.read())
    (work / "Holder.java").write_text(JAVA)
    return [_program("java"), "-Dleasehold.tmpdir=.", "-cp", "leasehold.jar", "Holder.java"]


def _install_node(packages: Path, work: Path) -> list[str]:
    archives = [_archive(packages, f"{name}-[0-9]*.tgz") for name in ("leasehold", "leasehold-native")]
    (work / "package.json").write_text("{}")
    npm = [_program("npm"), "install", "--offline", "--no-audit", "--no-fund", "--loglevel=error"]
    subprocess.run([*npm, *archives], cwd=work, check=True, stdout=subprocess.DEVNULL)
    (work / "holder.mjs").write_text(NODE)
    return [_program("node"), "holder.mjs"]


@contextmanager
def _holder(command: list[str], work: Path) -> Iterator[subprocess.Popen[str]]:
    url = f"sqlite:{work / 'locks.db'}"
    pipe = subprocess.PIPE
    with subprocess.Popen([*command, url], cwd=work, stdin=pipe, stdout=pipe, text=True) as process:
        watchdog = threading.Timer(TIMEOUT_SECONDS, process.kill)
        watchdog.start()
        try:
            yield process
        finally:
            watchdog.cancel()
            process.kill()


def _line(process: subprocess.Popen[str]) -> str:
    if process.stdout and (line := process.stdout.readline()):
        return str(line).strip()
    raise Failure(f"a process failed, or was killed after {TIMEOUT_SECONDS} s (status {process.wait()})")


def _contend(command: list[str], work: Path) -> None:
    with _holder(command, work) as first:
        token = int(_line(first))
        with _holder(command, work) as second:
            if _line(second) != "busy":
                raise Failure("two processes hold one lock")
            first.kill()
            if int(_line(second)) <= token:
                raise Failure("the token did not rise")
            second.communicate()
            if second.returncode != 0:
                raise Failure(f"the second process ended with status {second.returncode}")


def _main() -> int:
    installers = {"python": _install_python, "java": _install_java, "node": _install_node}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path, help="the directory with the packages")
    parser.add_argument("languages", nargs="*", help="python, java or node; by default all")
    arguments = parser.parse_args()
    if unknown := set(arguments.languages) - set(installers):
        parser.error(f"unknown language {min(unknown)}; choose python, java or node")
    status = 0
    for language in arguments.languages or installers:
        # The path has a space, as many home directories have.
        with tempfile.TemporaryDirectory(prefix="leasehold ", ignore_cleanup_errors=True) as work:
            try:
                _contend(installers[language](arguments.directory.resolve(), Path(work)), Path(work))
                if language == "python" and sys.platform == "darwin":
                    _try_forks(Path(work))
                print(f"ok      {language} on {platform.platform()}", flush=True)
            except (Failure, subprocess.SubprocessError, ValueError) as error:
                print(f"FAILED  {language} on {platform.platform()}: {error}", flush=True)
                status = 1
    return status


if __name__ == "__main__":
    sys.exit(_main())
