"""Validates values against the part of JSON Schema that the OpenAPI document uses."""

from __future__ import annotations

import operator
import re
from collections.abc import Iterator
from typing import Any

import httpx

from novacron.api.operations.operation import match_path, split_node_prefix
from novacron.api.rest.call import PREFIX

_TYPES: dict[str, tuple[type, ...]] = {
    "null": (type(None),),
    "boolean": (bool,),
    "integer": (int,),
    "number": (int, float),
    "string": (str,),
    "array": (list,),
    "object": (dict,),
}
_LIMITS = {
    "minimum": ("number", operator.ge),
    "maximum": ("number", operator.le),
    "exclusiveMinimum": ("number", operator.gt),
    "exclusiveMaximum": ("number", operator.lt),
    "pattern": ("string", lambda value, pattern: re.search(pattern, value)),
    **{
        f"{end}{name}": (kind, lambda value, limit, holds=holds: holds(len(value), limit))
        for end, holds in (("min", operator.ge), ("max", operator.le))
        for name, kind in (("Length", "string"), ("Items", "array"), ("Properties", "object"))
    },
}
_ANNOTATIONS = {"title", "description", "default", "x-default", "format", "writeOnly"}


def resolved(document: dict[str, Any], part: dict[str, Any]) -> dict[str, Any]:
    if "$ref" not in part:
        return part
    _, _, section, name = part["$ref"].split("/")
    return document["components"][section][name]


def faults(document: dict[str, Any], schema: Any, value: Any, where: str = "") -> Iterator[str]:
    """Why *schema* does not admit *value*. A keyword that is unknown here fails the test."""
    if isinstance(schema, bool):
        yield from () if schema else (f"{where}: not declared",)
        return
    for keyword, given in schema.items():
        fits = True
        if keyword == "$ref":
            yield from faults(document, resolved(document, schema), value, where)
        elif keyword == "anyOf":
            fits = any(not any(faults(document, one, value)) for one in given)
        elif keyword == "not":
            fits = any(faults(document, given, value))
        elif keyword == "type":
            kinds = [given] if isinstance(given, str) else given
            fits = any(type(value) in _TYPES[kind] for kind in kinds)
        elif keyword in ("enum", "const"):
            fits = value in (given if keyword == "enum" else [given])
        elif keyword in _LIMITS:
            kind, holds = _LIMITS[keyword]
            fits = type(value) not in _TYPES[kind] or bool(holds(value, given))
        elif keyword == "required":
            fits = not isinstance(value, dict) or value.keys() >= set(given)
        elif keyword == "items":
            for item in value if isinstance(value, list) else ():
                yield from faults(document, given, item, f"{where}[]")
        elif keyword == "patternProperties":
            for name, member in value.items() if isinstance(value, dict) else ():
                for inner in (one for pattern, one in given.items() if re.search(pattern, name)):
                    yield from faults(document, inner, member, f"{where}.{name}")
        elif keyword == "propertyNames":
            for name in value if isinstance(value, dict) else ():
                yield from faults(document, given, name, f"{where}.{name}")
        elif keyword in ("properties", "additionalProperties"):
            for name, member in value.items() if isinstance(value, dict) else ():
                declared = name in schema.get("properties", ())
                if declared == (keyword == "properties"):
                    inner = given[name] if declared else given
                    yield from faults(document, inner, member, f"{where}.{name}")
        else:
            assert keyword in _ANNOTATIONS, keyword
        if not fits:
            yield f"{where}: {value!r:.200} breaks {keyword} {given!r:.200}"


def check_response(document: dict[str, Any], response: httpx.Response) -> None:
    """Status, media type and body of *response* must be what *document* says of its call."""
    request = response.request
    path = request.url.path.removeprefix(document["servers"][0]["url"].rstrip("/"))
    path, method = split_node_prefix(PREFIX, path)[1], request.method.lower()
    [call] = [
        calls[method]
        for template, calls in document["paths"].items()
        if method in calls and match_path(template, path) is not None
    ]
    status = str(response.status_code)
    if response.is_error and status not in call["responses"]:
        status = "default"
    media_type = response.headers["content-type"]
    schema = resolved(document, call["responses"][status])["content"][media_type]["schema"]
    if media_type.endswith("json"):
        assert not list(faults(document, schema, response.json())), path
