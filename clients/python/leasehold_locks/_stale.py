"""Keeps an entity that SQLAlchemy loaded before a lock from overwriting a newer row."""

import json
from typing import Any, NamedTuple

from . import _hosts
from ._progress import Work

_KNOWN = f"_leasehold_entities_{id(_hosts)}"


class _Known(NamedTuple):
    """What a session knew when it was first used under a lock."""

    granted: int
    states: set[Any]
    # Whether it had begun a transaction on MySQL, whose later queries may read a snapshot from that time.
    has_snapshot: bool
    # The attributes that have passed the comparison, and whose values are therefore from under the lock.
    compared: set[tuple[Any, str]]


def note_use(session: Any, under: list[Work]) -> _Known | None:
    if not (granted := max((work.granted for work in under if work.keeps), default=0)):
        return None
    known: _Known | None = vars(session).get(_KNOWN)
    if known is None or known.granted < granted:
        states = {state for state in session.identity_map.all_states() if not state.expired}
        binds = getattr(session.get_transaction(), "_connections", ())
        has_snapshot = any(map(_is_mysql, binds))
        known = vars(session)[_KNOWN] = _Known(granted, states, has_snapshot, set())
    return known


def _is_mysql(bind: Any) -> bool:
    return bind.dialect.name in ("mysql", "mariadb")


def note_attached(session: Any, state: Any) -> None:
    if known := vars(session).get(_KNOWN):
        known.states.add(state)


def refuse_overwrites(session: Any, under: list[Work]) -> None:
    """Raises `StaleDataError` if a flush would write a column whose row has changed since it was loaded."""
    from sqlalchemy.orm.exc import StaleDataError

    if not (known := note_use(session, under)) or not (known.states or known.has_snapshot):
        return
    states = [each for each in session._dirty_states if each.key and each not in session._deleted]
    # Lock the rows in the order of a flush, so that two sessions do not deadlock.
    for state in sorted(states, key=_order):
        if (known.has_snapshot or state in known.states) and (changed := _overwritten(session, state, known)):
            raise StaleDataError(
                f"{state.class_.__name__} {state.identity} has values from before the lock "
                f"`{under[-1].name}`, and would overwrite a newer `{changed}`; roll back, and "
                "load the object under the lock, or call session.refresh() on it there"
            )


def _order(state: Any) -> tuple[str, str]:
    return state.mapper.base_mapper.class_.__name__, "".join(f"{each!s:>20}" for each in state.identity)


def _written(state: Any, known: _Known) -> dict[Any, list[tuple[str, Any, Any]]]:
    """Returns the attribute, the column and the loaded value of each change, by table."""
    from sqlalchemy import Column
    from sqlalchemy.sql import ClauseElement

    found: dict[Any, list[tuple[str, Any, Any]]] = {}
    for key in state.committed_state.keys() & state.mapper.column_attrs.keys():
        if (state, key) in known.compared:
            continue
        added, _, deleted = state.attrs[key].history
        # An expression such as `Stock.sold + 1` is computed from the newest row.
        if added and (isinstance(added[0], ClauseElement) or hasattr(added[0], "__clause_element__")):
            continue
        for column in state.mapper.column_attrs[key].columns if deleted else ():
            if isinstance(column, Column):
                found.setdefault(column.table, []).append((key, column, deleted[0]))
    return found


def _overwritten(session: Any, state: Any, known: _Known) -> str | None:
    """Returns an attribute that is about to be written, and whose column has changed in the database."""
    from sqlalchemy import select

    mapper = state.mapper
    identity = {
        mapper.get_property_by_column(column): value
        for column, value in zip(mapper.primary_key, state.identity, strict=True)
    }
    for table, changes in _written(state, known).items():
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
            known.compared.add((state, key))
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
