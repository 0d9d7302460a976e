"""Lock names and job keys that depend on a function's arguments."""

import inspect
import re
from collections.abc import Iterator, Mapping, Sequence
from string import Formatter
from typing import Any

from . import _checks

_ADDRESS = re.compile(r"(?: at |@ ?)0x[0-9a-fA-F]{6,16}\b")


class Template(Formatter):
    """A format string whose fields are parameters of a function."""

    def __init__(self, text: str, signature: inspect.Signature) -> None:
        self._text = text
        # Annotations may be impossible to pickle.
        parameters = [each.replace(annotation=each.empty) for each in signature.parameters.values()]
        self._signature = inspect.Signature(parameters)
        self._keywords = next((each.name for each in parameters if each.kind is each.VAR_KEYWORD), None)
        self._fields = set(self._parse_fields(text))
        for field in self._fields - signature.parameters.keys():
            if not (self._keywords and field.isidentifier()):
                known = ", ".join(f"{{{name}}}" for name in signature.parameters) or "none"
                raise ValueError(
                    f"{text!r} has the field {{{field}}}, which is no parameter of the function; "
                    f"use its parameters ({known}), and write a literal brace twice"
                )

    def _parse_fields(self, text: str) -> Iterator[str]:
        try:
            parts = list(self.parse(text))
        except ValueError as error:
            raise ValueError(f"{text!r} is no valid template: {error}; write a literal brace twice") from None
        for _, field, specification, _ in parts:
            if field is not None:
                yield re.split(r"[.\[]", field)[0]
                yield from self._parse_fields(specification or "")

    def render(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> str:
        """Fills in the arguments of one call. It raises `TypeError` if the function would not accept them."""
        return self.vformat(self._text, (), self._bind(args, kwargs))

    def render_key(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> str:
        """Renders a job's key. It refuses values that would give different work the same key."""
        values = self._bind(args, kwargs)
        fields = [field for _, field, _, _ in self.parse(self._text) if field is not None]
        parts = [part for field in fields for part in _parts(self.get_field(field, (), values)[0])]
        if parts and all(part is None for part in parts):
            raise TypeError(
                f"every field of the key {self._text!r} is None, so all such calls would count as the same "
                "work; pass a value that identifies the work"
            )
        if arrays := [type(part).__name__ for part in parts if _is_array(part)]:
            raise TypeError(
                f"a {arrays[0]} in the key {self._text!r} may be abbreviated in its text, so different work "
                "could get the same key; pass a hash of its content"
            )
        return self.vformat(self._text, (), values)

    def _bind(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
        bound = self._signature.bind(*args, **kwargs)
        bound.apply_defaults()
        values = {**(bound.arguments[self._keywords] if self._keywords else {}), **bound.arguments}
        if missing := self._fields - values.keys():
            raise TypeError(f"{self._text!r} needs the keyword argument {min(missing)!r}; pass it")
        return values

    def get_field(self, field_name: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Refuses a value whose text differs between processes, which would then not exclude each other."""
        value, key = super().get_field(field_name, args, kwargs)
        cls: Any = type(value)
        has_no_text = all(
            getattr(cls, m) is getattr(object, m) for m in ("__format__", "__str__", "__repr__")
        )
        if has_no_text or isinstance(value, set | frozenset):
            raise TypeError(
                f"{{{field_name}}} in {self._text!r} is a {cls.__name__}, whose text differs between "
                f"processes; use a stable value, such as {{{field_name}.id}}"
            )
        return value, key

    def convert_field(self, value: Any, conversion: str | None) -> Any:
        converted = super().convert_field(value, conversion)
        return value if conversion is None else self._check(value, converted)

    def format_field(self, value: Any, format_spec: str) -> str:
        return self._check(value, format(value, format_spec))

    def _check(self, value: object, text: str) -> str:
        """Returns `text`, the formatted `value`, or raises `TypeError` if it contains a memory address.

        It looks for the address of `value` itself, and for any address in Python's usual form, `at 0x...`. A
        str, bytes or int is not checked, because its text is the caller's data.
        """
        if not isinstance(value, str | bytes | int) and (
            f"{id(value):x}" in text.lower() or re.search(rf"\b{id(value)}\b", text) or _ADDRESS.search(text)
        ):
            raise TypeError(
                f"a {type(value).__name__} in {self._text!r} has a memory address in its text, which differs "
                "between processes; use a stable attribute of it, such as its `id` or `name`"
            )
        return text


class NameTemplate(Template):
    """The template of a lock's name, which also checks for collections among its values.

    A name that contains a collection looks as if it locked each item, but it is one lock. A job's key cannot
    be misread in that way, so `render_key` has no such check.
    """

    def _check(self, value: object, text: str) -> str:
        text = super()._check(value, text)
        _checks.collection_in_name(value, self._text)
        return text


def _parts(value: object) -> Iterator[object]:
    """Yields the value, or the values in it if it is a built-in container that has any."""
    if isinstance(value, tuple | list | dict) and value:
        for item in value.items() if isinstance(value, dict) else value:
            yield from _parts(item)
    else:
        yield value


def _is_array(value: object) -> bool:
    """Recognizes the arrays and tables of NumPy, pandas, Polars and the like, but not their scalars."""
    cls = type(value)
    return (hasattr(cls, "ndim") or hasattr(cls, "__array__")) and getattr(value, "ndim", 1) != 0
