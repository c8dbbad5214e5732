"""A Pydantic model of each type in :mod:`novacron.responses`, under the same name.

The OpenAPI document, the proto file and the tests' validation use them. Serving a call does not.
"""

from __future__ import annotations

import typing
from functools import cache
from types import NoneType, UnionType
from typing import Annotated, Any, NotRequired, Union, get_args, get_origin

from pydantic import BaseModel, ConfigDict, Field, create_model

from novacron import responses
from novacron.responses.fields import OPEN_ENDED, Default
from novacron.vm.settings import SETTINGS


def __getattr__(name: str) -> type[BaseModel]:
    if not typing.is_typeddict(response := getattr(responses, name, None)):
        raise AttributeError(f"no response is called {name}")
    return _build_model(response)


@cache
def _build_model(response: type) -> type[BaseModel]:
    declared = dict(response.__annotations__)
    fields: dict[str, Any] = {}
    for settings, listed in ((responses.OtherSettings, False), (responses.ListedSettings, True)):
        if settings.__annotations__.keys() <= declared.keys():
            fields |= setting_fields(listed=listed)
            for name in settings.__annotations__:
                del declared[name]
    for name, hint in declared.items():
        fields[name] = (_with_models(hint), _default(hint))
    config = ConfigDict(extra="allow" if response in OPEN_ENDED else "forbid", strict=True)
    return create_model(response.__name__, __doc__=response.__doc__, __config__=config, **fields)


def setting_fields(*, listed: bool) -> dict[str, Any]:
    """Return the fields of the VM settings that lists show (*listed*), or of the remaining ones."""
    fields = {}
    for name, one in SETTINGS.items():
        if one.setting.listed != listed:
            continue
        kind, default = one.type, one.default
        if get_origin(kind) is tuple:
            kind, default = list[get_args(kind)[0]], list(default)  # type: ignore[misc]
        field_default = ... if one.setting.in_every_release else default
        fields[name] = (kind, Field(field_default, description=one.setting.in_view))
    return fields


def _with_models(hint: Any) -> Any:
    """Return *hint* with a model in place of each response, and a Field of each description."""
    origin, parts = get_origin(hint), get_args(hint)
    if origin is NotRequired:
        return _with_models(parts[0])
    if origin is Annotated:
        return Annotated[_with_models(parts[0]), Field(description=parts[1])]
    if origin in (list, dict, Union, UnionType):
        return (Union if origin is UnionType else origin)[tuple(map(_with_models, parts))]
    return _build_model(hint) if typing.is_typeddict(hint) else hint


def _default(hint: Any) -> object:
    """Return the value that stands for an absent field, or ``...`` if the field is required."""
    if get_origin(hint) is not NotRequired:
        return ...
    [kind] = get_args(hint)
    if get_origin(kind) is Annotated:
        kind, *_, last = get_args(kind)
        if isinstance(last, Default):
            return last.value
    return None if NoneType in get_args(kind) else kind()
