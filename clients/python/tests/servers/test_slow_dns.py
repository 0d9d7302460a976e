"""A process whose first lookup takes longer than an attempt to connect."""

import pytest
from programs import ROOT, output, python


@pytest.mark.long
def test_the_first_call_waits_for_the_lookup_unless_its_timeout_ends(server, name, tmp_path):
    def acquire(delay, timeout):
        source, library = ROOT / "cli/tests/cli/slow_dns.c", tmp_path / f"{delay}.so"
        output("cc", "-shared", "-fPIC", f"-DDELAY={delay}", source, "-o", library, "-ldl")
        url = server("redis").replace("127.0.0.1", "localhost")
        code = f"""import leasehold_locks as lh
try: print(lh.connect("{url}").mutex("{name}").acquire({timeout}).valid)
except lh.Unavailable as error: print(error)"""
        return python("-c", code, LD_PRELOAD=str(library))

    assert acquire(5, 60) == "True"
    assert "slow DNS" in acquire(3600, 1)
