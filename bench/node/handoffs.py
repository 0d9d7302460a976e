"""The Python contender of handoffs.mjs. It reads rounds and writes holds, as lines of JSON."""

import json
import sys
import time

import leasehold_locks as lh


def now() -> float:
    return time.monotonic() * 1000


mutex = lh.connect(sys.argv[1]).mutex("bench", ttl=30)
print("[]", flush=True)
for line in sys.stdin:
    end, holds = json.loads(line)["end"], []
    while now() < end:
        with mutex.lock():
            holds.append((now(), now()))
    print(json.dumps(holds), flush=True)
