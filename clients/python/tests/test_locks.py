"""The sync API."""

import gc
import logging
import os
import pickle
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from datetime import timedelta
from pathlib import Path

import pytest
from support import PATIENCE, claims, eventually, is_free, run

import leasehold_locks as lh


def test_a_mutex_excludes_and_its_tokens_rise(locks: lh.Client, other: lh.Client) -> None:
    with locks.mutex("m", ttl=timedelta(minutes=1)).lock() as guard:
        assert (guard.name, guard.mode, guard.valid) == ("m", "exclusive", True)
        assert 0 < guard.remaining <= 60
        assert str(guard.token) in guard.sequencer
        guard.check()
        assert other.mutex("m").acquire(0) is None
        with pytest.raises(lh.Busy, match="`m` is still busy") as busy, other.mutex("m").lock(0):
            pass
        assert isinstance(busy.value, TimeoutError)
    assert (guard.valid, guard.remaining) == (False, 0)
    with pytest.raises(lh.Lost, match="has been released"):
        guard.check()
    with other.mutex("m").lock(0) as later:
        assert later.token > guard.token


def test_a_wait_that_times_out_leaves_the_queue(locks: lh.Client, other: lh.Client) -> None:
    with locks.mutex("m").lock():
        assert other.mutex("m").acquire(timedelta(seconds=1)) is None
        eventually(lambda: len(claims(locks)) == 1)


def test_waiters_are_served_in_order_and_inspect_shows_them(locks: lh.Client, other: lh.Client) -> None:
    served = []

    def wait(number: int) -> None:
        with other.mutex("m", payload=str(number)).lock():
            served.append(number)

    with ThreadPoolExecutor(3) as pool, locks.mutex("m").lock() as guard:
        for number in range(3):
            pool.submit(wait, number)
            eventually(lambda number=number: len(claims(locks)) == number + 2)
        [queue] = locks.inspect("m")
        assert (queue.name, queue.capacity, locks.inspect("x")) == ("m", 1, [])
        assert queue.claims[0].token == guard.token
        assert queue.claims[0].owner.endswith(f":{os.getpid()}")
        waiters = [(claim.owner, claim.payload, claim.token) for claim in queue.claims[1:]]
        assert waiters == [("other", str(number), None) for number in range(3)]
    assert served == [0, 1, 2]


def test_inspect_reads_every_page() -> None:
    names = [f"{number:04}" for number in range(600)]
    with lh.connect("memory:") as locks, ExitStack() as held:
        for name in names:
            held.enter_context(locks.mutex(name).lock())
        assert [queue.name for queue in locks.inspect()] == names


def test_threads_that_share_a_handle_lose_no_increment(locks: lh.Client) -> None:
    mutex, counter = locks.mutex("m"), [0]

    def count(_: int) -> None:
        with mutex.lock():
            value = counter[0]
            os.sched_yield()
            counter[0] = value + 1

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(count, range(400)))
    assert counter == [400]


def test_readers_share_and_a_writer_excludes(locks: lh.Client, other: lh.Client) -> None:
    with locks.rwlock("r").read() as reader, other.rwlock("r").read(0):
        assert reader.mode == "shared"
        assert other.rwlock("r").acquire_write(0) is None
    with locks.rwlock("r").write():
        assert other.rwlock("r").acquire_read(0) is None


def test_a_semaphore_counts_permits(locks: lh.Client, other: lh.Client) -> None:
    with locks.semaphore("s", 3).lock(permits=2) as permit:
        assert other.semaphore("s", 3).acquire(0, permits=2) is None
        with other.semaphore("s", 3).lock(0), pytest.raises(lh.Refused):
            other.semaphore("s", 4).acquire(0)
        with pytest.raises(TypeError, match="a fence cannot check permits"):
            _ = permit.sequencer


def test_several_locks_are_held_together_or_not_at_all(locks: lh.Client, other: lh.Client) -> None:
    with locks.all(["b", "a"]).lock() as guards:
        assert [lease.name for lease in guards] == ["b", "a"]
        assert (guards.valid, guards[-1].name, len(guards[:1])) == (True, "a", 1)
        assert other.all(["0", "b"]).acquire(0) is None
        assert is_free(other.mutex("0"))
    assert not guards.valid
    assert not guards[0].valid


def test_a_release_may_come_early_twice_or_from_another_thread(locks: lh.Client) -> None:
    with locks.mutex("m").lock() as guard, ThreadPoolExecutor() as pool:
        pool.submit(guard.release).result()
        assert is_free(locks.mutex("m"))
        guard.release()


def test_a_minimum_hold_outlasts_the_block(locks: lh.Client) -> None:
    with locks.mutex("m", at_least=600).lock():
        pass
    assert not is_free(locks.mutex("m"))


def test_a_hung_holder_loses_its_lock_and_learns_it(
    locks: lh.Client, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.raises(lh.Lost, match="at-most hold ended"):
        with locks.mutex("hung", at_most=0.5).lock() as guard, locks.mutex("hung").lock(PATIENCE):
            assert not guard.valid
    eventually(lambda: "the lock `hung` was lost" in caplog.text)
    assert {(record.name, record.levelno) for record in caplog.records} == {
        ("leasehold_locks", logging.WARNING)
    }


def test_a_loss_does_not_replace_another_exception(locks: lh.Client) -> None:
    def work() -> None:
        with locks.mutex("m", at_most=0.5).lock() as guard:
            eventually(lambda: not guard.valid)
            with pytest.raises(lh.Lost):
                guard.check()
            raise KeyError

    with pytest.raises(KeyError):
        work()


def test_a_held_gil_does_not_stop_renewals(url: str) -> None:
    code = """
        import ctypes
        hold_gil = ctypes.PyDLL(None).sleep
        mutex = locks.mutex("m", ttl=2)
        with mutex.lock() as guard:
            # A waiter drives the runtime, and needs the GIL now and then.
            waiter = threading.Thread(target=lambda: mutex.acquire().release())
            waiter.start()
            while len(locks.inspect()[0].claims) < 2:
                pass
            hold_gil(6)
            print(guard.valid)
    """
    assert run(url, code) == "True"


def test_a_discarded_guard_warns_and_releases(locks: lh.Client) -> None:
    guard = locks.mutex("m").acquire()
    with pytest.warns(RuntimeWarning, match="`m` was released because its guard was discarded") as caught:
        del guard
    assert caught[0].filename == __file__
    assert is_free(locks.mutex("m"))


def test_a_guard_that_an_exception_discards_keeps_that_exception(locks: lh.Client) -> None:
    with pytest.warns(RuntimeWarning, match="discarded"), pytest.raises(KeyError):
        _ = [locks.mutex("m").acquire(), {}["key"]]


def test_lock_without_with_warns(locks: lh.Client) -> None:
    with pytest.warns(RuntimeWarning, match="`m` was never taken"):
        locks.mutex("m").lock()


def test_a_context_manager_is_reusable_but_not_shareable(locks: lh.Client) -> None:
    scope = locks.rwlock("r").read()
    for _ in range(2):
        with scope, pytest.raises(RuntimeError, match="in use"), scope:
            pass
    assert locks.inspect() == []


def test_waiting_for_ones_own_lock_is_refused(locks: lh.Client) -> None:
    mutex, rwlock, semaphore = locks.mutex("m"), locks.rwlock("r"), locks.semaphore("s", 2)
    for outer, inner in [
        (mutex.lock, mutex.acquire),
        (mutex.lock, locks.all(["a", "m"]).acquire),
        (locks.all(["a", "m"]).lock, mutex.acquire),
        (rwlock.read, rwlock.acquire_write),
        (rwlock.write, rwlock.acquire_read),
        (semaphore.lock, lambda timeout=None: semaphore.acquire(timeout, permits=2)),
    ]:
        with outer():
            with pytest.raises(RuntimeError, match="already holds"):
                inner()
            assert inner(0) is None
    with rwlock.read(), rwlock.read(), semaphore.lock(), semaphore.lock():
        assert len(claims(locks)) == 4


def test_closing_releases_ends_waits_and_refuses_calls(locks: lh.Client, other: lh.Client) -> None:
    guard = locks.mutex("m").acquire()
    with ThreadPoolExecutor() as pool:
        waiter = pool.submit(locks.mutex("m").acquire)
        eventually(lambda: len(claims(other)) == 2)
        locks.close()
        assert isinstance(waiter.exception(), lh.Closed)
    assert (guard.valid, other.inspect()) == (False, [])
    with pytest.raises(lh.Closed):
        locks.inspect()


@pytest.mark.parametrize("end", ["close", "discard"])
def test_a_client_that_has_ended_keeps_no_file_open(url: str, tmp_path: Path, end: str) -> None:
    def open_files() -> list[str]:
        paths = []
        for descriptor in Path("/proc/self/fd").iterdir():
            # The client's threads may close a descriptor after it has been listed.
            with suppress(FileNotFoundError):
                paths.append(os.readlink(descriptor))
        return [path for path in paths if path.startswith(str(tmp_path))]

    locks = lh.connect(url)
    with locks.mutex("m").lock() as guard:
        assert open_files()
    if end == "close":
        locks.close()
    del locks
    eventually(lambda: not open_files())
    assert guard.token


def test_a_guard_outlives_its_client(url: str, other: lh.Client) -> None:
    guard = lh.connect(url).mutex("m").acquire()
    gc.collect()
    assert not is_free(other.mutex("m"))
    guard.release()


def test_a_failed_connection_is_made_again(tmp_path: Path) -> None:
    path = tmp_path / "leasehold.toml"
    with lh.connect(f"config:{path}") as locks:
        with pytest.raises(lh.Error, match=r"leasehold\.toml"):
            locks.inspect()
        path.write_text('[engines.local]\nurl = "memory:"\n[[routes]]\npattern = "**"\nengine = "local"\n')
        assert is_free(locks.mutex("m"))


def test_an_error_names_an_option_as_a_keyword_argument(tmp_path: Path) -> None:
    path = tmp_path / "leasehold.toml"
    route = '[[routes]]\npattern = "**"\nengine = "local"\nfencing = "required"\n'
    path.write_text(f'[engines.local]\nurl = "sqlite:locks.db"\n{route}')
    with lh.connect(f"config:{path}") as locks, pytest.raises(lh.InvalidInput, match="with `fenced=True` on"):
        locks.mutex("m").acquire()


def test_a_relative_path_keeps_its_meaning(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    directory = tmp_path / "a%20?@ é"
    directory.mkdir()
    monkeypatch.chdir(directory)
    with lh.connect("sqlite:locks.db") as locks:
        monkeypatch.chdir(tmp_path)
        locks.inspect()
    assert list(tmp_path.rglob("locks.db")) == [directory / "locks.db"]


def test_close_has_finished_with_the_files_although_a_guard_remains(url: str, tmp_path: Path) -> None:
    with lh.connect(url) as locks:
        guard = locks.mutex("m").acquire()
    assert {file.name for file in tmp_path.rglob("*")} == {"locks.db", "locks.db-peers", "turnstile"}
    with pytest.raises(lh.Lost):
        guard.release()


def test_a_url_function_is_called_for_each_connection() -> None:
    urls = ["memory:", "memory:"]
    locks = lh.connect(urls.pop)
    assert (len(urls), locks.inspect(), locks.inspect(), len(urls)) == (2, [], [], 1)
    locks._close(5, reopen=True).wait()
    assert (locks.inspect(), urls) == ([], [])


def test_a_required_guarantee_is_checked() -> None:
    with pytest.raises(lh.Unsupported, match="correctness"):
        lh.connect("memory:", require="correctness").inspect()


def test_an_unread_token_of_a_fenced_lock_is_logged(
    locks: lh.Client, caplog: pytest.LogCaptureFixture
) -> None:
    with locks.mutex("read", fenced=True).lock() as guard, locks.mutex("unread", fenced=True).lock():
        assert guard.token
    eventually(lambda: "`unread` is declared as fenced" in caplog.text)
    assert "`read`" not in caplog.text


def test_clients_and_handles_are_pickled_without_their_locks(url: str) -> None:
    with lh.connect(url, owner="me") as locks, locks.mutex("m").lock() as guard:
        assert not is_free(pickle.loads(pickle.dumps(locks.mutex("m"))))
        with pickle.loads(pickle.dumps(locks)) as copy, copy.mutex("n").lock():
            assert {claim.owner for claim in claims(copy)} == {"me"}
        assert guard.valid
        with pytest.raises(TypeError, match="pickle"):
            pickle.dumps(guard)


@pytest.mark.parametrize("cls", lh.Error.__subclasses__())
def test_errors_are_pickled_whole(cls: type[lh.Error]) -> None:
    error = cls("why")
    error.outcome = "unknown"
    copy = pickle.loads(pickle.dumps(error))
    assert (type(copy), str(copy), copy.outcome) == (getattr(lh, cls.__name__), "why", "unknown")


def test_importing_and_connecting_start_nothing(url: str) -> None:
    code = """
        locks.mutex("m")
        print(len(os.listdir("/proc/self/task")), {"asyncio", "inspect"} & sys.modules.keys() - loaded)
    """
    # From Python 3.14 on, `logging` imports `inspect`.
    assert run(url, code, before="import logging, sys; loaded = set(sys.modules)") == "1 set()"
    assert not os.path.exists(url.removeprefix("sqlite:"))


def test_an_election_passes_the_lead_on(locks: lh.Client, other: lh.Client) -> None:
    election = locks.election("e", ttl=60)
    assert (election.leader(), election.next_leader(timeout=0)) == (None, None)
    with election.campaign("a:80") as first:
        term = first.elected()
        assert (term.is_current, term.wait_ended(0), first.term.token) == (True, False, term.token)
        with other.election("e").campaign("b:80") as second:
            with pytest.raises(lh.Busy):
                second.elected(0.01)
            assert (second.term, other.election("e").leader().address) == (None, "a:80")
            first.resign()
            assert (term.wait_ended(), term.is_current) == (True, False)
            assert election.next_leader(term.token) == ("b:80", "other", second.elected().token)
            first.stand()
        assert first.elected().token > term.token
    eventually(lambda: locks.inspect() == [])


def test_leaving_a_campaign_ends_a_wait_for_it(locks: lh.Client) -> None:
    started = threading.Event()
    with locks.mutex("e").lock(), ThreadPoolExecutor() as pool:
        with locks.election("e").campaign("a:80") as campaign:
            waiter = pool.submit(lambda: (started.set(), campaign.elected()))
            started.wait()
        assert isinstance(waiter.exception(), lh.Closed)
        eventually(lambda: len(claims(locks)) == 1)
