"""A reservation stays only if its caller has received the token."""

import asyncio

import pytest
from support import claims, eventually, in_loop, is_free, run


@pytest.mark.parametrize("is_cancelled", [True, False])
@in_loop
async def test_cancelling_a_call_that_the_engine_has_answered_withdraws_it(locks, other, is_cancelled):
    call = asyncio.create_task(locks.aio.mutex("queued").reserve(3600))
    await asyncio.sleep(0)
    # This blocks the loop, so the task cannot receive its token.
    eventually(lambda: [claim.revoked for claim in claims(other)] == [True])
    if is_cancelled:
        call.cancel()
        await asyncio.wait([call])
        eventually(lambda: is_free(other.mutex("queued")))
    else:
        token = await call
        locks.close()
        assert type(token) is int
        assert not is_free(other.mutex("queued"))
        assert other.mutex("queued").end_reservation(token)


def test_a_signal_that_comes_just_before_the_answer_withdraws_it(url, locks):
    code = """
        import sqlite3
        mutex = locks.mutex("queued")
        assert not mutex.locked()
        writer = sqlite3.connect(sys.argv[1].removeprefix("sqlite:"), check_same_thread=False)
        writer.execute("BEGIN IMMEDIATE")
        def interrupt():
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
            writer.rollback()
        try:
            threading.Timer(0.1, interrupt).start()
            mutex.reserve(3600)
        except KeyboardInterrupt:
            print("interrupted")
    """
    assert run(url, code) == "interrupted"
    assert is_free(locks.mutex("queued"))
