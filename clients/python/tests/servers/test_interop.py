"""Python shares its locks with Rust programs and the command, on every engine."""

from collections.abc import Callable, Iterator
from pathlib import Path
from select import select
from subprocess import STDOUT, Popen

import pytest
from programs import COMMAND, PEER, line, running
from support import eventually

import leasehold_locks as lh

LONG = ["postgres+advisory", "mysql", "mysql+getlock", "redlock", "redis+sentinel", "redis+cluster"]
LONG += ["etcd", "zookeeper", "consul", "dynamodb", "service", "config"]


@pytest.fixture(
    params=[
        "sqlite",
        "redis",
        "postgres",
        *(pytest.param(kind, marks=pytest.mark.long) for kind in LONG),
    ]
)
def url(request: pytest.FixtureRequest, server: Callable[[str], str], tmp_path: Path) -> Iterator[str]:
    match request.param:
        case "sqlite":
            yield f"sqlite:{tmp_path}/locks.db"
        case "service":
            with running(
                COMMAND, "serve", "--engine", server("redis"), "--listen", "127.0.0.1:0", stderr=STDOUT
            ) as service:
                while "listening on" not in (text := line(service)):
                    pass
                yield text.split()[-1].replace("http:", "leasehold:")
        case "config":
            routes = f'engines.a.url = "{server("redis")}"\nroutes = [{{ pattern = "**", engine = "a" }}]\n'
            (tmp_path / "locks.toml").write_text(routes)
            yield f"config:{tmp_path}/locks.toml"
        case kind:
            yield server(kind)


def wait_until_queued(locks: lh.Client, url: str, name: str, other: Popen[str]) -> None:
    def has_output(seconds: float) -> bool:
        return bool(select([other.stdout], [], [], seconds)[0])

    if "+advisory" in url or "+getlock" in url:
        assert not has_output(1), "it did not wait"  # These engines do not list other clients' waiters.
    else:
        eventually(lambda: has_output(0) or any(len(queue.claims) == 2 for queue in locks.inspect(name)))
        assert not has_output(0), "it did not wait"


def test_python_rust_and_the_command_exclude_each_other_with_rising_tokens(url: str, name: str) -> None:
    rust = PEER, "hold", url, name
    # ZooKeeper keeps a mutex apart from the reader/writer lock that the command takes by default.
    as_mutex = ["--permits=1/1"] if url.startswith("zookeeper") else []
    command = COMMAND, "run", "--engine", url, *as_mutex, name, "--", "sh", "-c", "echo $LEASEHOLD_TOKEN; cat"
    tokens = []
    with lh.connect(url) as locks:
        mutex = locks.mutex(name)
        for program in rust, command:
            guard = mutex.acquire()
            tokens.append(guard.token)
            with running(*program) as other:
                wait_until_queued(locks, url, name, other)
                guard.release()
                tokens.append(int(line(other)))
                assert mutex.acquire(timeout=0) is None
                other.communicate()
                assert other.returncode == 0
        with mutex.lock() as last:
            tokens.append(last.token)
    assert tokens == sorted(set(tokens))
