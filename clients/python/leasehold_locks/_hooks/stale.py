"""Keeps an entity that SQLAlchemy loaded before a lock from overwriting a newer row."""

import json
from collections.abc import Iterator
from typing import Any

from .._transactions.progress import Work
from . import objects


def _is_mysql(bind: Any) -> bool:
    return bind.dialect.name in ("mysql", "mariadb")


def refuse_overwrites(session: Any) -> None:
    """Raises `StaleDataError` if a flush would write a column whose row has changed since it was loaded.

    An object whose changes were all made before the lock is left alone, because its last write may win.
    """
    from sqlalchemy.orm.exc import StaleDataError

    written: dict[Any, tuple[Work, set[str]]] = {}
    for changed in (*session._new, *session._dirty_states):
        work = vars(changed).get(objects.CHANGED)
        for state, key in _writes(changed) if work and work.is_open() else ():
            if state.key and state not in session._deleted:
                written.setdefault(state, (work, set()))[1].add(key)
    # Lock the rows in the order of a flush, so that two sessions do not deadlock.
    for state in sorted(written, key=_order):
        work, keys = written[state]
        if newer := _overwritten(session, state, keys, work):
            vars(state).pop(objects.REPLACED, None)
            raise StaleDataError(
                f"{state.class_.__name__} {state.identity} has values from before the lock `{work.name}`, "
                f"and would overwrite a newer `{newer}`; roll back, and query the object under the lock "
                "before you read it, or call session.refresh() on it there"
            )
        vars(state).pop(objects.CHANGED, None)


def _writes(state: Any) -> Iterator[tuple[Any, str]]:
    """Yields the state and the attribute of each column that the changes to an object write."""
    from sqlalchemy import inspect
    from sqlalchemy.sql import ClauseElement

    mapper = state.mapper
    for key in state.committed_state.keys() & mapper.column_attrs.keys():
        history = state.attrs[key].history
        # A result from an old value may equal the newer one, as after two sales, and still lose an update.
        added = history.added or (history.unchanged if key in objects.old_values(state) else ())
        # An expression such as `Stock.sold + 1` is computed from the newest row.
        if added and not isinstance(added[0], ClauseElement) and not hasattr(added[0], "__clause_element__"):
            yield state, key
    for key in state.committed_state.keys() & mapper.relationships.keys():
        relationship, (added, _, deleted) = mapper.relationships[key], state.attrs[key].history
        if added or deleted:
            yield from ((state, each) for each in objects.foreign_keys(relationship, mapper, "MANYTOONE"))
        for child in (inspect(each) for each in (*added, *deleted) if each is not None):
            yield from (
                (child, each) for each in objects.foreign_keys(relationship, child.mapper, "ONETOMANY")
            )


def _order(state: Any) -> tuple[str, str]:
    return state.mapper.base_mapper.class_.__name__, "".join(f"{each!s:>20}" for each in state.identity)


def _loaded(state: Any, keys: set[str], work: Work) -> dict[Any, list[tuple[str, Any, Any]]]:
    """Returns the attribute, column and value of each key that was loaded before the lock, by table."""
    from sqlalchemy import Column

    found: dict[Any, list[tuple[str, Any, Any]]] = {}
    old = objects.old_values(state)
    for key in sorted(key for key in keys if key in old or not objects.is_fresh(state, key, work)):
        _, unchanged, deleted = state.attrs[key].history
        loaded = [old[key]] if key in old else deleted or unchanged
        for column in state.mapper.column_attrs[key].columns if loaded else ():
            if isinstance(column, Column):
                found.setdefault(column.table, []).append((key, column, loaded[0]))
    return found


def _overwritten(session: Any, state: Any, written: set[str], work: Work) -> str | None:
    """Returns an attribute that is about to be written, and whose column has changed in the database."""
    from sqlalchemy import select

    mapper = state.mapper
    identity = {
        mapper.get_property_by_column(column): value
        for column, value in zip(mapper.primary_key, state.identity, strict=True)
    }
    for table, changes in _loaded(state, written, work).items():
        keys = {
            column: mapper.get_property_by_column(column) for column in mapper._pks_by_table.get(table, ())
        }
        if not keys or not set(keys.values()) <= identity.keys():
            continue
        if session.connection_callable:
            connection = session.connection_callable(mapper, state.obj())
        else:
            connection = session.connection(bind_arguments={"mapper": mapper.base_mapper})
        query = select(*(column for _, column, _ in changes))
        # A locking read sees the newest row, also under REPEATABLE READ. The UPDATE would lock it anyway.
        query = query.where(*(column == identity[key] for column, key in keys.items()))
        query = query.with_for_update(key_share=True)
        # If the row is gone, the flush raises the error itself.
        for (key, column, loaded), stored in zip(
            changes, connection.execute(query).first() or (), strict=False
        ):
            if not column.type.compare_values(loaded, stored) and _differs(
                connection, query, column, loaded, stored
            ):
                return key
            objects.note_fresh(state, [key])
            vars(state).get(objects.REPLACED, {}).pop(key, None)
    return None


def _differs(connection: Any, query: Any, column: Any, loaded: Any, stored: Any) -> bool:
    """Whether two unequal values differ for certain.

    A value that the session has written itself may be stored in another form, for example rounded.
    """
    from sqlalchemy import cast, types

    kind = column.type._type_affinity
    if loaded is None or stored is None:
        return not issubclass(kind, types.JSON) or types.JSON.NULL not in (loaded, stored)
    if issubclass(kind, types.JSON | types.ARRAY):
        return _as_json(loaded) != _as_json(stored)
    if type(loaded) is type(stored) and isinstance(loaded, str | bytes | int):
        return bool(loaded.rstrip(" ") != stored.rstrip(" ") if isinstance(loaded, str) else loaded != stored)
    if issubclass(kind, types.Float | types.Numeric) and isinstance(stored, float) and _is_mysql(connection):
        # MySQL returns a FLOAT with six digits, and MariaDB cannot cast to every such type.
        return stored not in (float(loaded), float(f"{float(loaded):.6g}"))
    rounded = types.Numeric, types.Float, types.Integer, types.DateTime, types.Date, types.Time
    if issubclass(kind, rounded) and connection.dialect.name != "sqlite":
        loaded = cast(loaded, column.type)
    elif not issubclass(kind, (*rounded, types.String, types.Boolean, getattr(types, "Uuid", types.String))):
        return False
    return connection.execute(query.where(column == loaded)).first() is None


def _as_json(value: object) -> object:
    return json.loads(json.dumps(value, default=str))
