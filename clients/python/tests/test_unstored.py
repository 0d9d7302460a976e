"""A guard that the calling statement does not store."""

import asyncio
from functools import cache

import pytest
from support import is_free, run

import leasehold_locks as lh

DROPPING = [
    "CALL",
    "if not CALL: return",
    "if CALL: work()",
    "if CALL is None: return",
    "if CALL == None: return",
    "while not CALL: pass",
    "assert CALL",
    "CALL or work()",
    "CALL and work()",
    "if mutex and CALL: work()",
    "return CALL is not None",
    "return not CALL",
    "return bool(CALL)",
]
STORING = [
    "guard = CALL; return guard",
    "if guard := CALL: return guard",
    "if (guard := CALL) is not None: return guard",
    "guard = CALL or work(); return guard",
    "guard = CALL if mutex else None; return guard",
    "guards = []; guards.append(CALL); return guards[0]",
    "return CALL",
    "match CALL:\n     case None: return\n     case guard: return guard",
    "match CALL:\n     case None | False: return\n     case object() as guard: return guard",
]
CALLS = ["mutex.acquire(timeout=0)", "(mutex\n.acquire(0))", "take(mutex)"]
HELPERS = "def take(mutex): return mutex.acquire()\nasync def atake(mutex): return await mutex.acquire()\n"


def call(locks: lh.Client, statement: str, expression: str, *, is_async: bool):
    if is_async:
        expression = f"(await {expression.replace('take', 'atake')})"
    scope = {"work": lambda: pytest.fail("the work has run")}
    exec(f"{HELPERS}{'async ' * is_async}def f(mutex):\n    {statement.replace('CALL', expression)}", scope)
    return asyncio.run(scope["f"](locks.aio.mutex("m"))) if is_async else scope["f"](locks.mutex("m"))


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("expression", CALLS)
def test_a_function_must_store_its_guard(expression: str, is_async: bool) -> None:
    for statement in DROPPING:
        with lh.connect("memory:") as locks:
            with pytest.raises(RuntimeError, match=r"<string>:\d does not store the guard from acquire\(\)"):
                call(locks, statement, expression, is_async=is_async)
            locks.mutex("m").acquire().release()
    for statement in STORING:
        with lh.connect("memory:") as locks:
            guard = call(locks, statement, expression, is_async=is_async)
            assert guard.valid


def test_every_kind_of_lock_is_checked(locks: lh.Client) -> None:
    for handle in locks.semaphore("s", 1), locks.pool("p", [1]), locks.all(["a", "b"]):
        with pytest.raises(RuntimeError, match="does not store"):
            handle.acquire()
    with pytest.raises(RuntimeError, match=r"guard = lock\.acquire_read\("):
        locks.rwlock("r").acquire_read()
    with pytest.raises(RuntimeError, match=r"guard = lock\.acquire_write\("):
        locks.rwlock("r").acquire_write()


@cache
def hold_for_good(mutex: lh.Mutex) -> lh.Guard | None:
    return mutex.acquire()


def test_a_guard_that_native_code_stores_is_not_refused(locks: lh.Client) -> None:
    guards = []
    guards.extend(map(lh.Mutex.acquire, [locks.mutex("a")]))
    hold_for_good(mutex := locks.mutex("b"))
    for guard in guards[0], hold_for_good(mutex):
        assert guard.valid
        guard.release()


def test_a_busy_lock_and_a_minimum_hold_need_no_guard(locks: lh.Client) -> None:
    with pytest.warns(RuntimeWarning, match="discarded"):
        locks.mutex("m", at_least=600).acquire()
    if locks.mutex("m").acquire(0):
        pytest.fail("the minimum hold has ended")


def test_the_top_level_keeps_its_guard_until_the_exit(url: str, locks: lh.Client) -> None:
    code = """
        import gc
        if not locks.mutex("a").acquire(timeout=0):
            sys.exit(1)
        gc.collect()
        print(lh.connect(url).mutex("a").locked())
        for name in "cd":
            try:
                if locks.mutex(name).acquire(timeout=0):
                    print("worked")
            except RuntimeError:
                print("refused")
    """
    assert run(url, code).split() == ["True", "refused", "refused"]
    assert is_free(locks.mutex("a"))


def test_without_checks_the_top_level_keeps_no_guard_of_a_function(url: str) -> None:
    code = """
        def work():
            if locks.mutex("a").acquire(timeout=0):
                print("worked")
        work()
        locks.mutex("a").acquire().release()
    """
    before = "import os, warnings; os.environ['LEASEHOLD_CHECKS'] = 'off'; warnings.simplefilter('ignore')"
    assert run(url, code, before=before) == "worked"
