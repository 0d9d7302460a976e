"""A worker that locks with redis-py, the most widely used client. It reads one command from each line of its input."""

import sys

import redis

server = redis.Redis.from_url(sys.argv[1])
locks = {}

for line in sys.stdin:
    word, name, *rest = line.split()
    if word == "try":
        lock = server.lock(name, timeout=float(rest[0]) if rest else None)
        if lock.acquire(blocking=False):
            locks[name] = lock
            print("held", flush=True)
        else:
            print("busy", flush=True)
    elif word == "lock":
        locks[name] = server.lock(name, timeout=3600)
        locks[name].acquire()
        print("held", flush=True)
    elif word == "release":
        try:
            locks.pop(name).release()
            print("released", flush=True)
        except redis.exceptions.LockNotOwnedError:
            print("not owned", flush=True)
    elif word == "increment":
        # Polls faster than the default of ten times a second, because the leasehold workers would otherwise rarely compete with it.
        with server.lock(name, timeout=3600, sleep=0.01):
            server.set("number", int(server.get("number")) + 1)
        print("turn", flush=True)
    elif word == "trespass":
        server.set("number", int(server.get("number")) + 1)
        print("turn", flush=True)
