"""The work of the manual's Celery task, which lasts until the test lets it end."""

import os

import redis


def build_report(day: str) -> str:
    with redis.Redis.from_url(os.environ["REDIS_URL"], socket_timeout=None) as client:
        client.rpush(f"started/{day}", os.getpid())
        client.blpop([f"finish/{day}"])
    return f"report of {day}"
