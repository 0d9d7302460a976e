"""The rows of the porting tables, beside the libraries that they replace."""

import re
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager

import pytest
import redis
from databases import django_alias, engine
from programs import ROOT
from support import eventually, in_loop, is_free, read_line, run, script

import leasehold_locks as lh


@pytest.fixture
def url(server):
    return f"{server('redis')}?prefix="


@pytest.fixture
def old(server):
    with redis.Redis.from_url(server("redis")) as client:
        yield client


def test_the_common_uses_run():
    locks, table = lh.connect("memory:"), (ROOT / "docs/migrating.md").read_text().split("## Common uses")[1]
    names, snippets = (
        {"locks": locks, "mutex": locks.mutex("a")},
        re.findall(r"^\|[^|]*\| `(.*?)`", table, re.M),
    )
    assert len(snippets) == 16
    for code in snippets:
        exec(f"result = {code}", names)
        if isinstance(names["result"], AbstractContextManager):
            with names["result"]:
                eventually(names["mutex"].locked)
        assert names["result"] is not False


@pytest.mark.long
@pytest.mark.parametrize("fate", ["hang", "pause", "crash"])
@pytest.mark.parametrize(
    "take",
    [
        "import redis; lock = redis.from_url(url.split('?')[0]).lock('NAME', timeout=2); lock.acquire()",
        "lock = locks.mutex('NAME', ttl=2, at_most=2).acquire()",
        "lock = locks.all(['NAME', 'NAME2'], at_most=2).acquire()",
    ],
    ids=["redis-py", "mutex", "all"],
)
def test_a_lock_that_is_no_longer_extended_expires(take, fate, url, locks, name):
    loop = "for _ in range(5): time.sleep(0.5); lock.extend(2)\nprint('held'); input(); lock.extend(2)"
    with script(url, f"{take.replace('NAME', name)}\n{loop}") as holder:
        assert read_line(holder) == "held"
        holder.send_signal({"hang": 0, "pause": signal.SIGSTOP, "crash": signal.SIGKILL}[fate])
        eventually(lambda: is_free(locks.mutex(name)))
        holder.send_signal(signal.SIGCONT)
        assert fate == "crash" or re.search("Lost|LockNotOwnedError", holder.communicate("\n")[1])


def test_extend_and_valid_do_not_ask_the_server(old, locks, name):
    theirs, ours = old.lock(f"{name}2", timeout=600), locks.mutex(name, ttl=600, at_most=600).acquire()
    theirs.acquire()
    theirs.extend(600)
    ours.extend(600)
    assert old.ttl(name) <= 600 < old.ttl(theirs.name)
    for bad, error in (None, TypeError), ("1", TypeError), (-1, ValueError), (float("nan"), ValueError):
        for call in ours.extend, locks.mutex(name).reserve:
            with pytest.raises(error, match="duration"):
                call(bad)
    old.delete(name, theirs.name)
    assert (theirs.owned(), ours.valid) == (False, True)
    for call in ours.release, lambda: ours.extend(1):
        with pytest.raises(lh.Lost):
            call()


@in_loop
async def test_a_reservation_outlasts_its_process_and_excludes_redis_py(old, url, locks, name):
    code = f"print(locks.mutex('{name}').reserve(600)); os._exit(0)"
    token = int(run(url, code, before="import logging; logging.disable()"))
    mutex = locks.aio.mutex(name, reentrant=True)
    assert not old.lock(name).acquire(blocking=False)
    assert [await mutex.end_reservation(each) for each in (token + 1, token, token)] == [False, True, False]
    async with mutex.lock() as guard:
        assert await mutex.reserve(600) is None
        assert not await mutex.end_reservation(guard.token)
    assert old.lock(name).acquire(blocking=False)


@pytest.mark.long
def test_django_redis_and_python_redis_lock_share_their_keys(old, server, name):
    import redis_lock
    from django_redis.cache import RedisCache

    django_alias(server("postgres"))
    cache = RedisCache(server("redis"), {})
    for theirs, query in (cache.lock(name), "?prefix=:1:"), (redis_lock.Lock(old, name, expire=2), ""):
        with lh.connect(server("redis") + query) as locks, ThreadPoolExecutor() as pool:
            with locks.mutex(name).lock():
                assert not theirs.acquire(blocking=False)
                waiter = pool.submit(theirs.acquire)
            assert waiter.result()
            assert not is_free(locks.mutex(name))


def test_a_connection_is_refused_with_the_way_to_its_url(server, name):
    own = engine(server("postgres"))
    with pytest.raises(TypeError, match=r"its own connections.*render_as_string"):
        lh.connect(own)
    with lh.connect(own.url.render_as_string(hide_password=False)) as locks:
        assert is_free(locks.mutex(name))
