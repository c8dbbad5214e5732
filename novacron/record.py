"""Immutable values with named fields, for modules that every boot imports.

:class:`typing.NamedTuple` compiles source text for each class: 0.14 ms, and a boot defines fifty, 2
% of its time to READY. Record compiles nothing, but takes a little longer per instance.
"""

from __future__ import annotations

from collections.abc import Mapping
from operator import itemgetter
from typing import Any, ClassVar, NoReturn, Self, dataclass_transform


@dataclass_transform(frozen_default=True)
class Record(tuple[Any, ...]):
    """A named tuple of its non-ClassVar annotations. A missing or unknown field is a TypeError."""

    __slots__ = ()
    _fields: ClassVar[tuple[str, ...]] = ()
    _defaults: ClassVar[dict[str, Any]] = {}

    def __init_subclass__(cls) -> None:
        own = cls.__dict__
        # Not from own["__annotations__"]: Python 3.14 has that only in modules that use PEP 563.
        cls._fields = tuple(
            name
            for name, kind in cls.__annotations__.items()
            if not (isinstance(kind, str) and kind.startswith("ClassVar"))
        )
        cls._defaults = {name: own[name] for name in cls._fields if name in own}
        for index, name in enumerate(cls._fields):
            setattr(cls, name, property(itemgetter(index)))

    def __new__(cls, *values: Any, **named: Any) -> Self:
        if named or len(values) != len(cls._fields):
            return tuple.__new__(cls, cls._arrange(values, named))
        return tuple.__new__(cls, values)

    @classmethod
    def _arrange(cls, values: tuple[Any, ...], named: dict[str, Any]) -> list[Any]:
        """Merge positional, named and default values into a list in the record's field order."""
        found = list(values)
        for name in cls._fields[len(values) :]:
            if name in named:
                found.append(named.pop(name))
            elif name in cls._defaults:
                found.append(cls._defaults[name])
            else:
                raise TypeError(f"{cls.__name__} is missing the field {name}")
        if named or len(found) != len(cls._fields):
            raise TypeError(f"{cls.__name__} only has the fields {', '.join(cls._fields)}")
        return found

    @classmethod
    def _read(cls, values: Mapping[str, Any]) -> Self:
        """Build a record from another release's data, ignoring unknown fields. Raises TypeError."""
        return cls(**{name: values[name] for name in cls._fields if name in values})

    def __setattr__(self, name: str, value: object) -> NoReturn:
        raise AttributeError(f"{type(self).__name__} is immutable")

    def _replace(self, **changes: Any) -> Self:
        """Return a copy with the fields in *changes* replaced."""
        return type(self)(**{**self._asdict(), **changes})

    def _asdict(self) -> dict[str, Any]:
        """Return the fields by name."""
        return dict(zip(self._fields, self, strict=True))

    def __repr__(self) -> str:
        fields = ", ".join(f"{name}={value!r}" for name, value in self._asdict().items())
        return f"{type(self).__name__}({fields})"
