"""The fence for redis-py."""

import asyncio
from collections.abc import Callable, Iterator
from typing import Any

import pytest
import redis
import redis.asyncio
from programs import PEER, output

import leasehold_locks as lh

Server = Callable[[str], str]
KINDS = ["redis", pytest.param("redis+cluster", marks=pytest.mark.long)]


def connect(module: Any, url: str, **options: Any) -> Any:
    if url.startswith("redis+cluster"):
        return module.RedisCluster.from_url(url.replace("+cluster", "").split(",")[0], **options)
    return module.Redis.from_url(url, **options)


@pytest.fixture
def client(server: Server) -> Iterator[redis.Redis]:
    with connect(redis, server("redis")) as client:
        yield client


def test_a_python_fence_and_a_rust_fence_refuse_each_others_stale_tokens(
    server: Server, client: redis.Redis, name: str
) -> None:
    def rust(holder: str) -> str:
        return output(PEER, "enter", server("redis"), f"{holder}:{name}/%C3%A9")

    def python(holder: str) -> str:
        try:
            with lh.fence.redis(f"{holder}:{name}/%C3%A9", client, "stock"):
                return "entered"
        except lh.Stale as stale:
            return f"stale {stale.seen}"

    # The tokens of a route that has moved are this large.
    for base, (one, other) in (0, (python, rust)), (2**53 - 10, (rust, python)):
        assert one(f"exclusive:{base + 2}") == "entered"
        assert other(f"exclusive:{base + 1}") == other(f"shared:{base + 1}") == f"stale {base + 2}"
        assert one(f"shared:{base + 5}") == other(f"shared:{base + 4}") == "entered"
        assert other(f"exclusive:{base + 4}") == f"stale {base + 5}"


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("kind", KINDS)
def test_every_command_of_an_earlier_holder_is_refused(
    server: Server, kind: str, protocol: int, name: str
) -> None:
    key, other = f"a:{{{name}}}", f"b:{{{name}}}"
    with (
        connect(redis, server(kind), protocol=protocol, decode_responses=True) as client,
        lh.connect("memory:") as locks,
    ):
        client.script_flush()
        with locks.mutex(name).lock() as first, lh.fence.redis(first, client, key) as old:
            assert old.get(key) is None
            old.set(key, 1)
            assert old.hset(other, "field", "é") == 1
            assert old.script("return {redis.call('HGET', KEYS[1], ARGV[1])}", [other], ["field"]) == ["é"]
            assert old.delete(other) == 1
            assert old.command("RPUSH", other, *range(9000)) == 9000
        with locks.mutex(name).lock() as second, lh.fence.redis(second, client, key) as new:
            for access in lambda: old.get(key), lambda: old.set(key, 9), lambda: old.script("return 1"):
                with pytest.raises(lh.Stale, match=f"has seen {second.token}"):
                    access()
            assert new.command("INCR", key) == 2


@pytest.mark.parametrize("kind", KINDS)
def test_asyncio(server: Server, kind: str, name: str) -> None:
    async def main() -> None:
        async with connect(redis.asyncio, url) as client:
            await client.script_flush()
            async with lh.fence.redis(f"exclusive:1:{name}", client, name) as old:
                await old.set(name, b"\xff")
                async with lh.fence.redis(f"exclusive:2:{name}", client, name) as new:
                    with pytest.raises(lh.Stale):
                        await old.delete(name)
                    assert await new.get(name) == b"\xff"

    url = server(kind)
    asyncio.run(main())


def test_a_lost_mark_fails_the_holder_that_had_entered(client: redis.Redis, name: str) -> None:
    with lh.fence.redis(f"exclusive:1:{name}", client, name) as fenced:
        assert client.delete(f"leasehold:fence:{{{name}}}:{name}") == 1
        with pytest.raises(redis.ResponseError, match="mark is missing"):
            fenced.set(name, 1)
    assert client.get(name) is None


def test_bad_arguments_are_refused_with_the_remedy(client: redis.Redis, name: str) -> None:
    holder = f"exclusive:1:{name}"
    with pytest.raises(TypeError, match="not Pipeline"):
        lh.fence.redis(holder, client.pipeline(), name)
    with pytest.raises(ValueError, match="give it a hash tag"):
        lh.fence.redis(holder, client, "a}b")
    with lh.connect("memory:") as locks, locks.semaphore(name, 2).lock() as permit:
        with pytest.raises(TypeError, match="several are valid"):
            lh.fence.redis(permit, client, name)
    with lh.fence.redis(holder, client, name) as fenced:
        with pytest.raises(ValueError, match="does not have the hash tag"):
            fenced.get("another")
        with pytest.raises(TypeError, match="Convert to a"):
            fenced.set(name, None)
        with pytest.raises(TypeError, match="into a list"):
            fenced.script("return 1", name)
