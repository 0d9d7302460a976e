"""Makes a query in a lock's block return each row as it is now, also if the session has its object.

A session normally ignores the row of an object that it has. Notes on each object's state say when its
attributes were loaded, read and changed. They are taken only in a context that has a lock.
"""

from collections.abc import Callable, Hashable, Iterable
from contextlib import suppress
from contextvars import ContextVar
from functools import wraps
from typing import Any

from .. import _hosts
from .._transactions import progress
from .._transactions.progress import Work
from .._transactions.transaction import SNAPSHOT

# When each attribute was loaded and last read; the lock under which the object was changed; and the lock
# and the old value of each column that a query has changed after the block had read it.
_LOADED, _READ, CHANGED, MISREAD = (
    f"_leasehold_{name}_{id(_hosts)}" for name in ("loaded", "read", "changed", "misread")
)
_EAGER = {"joined", False, "selectin", "subquery"}

_is_refreshing = ContextVar("leasehold_locks.is_refreshing", default=False)


def _protecting() -> list[Work]:
    """The locks of the open blocks that protect data, in the order of their grants."""
    return sorted((work for work in progress.current() if work.protects), key=lambda work: work.granted)


def is_fresh(state: Any, key: str, work: Work) -> bool:
    """Whether an attribute's loaded value is from under this lock."""
    return bool(vars(state).get(_LOADED, {}).get(key, 0) > work.granted)


def note_fresh(state: Any, keys: Iterable[str]) -> None:
    # Objects from one query share their dictionary, so it is never changed.
    vars(state)[_LOADED] = vars(state).get(_LOADED, {}) | dict.fromkeys(keys, next(progress.numbers))


def note_change(state: Any, key: str | None, under: list[Work]) -> None:
    # After the blocks, only a change to a value that was read depends on what the locks protect.
    works = [work for work in under if work.keeps or (not work.acquisition and _was_read(state, key, work))]
    if works:
        vars(state)[CHANGED] = max(works, key=lambda work: work.granted)


def _was_read(state: Any, key: str | None, work: Work) -> bool:
    return bool(vars(state).get(_READ, {}).get(key, 0) > work.granted)


def _may_refresh(state: Any) -> bool:
    return not state.modified and state.mapper.version_id_col is None


def _was_misread(state: Any, key: str, under: list[Work]) -> bool:
    """Whether a block has read a value from before its lock."""
    return any(_was_read(state, key, work) and not is_fresh(state, key, work) for work in under)


def _refresh(
    state: Any, values: dict[str, Any], under: list[Work], context: Any, eager: list[str]
) -> list[str]:
    """Gives an earlier object the values of its row. Returns the references that must be loaded again."""
    own, mapper, work, changed = state.dict, state.mapper, under[-1], {}
    # The block may have changed a list or a dictionary in place, and call `flag_modified` later.
    keys = [key for key in values if isinstance(own.get(key), Hashable) or not _was_read(state, key, work)]
    for key in keys:
        is_earlier = key in own and not is_fresh(state, key, work)
        if is_earlier and state.manager[key].impl.is_equal(own[key], values[key]) is not True:
            changed[key], own[key] = own[key], values[key]
    misread = {key for key in changed if _was_misread(state, key, under)}
    expired, references = [key for key in eager if key in own and not is_fresh(state, key, work)], []
    for reference in mapper.relationships if changed else ():
        if columns := changed.keys() & foreign_keys(reference, mapper, "MANYTOONE"):
            misread |= columns if _was_misread(state, reference.key, under) else set()
            references += [reference.key] * (reference.key in own and reference.key not in eager)
    for key in misread:
        vars(state).setdefault(MISREAD, {})[key] = work, changed[key]
    note_fresh(state, keys + eager)
    if changed:
        state.manager.dispatch.refresh(state, context, set(changed))
    if expired or references:
        context.session.expire(state.obj(), expired + references)
    return references


def foreign_keys(relationship: Any, mapper: Any, direction: str) -> list[str]:
    """The attributes of `mapper` that a change to the relationship writes, if it has this direction."""
    pairs = relationship.synchronize_pairs if relationship.direction.name == direction else ()
    return [mapper._columntoproperty[column].key for _, column in pairs if column in mapper._columntoproperty]


def _eager(mapper: Any, context: Any, path: Any) -> list[str]:
    """The relationships that a query certainly loads whole."""
    keys = []
    for each in mapper.relationships:
        loader = each._get_context_loader(context, path)
        if loader and loader.strategy:
            is_whole = "eager_from_alias" not in loader.local_opts and not loader._extra_criteria
            strategy = dict(loader.strategy).get("lazy")
        else:
            is_whole = (
                len(path.path) == 1
                and not context.compile_state.current_path.path
                and not each._is_self_referential
            )
            strategy = each.lazy
        keys += [each.key] * (
            is_whole and strategy in _EAGER and context.compile_state.compile_options._enable_eagerloads
        )
    return keys


def _refreshing(
    load: Callable[[Any], Any], under: list[Work], mapper: Any, context: Any, path: Any
) -> Callable[[Any], Any]:
    """Wraps the function that turns a row of one query into an object."""
    from sqlalchemy.exc import InvalidRequestError
    from sqlalchemy.orm.attributes import instance_state

    getters = path.get(context.compile_state.attributes, ("getters", mapper))
    columns, get_key = dict(getters["cached_populators"]["quick"]), getters["primary_key_getter"]
    session, eager = context.session, _eager(mapper, context, path)
    loaded = dict.fromkeys([*columns, *eager], next(progress.numbers))
    # A refresh that the application has asked for is left to SQLAlchemy.
    is_explicit = context.refresh_state is not None or context.populate_existing or mapper.always_refresh

    def load_row(row: Any) -> Any:
        known = (
            None
            if is_explicit
            else session.identity_map.get((mapper._identity_class, get_key(row), context.identity_token))
        )
        references: list[str] = []
        if (
            known is not None
            and _may_refresh(state := instance_state(known))
            and state.runid != context.runid
        ):
            references = _refresh(
                state, {key: get(row) for key, get in columns.items()}, under, context, eager
            )
        instance = load(row)
        if known is None and instance is not None:
            notes = vars(instance_state(instance))
            notes[_LOADED] = notes[_LOADED] | loaded if _LOADED in notes else loaded
            for key in loaded.keys() & notes[MISREAD] if MISREAD in notes else ():
                del notes[MISREAD][key]
        # They were loaded before, and async code could not load them when it follows them.
        for key in references:
            with session.no_autoflush, suppress(InvalidRequestError):
                getattr(instance, key)
        return instance

    return load_row


def _get_again(session: Any, instance: Any, token: object, work: Work) -> Any:
    """Returns what `Session.get` finds in the database, if the session's object may be outdated."""
    from sqlalchemy.orm.attributes import instance_state

    state = instance_state(instance)
    columns = (each.key for each in state.mapper.column_attrs if not each.deferred and each.key in state.dict)
    if not _may_refresh(state) or all(is_fresh(state, key, work) for key in columns):
        return instance
    # An async session can run no query outside its own methods, and a flush expects none.
    if session._flushing or (
        session.get_bind(state.mapper).dialect.is_async and not _hosts.in_async_session()
    ):
        return instance
    marked = _is_refreshing.set(True)
    try:
        with session.no_autoflush:
            return session.get(state.mapper, state.identity, identity_token=token)
    finally:
        _is_refreshing.reset(marked)


def install() -> None:
    from sqlalchemy.orm import Session, attributes, loading

    works, numbers = progress.works.get, progress.numbers
    read, look_up = attributes.InstrumentedAttribute.__get__, Session._identity_lookup
    process = vars(loading)["_instance_processor"]

    def get(self: Any, instance: Any, owner: Any = None) -> Any:
        # The common case is repeated here, because a second call would slow each read of an attribute.
        try:
            if instance is not None and self.impl.supports_population:
                if works():
                    instance._sa_instance_state.__dict__.setdefault(_READ, {})[self.key] = next(numbers)
                return instance.__dict__[self.key]
        except (AttributeError, KeyError):
            pass
        return read(self, instance, owner)

    @wraps(process)
    def instance_processor(
        entity: Any, mapper: Any, context: Any, result: Any, path: Any, *args: Any, **kw: Any
    ) -> Any:
        load = process(entity, mapper, context, result, path, *args, **kw)
        if not works() or not (under := _protecting()):
            return load
        snapshot = getattr(getattr(result.context, "root_connection", None), SNAPSHOT, None)
        return load if snapshot and snapshot.is_outdated else _refreshing(load, under, mapper, context, path)

    @wraps(look_up)
    def identity_lookup(self: Any, mapper: Any, key: Any, *args: Any, **kw: Any) -> Any:
        found = look_up(self, mapper, key, *args, **kw)
        # Following a reference starts no query.
        if (
            not works()
            or not isinstance(found, mapper.class_)
            or kw.get("lazy_loaded_from")
            or "passive" in kw
        ):
            return found
        if _is_refreshing.get():
            return None
        under = _protecting()
        return _get_again(self, found, kw.get("identity_token"), under[-1]) if under else found

    attributes.InstrumentedAttribute.__get__ = get  # type: ignore[method-assign]
    vars(loading)["_instance_processor"] = instance_processor
    Session._identity_lookup = identity_lookup  # type: ignore[method-assign,assignment]
