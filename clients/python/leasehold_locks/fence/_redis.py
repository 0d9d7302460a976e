"""The fence for redis-py."""

from collections.abc import AsyncIterator, Awaitable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from hashlib import sha1
from typing import Any, Generic, TypeVar

from .._lease import Lease
from .._native import RedisFence
from .._transactions import progress
from ._holders import sequencer

Key = str | bytes
Value = str | bytes | int | float
Reply = TypeVar("Reply")
# A script's source, its keys and its arguments.
Call = tuple[str, list[bytes], list[bytes]]


class _Commands(Generic[Reply]):
    def __init__(self, holder: object, client: Any, key: Key) -> None:
        self._holder = holder
        self._client = client
        self._encoder = client.get_encoder()
        self._fence = RedisFence(sequencer(holder), *self._encode([key]))

    def get(self, key: Key) -> Reply:
        """Runs GET."""
        return self.command("GET", key)

    def set(self, key: Key, value: Value) -> Reply:
        """Runs SET."""
        return self.command("SET", key, value)

    def hset(self, key: Key, field: Value, value: Value) -> Reply:
        """Runs HSET on one field."""
        return self.command("HSET", key, field, value)

    def delete(self, key: Key) -> Reply:
        """Runs DEL."""
        return self.command("DEL", key)

    def command(self, name: str, key: Key, *args: Value) -> Reply:
        """Runs a command whose first argument is its only key: `command("SET", key, value, "PX", 1000)`.

        The reply is the server's, without redis-py's conversions, and an integer above 2**53 is rounded. If
        the client retries after a lost reply, a command such as INCR counts twice.
        """
        encoded_key, *arguments = self._encode([key, *args])
        return self._run(self._fence.command(name, encoded_key, arguments), writes=name.upper() != "GET")

    def script(self, code: str, keys: Sequence[Key] = (), args: Sequence[Value] = ()) -> Reply:
        """Runs Lua code, which sees its `KEYS` and `ARGV` as usual."""
        if isinstance(keys, str | bytes) or isinstance(args, str | bytes):
            raise TypeError("`keys` and `args` are sequences; put a single one into a list")
        return self._run(self._fence.script(code, self._encode(keys), self._encode(args)), writes=True)

    def _encode(self, values: Sequence[Value]) -> list[bytes]:
        from redis import DataError

        try:
            return [bytes(self._encoder.encode(value)) for value in values]
        except DataError as error:
            raise TypeError(str(error)) from None

    def _run(self, call: Call, *, writes: bool = False) -> Reply:
        raise NotImplementedError

    @contextmanager
    def _script(self, call: Call, *, writes: bool) -> Iterator[tuple[str, list[int | bytes]]]:
        """Yields the arguments of EVALSHA, and turns a refusal into `Stale`."""
        from redis import ResponseError

        source, keys, arguments = call
        if writes:
            own = [self._holder._work] if isinstance(self._holder, Lease) else []
            progress.note_write([*own, *progress.current()])
        try:
            yield sha1(source.encode(), usedforsecurity=False).hexdigest(), [len(keys), *keys, *arguments]
        except ResponseError as error:
            self._fence.check_error(str(error))
            raise


class FencedRedis(_Commands[Any]):
    """Commands on the keys with one hash tag. Each raises `Stale` once a later holder has entered."""

    def _run(self, call: Call, *, writes: bool = False) -> Any:
        from redis.exceptions import NoScriptError

        with self._script(call, writes=writes) as (digest, arguments):
            try:
                return self._client.evalsha(digest, *arguments)
            except NoScriptError:
                return self._client.eval(call[0].encode(), *arguments)


class AsyncFencedRedis(_Commands[Awaitable[Any]]):
    """The form of `FencedRedis` for asyncio."""

    async def _run(self, call: Call, *, writes: bool = False) -> Any:
        from redis.exceptions import NoScriptError

        with self._script(call, writes=writes) as (digest, arguments):
            try:
                return await self._client.evalsha(digest, *arguments)
            except NoScriptError:
                return await self._client.eval(call[0].encode(), *arguments)


def enter(holder: object, client: object, key: Key) -> object:
    import redis
    import redis.asyncio

    # Refuse a pipeline, which has `execute`. It is a subclass of the client, but it would only queue the
    # fence's check instead of running it.
    if not hasattr(client, "execute"):
        if isinstance(client, redis.Redis | redis.RedisCluster):
            return _sync(FencedRedis(holder, client, key))
        if isinstance(client, redis.asyncio.Redis | redis.asyncio.RedisCluster):
            return _async(AsyncFencedRedis(holder, client, key))
    raise TypeError(f"expected a Redis or RedisCluster client of redis-py, not {type(client).__name__}")


@contextmanager
def _sync(fenced: FencedRedis) -> Iterator[FencedRedis]:
    fenced._run(fenced._fence.enter())
    yield fenced


@asynccontextmanager
async def _async(fenced: AsyncFencedRedis) -> AsyncIterator[AsyncFencedRedis]:
    await fenced._run(fenced._fence.enter())
    yield fenced
