"""Takes a lock again and again, and records each moment at which it considers itself the holder."""

import os
import sys
import time

import leasehold_locks as lh

url, name, path, manner = sys.argv[1:]
history = os.open(path, os.O_WRONLY | os.O_APPEND)
mutex = lh.connect(url).mutex(name, ttl=1)
parent = os.getppid()

while os.getppid() == parent:
    try:
        with mutex.lock() as guard:
            for _ in range(20):
                # The time is read first: a guard that is valid now was valid then.
                now = time.monotonic_ns()
                if guard.valid or manner == "careless":
                    os.write(history, f"{now} {guard.token} {os.getpid()}\n".encode())
                time.sleep(0.002)
    except (lh.Lost, lh.Unavailable):
        pass
