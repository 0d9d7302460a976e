"""Makes a query in a lock's block return each row as it is now, also if the session has its object.

A session normally ignores the row of an object that it has. Notes on each object's state say when its
attributes were loaded, read and changed. They are taken only in a context that has a lock.
"""

import sys
from collections.abc import Callable, Hashable, Iterable
from contextlib import ExitStack, closing
from contextvars import ContextVar
from copy import deepcopy
from functools import wraps
from math import inf
from typing import Any, NamedTuple

from .. import _patching, _tasks
from .._transactions import progress
from .._transactions.progress import Work
from .._transactions.transaction import SNAPSHOT

# When each attribute was loaded and last read, the lock under which the object was changed, and a `_Replaced`
# for each column that a refresh has changed.
_LOADED, _READ, CHANGED, REPLACED = (
    f"_leasehold_{name}_{id(_patching)}" for name in ("loaded", "read", "changed", "replaced")
)
_EAGER = {"joined", False, "selectin", "subquery", "immediate"}

# The object that `Session.get` must not find in the session.
_hidden: ContextVar[object] = ContextVar("leasehold_locks.hidden", default=None)


class _Replaced(NamedTuple):
    old: object
    under: list[Work]
    # A read of the object after this time shows that the program works with the new values.
    time: float
    # A copy of the new value, if the old one can have been changed in place.
    new: object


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


def old_values(state: Any) -> dict[str, object]:
    """The values that a refresh has replaced, but from which the program may still compute a write."""
    if not (replaced := vars(state).get(REPLACED)):
        return {}
    read = max(vars(state).get(_READ, {}).values(), default=0)
    return {
        key: each.old
        for key, each in replaced.items()
        if read < each.time and any(map(Work.is_open, each.under))
    }


def _is_tracked(value: object) -> bool:
    """Whether SQLAlchemy sees each change to a value. A plain list or dictionary needs `flag_modified`."""
    return isinstance(value, Hashable) or hasattr(value, "_parents")


def note_flag(state: Any, key: str) -> None:
    """Brings back a value from before its refresh, if `flag_modified` cannot mean the new one."""
    replaced = vars(state)[REPLACED].pop(key, None)
    is_unread = (
        replaced and not _is_tracked(replaced.old) and vars(state).get(_READ, {}).get(key, 0) < replaced.time
    )
    if is_unread and state.manager[key].impl.is_equal(replaced.new, state.dict[key]) is True:
        state.dict[key] = replaced.old


def _is_replaceable(state: Any, key: str, work: Work) -> bool:
    is_expression = ("query_expression", True) in state.mapper._props[key].strategy_key
    # The block may have changed the value in place already.
    return not is_expression and (_is_tracked(state.dict.get(key)) or not _was_read(state, key, work))


def _refresh(state: Any, values: dict[str, Any], under: list[Work], context: Any) -> list[Any]:
    """Gives an earlier object the values of its row. Returns the references whose keys have changed."""
    own, mapper, work, changed = state.dict, state.mapper, under[-1], {}
    keys = [key for key in values if not is_fresh(state, key, work) and _is_replaceable(state, key, work)]
    for key in keys:
        if key in own and state.manager[key].impl.is_equal(own[key], values[key]) is not True:
            changed[key], own[key] = own[key], values[key]
    misread, references = {key for key in changed if _was_misread(state, key, under)}, []
    for reference in mapper.relationships if changed else ():
        if columns := changed.keys() & foreign_keys(reference, mapper, "MANYTOONE"):
            misread |= columns if _was_misread(state, reference.key, under) else set()
            references.append(reference)
    for key, old in changed.items():
        time = inf if key in misread else next(progress.numbers)
        vars(state).setdefault(REPLACED, {})[key] = _Replaced(
            old, under, time, None if _is_tracked(old) else deepcopy(own[key])
        )
    note_fresh(state, keys)
    if changed:
        state.manager.dispatch.refresh(state, context, set(changed))
    return references


def _reload(state: Any, relationship: Any) -> None:
    """Loads a relationship at once, because async code could not do so when it follows it."""
    from sqlalchemy.orm import attributes, collections

    note_fresh(state, [key := relationship.key])
    old = state.dict.pop(key)
    try:
        loader = relationship._get_strategy((("lazy", "select"),))
        value = loader._load_for_state(state, vars(attributes)["PASSIVE_OFF"])
        # An eager load that leads back to the object may have set it.
        if key in state.dict:
            value = (
                list(collections.collection_adapter(state.dict[key]))
                if relationship.uselist
                else state.dict[key]
            )
    finally:
        state.dict[key] = old
    if not relationship.uselist:
        attributes.set_committed_value(state.obj(), key, value)
    # The program may have a reference to the collection, so it must stay the same object.
    elif set(map(id, collection := collections.collection_adapter(old))) != set(map(id, value)):
        collection.clear_without_event()
        collection.append_multiple_without_event(value)


def foreign_keys(relationship: Any, mapper: Any, direction: str) -> list[str]:
    """The attributes of `mapper` that a change to the relationship writes, if it has this direction."""
    pairs = relationship.synchronize_pairs if relationship.direction.name == direction else ()
    return [mapper._columntoproperty[column].key for _, column in pairs if column in mapper._columntoproperty]


def _is_eager(relationship: Any, context: Any, path: Any) -> bool:
    """Whether a query would load all of this relationship for a new object."""
    loader = relationship._get_context_loader(context, path)
    if not (loader and loader.strategy):
        return relationship.lazy in _EAGER
    is_whole = "eager_from_alias" not in loader.local_opts and not loader._extra_criteria
    return is_whole and dict(loader.strategy).get("lazy") in _EAGER


def _refreshing(
    load: Callable[[Any], Any], under: list[Work], mapper: Any, context: Any, path: Any
) -> Callable[[Any], Any]:
    """Wraps the function that turns a row of one query into an object."""
    from sqlalchemy.orm.attributes import instance_state

    getters = path.get(context.compile_state.attributes, ("getters", mapper))
    columns, get_key = dict(getters["cached_populators"]["quick"]), getters["primary_key_getter"]
    session = context.session
    eager = [each for each in mapper.relationships if _is_eager(each, context, path)]
    loaded = dict.fromkeys([*columns, *(each.key for each in eager)], next(progress.numbers))
    # A refresh that the application has asked for is left to SQLAlchemy.
    is_explicit = context.refresh_state is not None or context.populate_existing or mapper.always_refresh
    # The row of a concrete subclass can have the key of another object. That class's own function follows it.
    is_mixed = any(each.concrete for each in mapper.self_and_descendants if each is not mapper)

    def load_anew(row: Any) -> Any:
        if (instance := load(row)) is not None and (not is_mixed or type(instance) is mapper.class_):
            notes = vars(instance_state(instance))
            notes[_LOADED] = notes[_LOADED] | loaded if _LOADED in notes else loaded
            for key in loaded.keys() & notes[REPLACED] if REPLACED in notes else ():
                del notes[REPLACED][key]
        return instance

    def load_row(row: Any) -> Any:
        known = session.identity_map.get((mapper._identity_class, get_key(row), context.identity_token))
        if known is None:
            return load_anew(row)
        if not _may_refresh(state := instance_state(known)) or state.runid == context.runid:
            return load(row)
        if is_mixed and (instance := load(row)) is not known:
            return instance
        outdated = _refresh(state, {key: get(row) for key, get in columns.items()}, under, context)
        outdated += [
            each
            for each in eager
            if each.direction.name != "MANYTOONE" and not is_fresh(state, each.key, under[-1])
        ]
        # MySQL allows no second query while it streams rows.
        outdated = [
            each for each in outdated if each.key in state.dict and not (context.yield_per and each.uselist)
        ]
        note_fresh(state, [each.key for each in eager])
        instance = load(row)
        with session.no_autoflush:
            for relationship in outdated:
                _reload(state, relationship)
            # The row lacks the columns of a subclass.
            if state.mapper is not mapper and not context.yield_per and _hidden.get() is not instance:
                session.get(state.mapper, state.identity, identity_token=context.identity_token)
        return instance

    return load_anew if is_explicit else load_row


def _may_be_outdated(session: Any, instance: Any) -> bool:
    from sqlalchemy.orm.attributes import instance_state

    # A flush expects no query, and an async session can run none outside its own methods.
    aio = sys.modules.get("sqlalchemy.ext.asyncio")
    if session._flushing or (aio and aio.async_session(session) and not _tasks.in_async_session()):
        return False
    state, under = instance_state(instance), _protecting()
    columns = [each.key for each in state.mapper.column_attrs if not each.deferred and each.key in state.dict]
    return bool(under) and _may_refresh(state) and not all(is_fresh(state, key, under[-1]) for key in columns)


def _get(get: Callable[..., Any], session: Any, *args: Any, **kwargs: Any) -> Any:
    """Repeats `Session.get` with a query if it has found an earlier object in the session."""
    instance = get(session, *args, **kwargs)
    if instance is None or not progress.works.get() or not _may_be_outdated(session, instance):
        return instance
    # Like the first call, this one flushes nothing, and leaves no transaction open.
    with session.no_autoflush, ExitStack() as stack:
        if not session.in_transaction():
            stack.enter_context(closing(session.begin()))
        stack.callback(_hidden.reset, _hidden.set(instance))
        return get(session, *args, **kwargs)


def install() -> None:
    from sqlalchemy.orm import Session, attributes, loading

    works, numbers, hidden = progress.works.get, progress.numbers, _hidden.get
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
    def identity_lookup(*args: Any, **kw: Any) -> Any:
        found = look_up(*args, **kw)
        return None if found is hidden() and "lazy_loaded_from" not in kw else found

    _patching.wrap(Session, "_get_impl", _get)
    attributes.InstrumentedAttribute.__get__ = get  # type: ignore[method-assign]
    vars(loading)["_instance_processor"] = instance_processor
    Session._identity_lookup = identity_lookup  # type: ignore[method-assign]
