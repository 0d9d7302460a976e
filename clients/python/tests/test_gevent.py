import pytest
from support import run

pytestmark = pytest.mark.versions
PATCH = "from gevent import monkey; monkey.patch_all()"


@pytest.mark.parametrize("before", ["", PATCH], ids=["unpatched", "patched"])
def test_greenlets_wait_without_stopping_each_other(url: str, before: str) -> None:
    # More waiters than gevent's thread pool has threads.
    code = """
        import gevent
        counter = [0]
        def count():
            with locks.mutex("m").lock():
                value = counter[0]
                gevent.sleep(0.001)
                counter[0] = value + 1
        greenlets = [gevent.spawn(count) for _ in range(50)]
        gevent.wait()
        print(counter)
    """
    assert run(url, code, before=before) == "[50]"


def test_a_killed_greenlet_leaves_no_claim_and_a_deadlock_is_refused(url: str) -> None:
    code = """
        import gevent
        mutex = locks.mutex("m")
        def wait_for_claims(count):
            while len(locks.inspect()[0].claims) != count:
                gevent.sleep(0.001)
        with mutex.lock():
            waiter = gevent.spawn(mutex.acquire)
            wait_for_claims(2)
            waiter.kill()
            wait_for_claims(1)
            try:
                mutex.acquire()
            except RuntimeError as error:
                print(error)
    """
    assert run(url, code, before=PATCH).startswith("deadlock")


def test_a_forked_child_and_its_parent_each_get_their_own_wakeups(url: str) -> None:
    code = """
        import gevent, logging
        logged = []
        logging.getLogger("leasehold_locks").addFilter(logged.append)
        def work():
            for _ in range(50):
                locks.mutex("m", fenced=True).acquire().release()
        gevent.spawn(work).get()
        logged.clear()
        pid = os.fork()
        gevent.spawn(work).get()
        if pid:
            print(os.waitpid(pid, 0)[1])
        while not pid and not logged:
            gevent.sleep(0.001)
    """
    assert run(url, code, before=PATCH) == "0"
