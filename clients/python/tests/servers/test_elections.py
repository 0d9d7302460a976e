"""Leaders that hang, and candidates whose engine is unreachable."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from programs import examples
from relay import Relay
from support import eventually

import leasehold_locks as lh


@pytest.fixture(
    params=["redis", *(pytest.param(kind, marks=pytest.mark.long) for kind in ("postgres", "etcd"))]
)
def url(request, server):
    return server(request.param)


@pytest.fixture
def relay(url):
    with closing(Relay(url)) as relay:
        yield relay


def manual(locks, name):
    names = {"lh": lh, "locks": locks}
    exec(examples("Elections")[0].replace("60", "2").replace("scheduler", name), names)
    return names


def test_the_manuals_leader_is_replaced_while_it_hangs_and_then_leads_again(locks, other, name):
    tokens = []

    def run_round(term):
        tokens.append(term.token)
        if len(tokens) > 1:
            raise SystemExit
        with other.election(name).campaign("b") as standby:
            tokens.append(standby.elected().token)
            assert not term.valid
        assert not other.mutex(name).locked(), "the hung leader has stood again"

    with pytest.raises(SystemExit):
        manual(locks, name)["lead"]("a", run_round)
    assert tokens[0] < tokens[1] < tokens[2]


def test_a_candidate_and_the_manuals_follower_outlast_outages(relay, other, name, caplog):
    def logged(words):
        return sum(f"campaign for `{name}`" in line and words in line for line in caplog.messages)

    caplog.set_level("INFO", "leasehold_locks")
    guard = other.mutex(name, payload="first").acquire()
    with ThreadPoolExecutor() as pool, lh.connect(relay.url) as locks:
        leaders = manual(locks, name)["follow"]()
        first, election = pool.submit(next, leaders), locks.election(name, keep_trying=True)
        with election.campaign("a") as campaign:
            for outages in 1, 2:
                relay.cut()
                eventually(lambda outages=outages: logged("; retrying") >= outages)
                with pytest.raises(lh.Busy):
                    campaign.elected(timeout=0.01)
                relay.is_up = True
                eventually(lambda outages=outages: logged("reachable again") >= outages)
                assert first.result() == "first"
            guard.release()
            assert campaign.elected().token > guard.token
            assert next(leaders) == "a"
        eventually(lambda: logged("has ended"))


def test_a_campaign_can_resign_or_be_closed_before_it_has_connected(relay, name, caplog):
    with lh.connect(relay.url) as locks:
        with pytest.raises(lh.Unavailable), locks.election(name).campaign("a"):
            pass
        with locks.election(name, keep_trying=True).campaign("a") as campaign:
            locks.close()
            with pytest.raises(lh.Closed):
                campaign.elected()
    with lh.connect(relay.url) as locks, locks.election(name, keep_trying=True).campaign("a") as campaign:
        campaign.resign()
        relay.is_up = True
        eventually(lambda: "reachable again" in caplog.text)
        assert (locks.mutex(name).locked(), campaign.term) == (False, None)
        campaign.stand()
        assert campaign.elected().is_current


def test_a_refused_login_fails_at_once(server):
    locks = lh.connect(server("redis").replace("//", "//nobody:wrong@"))
    with pytest.raises(lh.Denied), locks.election("e", keep_trying=True).campaign("a"):
        pass
