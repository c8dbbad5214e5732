"""Dependency injection: constructs the components by the type hints of their constructors."""

from __future__ import annotations

import inspect
import types
import typing
from collections.abc import Iterable, Mapping
from typing import Any

from novacron.boot.graph import (
    DuplicateComponentError,
    Edges,
    GraphError,
    UnknownDependencyError,
    internal_edges,
    topological_order,
)
from novacron.component import Component, Criticality, Phase
from novacron.record import Record

PHASES = tuple(Phase)


class InjectionError(GraphError):
    """A constructor parameter has no provider."""

    code = "boot.graph.injection"


class ComponentDefinition(Record):
    """A constructed component and its place in the graph."""

    name: str
    phase: Phase
    criticality: Criticality
    requires: tuple[str, ...]
    wants: tuple[str, ...]
    component: Component

    @property
    def dependencies(self) -> tuple[str, ...]:
        """The names of the component's required and optional dependencies."""
        return self.requires + self.wants


def phase_edges(definitions: Iterable[ComponentDefinition], phase: Phase) -> Edges:
    """Return the dependencies among the components of one phase."""
    return internal_edges({one.name: one.dependencies for one in definitions if one.phase is phase})


def construct(
    components: Iterable[type[Component]],
    values: Mapping[Any, object],
    criticality: Mapping[str, Criticality | str] | None = None,
) -> list[ComponentDefinition]:
    """Validate the component graph, then construct each component, dependencies first.

    *values* maps a type to the object injected for parameters of exactly that type. *criticality*
    holds overrides by component name. GraphError is raised before anything is constructed.
    """
    classes: dict[str, type[Component]] = {}
    for cls in components:
        if cls.name in classes:
            raise DuplicateComponentError(
                f"component {cls.name} is registered twice",
                why=f"by {_qualified_class_name(classes[cls.name])} and by {_qualified_class_name(cls)}",
                remedy="rename one of the components",
            )
        classes[cls.name] = cls
    overrides = {name: Criticality(value) for name, value in (criticality or {}).items()}
    for name in overrides.keys() - classes.keys():
        raise UnknownDependencyError(
            f"boot.criticality names {name}",
            why="no such component is registered",
            remedy="use one of: " + ", ".join(sorted(classes)),
            key=f"boot.criticality.{name}",
        )
    registered = set(classes.values())
    known = {*registered, *values}
    parameters = {name: _injected_parameters(cls, known) for name, cls in classes.items()}
    requires, wants = {}, {}
    for name, hints in parameters.items():
        needed = [(kind, optional) for kind, optional in hints.values() if kind in registered]
        requires[name] = tuple(kind.name for kind, optional in needed if not optional)
        wants[name] = tuple(kind.name for kind, optional in needed if optional)
        for kind, _ in needed:
            _reject_later_phase_dependency(classes[name], kind)

    objects = dict(values)
    found = {}
    for name in topological_order({name: requires[name] + wants[name] for name in classes}):
        cls = classes[name]
        arguments = {key: objects.get(kind) for key, (kind, _) in parameters[name].items()}
        objects[cls] = component = cls(**arguments)
        rank = overrides.get(name, cls.criticality)
        found[name] = ComponentDefinition(
            name, cls.phase, rank, requires[name], wants[name], component
        )
    return [found[name] for name in classes]


def _type_hints(constructor: Any) -> dict[str, Any]:
    """Look up hints of the forms ``X`` and ``X | None``; compiling them takes 1 % of a boot."""
    names, hints = getattr(inspect.unwrap(constructor), "__globals__", {}), dict[str, Any]()
    for parameter, text in getattr(constructor, "__annotations__", {}).items():
        if parameter == "return":
            continue
        kind = names.get(text.removesuffix(" | None")) if isinstance(text, str) else None
        if not isinstance(kind, type):
            return typing.get_type_hints(constructor)
        hints[parameter] = kind | None if text.endswith(" | None") else kind
    return hints


def _injected_parameters(cls: type[Component], known: set[Any]) -> dict[str, tuple[Any, bool]]:
    """Return the constructor's injected parameters as name -> (type, is optional)."""
    try:
        hints = _type_hints(cls.__init__)
    except NameError as exc:
        raise InjectionError(
            f"cannot construct component {cls.name}",
            why=f"cannot resolve a type hint of its constructor: {exc}",
            remedy="import that type at run time, not only for type checkers",
        ) from exc
    found = {}
    for name, parameter in list(inspect.signature(cls.__init__).parameters.items())[1:]:
        if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            continue
        kind, optional = _strip_none(hints.get(name))
        if kind not in known and parameter.default is not parameter.empty:
            continue
        if kind not in known and not optional:
            raise InjectionError(
                f"cannot construct component {cls.name}",
                why=f"no provider of {_format_type_hint(kind)} for parameter {name}",
                remedy="register that component, provide that value, or make it `| None`",
            )
        found[name] = kind, optional
    return found


def _reject_later_phase_dependency(cls: type[Component], dependency: type[Component]) -> None:
    if PHASES.index(dependency.phase) > PHASES.index(cls.phase):
        raise GraphError(
            f"component {cls.name} (phase {cls.phase}) depends on {dependency.name}",
            why=f"{dependency.name} starts in the later phase {dependency.phase}",
            remedy="move one of the components to another phase",
        )


def _strip_none(hint: Any) -> tuple[Any, bool]:
    """Return ``(X, True)`` for the type hint ``X | None``, otherwise ``(hint, False)``."""
    if typing.get_origin(hint) in (typing.Union, types.UnionType):
        arguments = [a for a in typing.get_args(hint) if a is not type(None)]
        if len(arguments) == 1 and len(typing.get_args(hint)) == 2:
            return arguments[0], True
    return hint, False


def _qualified_class_name(component_class: type) -> str:
    return f"{component_class.__module__}.{component_class.__qualname__}"


def _format_type_hint(hint: Any) -> str:
    return getattr(hint, "__qualname__", None) or str(hint)
