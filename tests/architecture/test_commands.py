"""Commands are declared in one way, print through one runner, and call operations that exist."""

from __future__ import annotations

import argparse
import ast
import re
from collections.abc import Callable, Iterator, Sequence
from functools import cache
from string import Formatter
from typing import get_args, get_type_hints

import pytest

from novacron import responses
from novacron.api import operations
from novacron.cli.calls import Call, Columns, Start
from novacron.cli.command import Command, Group
from novacron.cli.manual import subcommand_parsers
from novacron.cli.parser import build_parser, declarations
from tests.architecture.tree import ROOT, python_files

FRAME = {"command.py", "options.py", "parser.py"}
PARSER_BUILDERS = {
    *("add_parser", "add_subparsers", "add_argument", "add_argument_group"),
    *("add_mutually_exclusive_group", "set_defaults"),
}
OUTPUT_OPTIONS = {"json", "quiet"}
HTTP_METHODS = {"get", "post", "patch", "delete"}


@cache
def modules() -> dict[str, ast.Module]:
    return {
        "/".join(path.parts[2:]): ast.parse((ROOT / path).read_text())
        for path in python_files("novacron")
        if path.parts[1] == "cli"
    }


def offences(search: Callable[[ast.Module], Sequence[object]], allowed: set[str]) -> list[str]:
    assert allowed <= modules().keys()
    searched = {name: tree for name, tree in modules().items() if name not in allowed}
    return [f"{name}:{found}" for name, tree in searched.items() for found in search(tree)]


def parser_building(tree: ast.Module) -> list[int]:
    return sorted(
        node.lineno
        for node in ast.walk(tree)
        if isinstance(node, ast.Attribute) and node.attr in PARSER_BUILDERS
    )


def output_option_reads(tree: ast.Module) -> list[int]:
    lines = []
    for node in ast.walk(tree):
        match node:
            case (
                ast.Attribute(attr=name, ctx=ast.Load())
                | ast.Call(func=ast.Name(id="getattr"), args=[_, ast.Constant(value=name), *_])
                | ast.Subscript(value=ast.Call(ast.Name(id="vars")), slice=ast.Constant(value=name))
            ) if name in OUTPUT_OPTIONS:
                lines.append(node.lineno)
    return sorted(lines)


def test_only_the_frame_builds_parsers() -> None:
    planted = "actions.add_parser('x')\nadd = parser.add_argument\nflag('--x', 'help')"
    assert parser_building(ast.parse(planted)) == [1, 2]
    assert offences(parser_building, FRAME) == []


def test_only_the_runner_reads_json_and_quiet() -> None:
    planted = "args.json\nself._args.quiet\ngetattr(a, 'quiet', 0)\nvars(a)['json']\njson.dumps(x)"
    assert output_option_reads(ast.parse(planted)) == [1, 2, 3, 4]
    assert offences(output_option_reads, {"output/result.py"}) == []


def without_names(route: str) -> str:
    return re.sub(r"\{\w*\}", "{}", route)


@cache
def response_names() -> dict[str, str]:
    """The name of each operation's response type, by route."""
    rows = [
        method.row
        for group in operations._GROUPS
        for method in vars(group).values()
        if hasattr(method, "row")
    ]
    return {without_names(f"{row['method']} {row['path']}"): row["answer"] for row in rows}


def last_parameter_type(function: Callable[..., object]) -> str:
    types = [type for name, type in function.__annotations__.items() if name != "return"]
    return types[-1].removeprefix("responses.") if types else "nothing"


def braced(text: str) -> set[str]:
    return {name for _, name, _, _ in Formatter().parse(text) if name}


def mismatches(run: Call | Start, arguments: set[str]) -> Iterator[str]:
    """Yield what is wrong with the request of a command whose parser sets *arguments*."""
    named = braced(run.route) | braced(run.action or "")
    if isinstance(run.show, str):
        named |= braced(run.show) - ({"subject"} if isinstance(run, Start) else set())
    if named - arguments:
        yield "unknown argument"
    response = response_names().get(without_names(run.route))
    if response is None:
        yield "unknown route"
    elif isinstance(run, Start) and response != "TaskStarted":
        yield "no task"
    elif isinstance(run.show, Columns):
        member = get_type_hints(getattr(responses, response)).get(run.show.member)
        item = next(iter(get_args(member)), None)
        if item is None:
            yield "unknown member"
        elif run.show.row and last_parameter_type(run.show.row) != item.__name__:
            yield "wrong type"
        elif not run.show.row and set(run.show.headings) - get_type_hints(item).keys():
            yield "unknown column"
    elif callable(run.show):
        shown = "Task" if isinstance(run, Start) else response
        if last_parameter_type(run.show) != shown:
            yield "wrong type"


def commands(
    declared: Sequence[Command | Group], parent: argparse.ArgumentParser
) -> Iterator[tuple[Command, argparse.ArgumentParser]]:
    for one in declared:
        parser = subcommand_parsers(parent)[one.name]
        yield from commands(one.actions, parser) if isinstance(one, Group) else [(one, parser)]


def test_each_declared_route_is_an_operation_whose_response_the_command_renders() -> None:
    found = {
        parser.prog: list(
            mismatches(command.run, {*(one.dest for one in parser._actions), *parser._defaults})
        )
        for command, parser in commands(declarations(), build_parser())
        if isinstance(command.run, Call | Start)
    }
    assert {"novacron pool list", "novacron replica clone"} <= found.keys()
    assert {name: wrong for name, wrong in found.items() if wrong} == {}


def format_pool(args: argparse.Namespace, pool: responses.Pool) -> str:
    return pool["name"]


def pool_row(pool: responses.Pool) -> list[str]:
    return [pool["name"]]


@pytest.mark.parametrize(
    ("run", "wrong"),
    [
        (Call("POST /pools/{pool}/accept", format_pool), []),
        (Call("GET /pools", Columns("pools", "name", pool_row)), []),
        (Call("GET /pools/{pool}/accept", format_pool), ["unknown route"]),
        (Call("POST /pools/{name}/accept", "done"), ["unknown argument"]),
        (Call("POST /pools/{pool}/accept", "{subject} is done"), ["unknown argument"]),
        (Call("GET /pools", format_pool), ["wrong type"]),
        (Call("GET /pools", lambda args, response: ""), ["wrong type"]),
        (Call("GET /replicas", Columns("replicas", "name", pool_row)), ["wrong type"]),
        (Call("GET /pools", Columns("pool", "name")), ["unknown member"]),
        (Call("GET /pools", Columns("pools", "name colour")), ["unknown column"]),
        (Start("POST /pools/{pool}/accept", "done"), ["no task"]),
        (Start("DELETE /trash/{pool}", format_pool), ["wrong type"]),
    ],
)
def test_the_check_of_routes_finds_each_mismatch(run: Call | Start, wrong: list[str]) -> None:
    assert list(mismatches(run, {"pool"})) == wrong


def literal_route(node: ast.AST | None) -> str | None:
    """Return a written route, or that of a client's call if the source spells out its path."""
    match node:
        case ast.Constant(value=str(text)) if re.fullmatch(r"(GET|POST|PATCH|DELETE) /\S+", text):
            return without_names(text)
        case ast.Call(func=ast.Attribute(value=client, attr=method), args=[path, *_]) if (
            method in HTTP_METHODS
            and re.search(r"(client|follower|client_for\(.*\))$", ast.unparse(client))
            and isinstance(path, ast.Constant | ast.JoinedStr)
        ):
            parts = path.values if isinstance(path, ast.JoinedStr) else [path]
            text = "".join(one.value if isinstance(one, ast.Constant) else "{}" for one in parts)
            # A value that is not a whole segment is a query, and a leading one may be any path.
            text = re.sub(r"(?<!/)\{\}$", "", text.partition("?")[0])
            return None if text[:1] in ("", "{") else f"{method.upper()} /{text}"
    return None


def wrong_calls(tree: ast.Module) -> list[int]:
    """The lines that call no operation, or give its response a type that it does not have."""
    lines = []
    for node in ast.walk(tree):
        if (route := literal_route(node)) and not responses_at(route):
            lines.append(node.lineno)
        elif isinstance(node, ast.AnnAssign) and (route := literal_route(node.value)):
            claimed = re.findall(r"responses\.(\w+)", ast.unparse(node.annotation))
            if not any(
                fields(one) <= fields(real) for one in claimed for real in responses_at(route)
            ):
                lines.append(node.lineno)
    return sorted(set(lines))


def responses_at(route: str) -> list[str]:
    """The responses of the operations that *route* may name; a value may also be a fixed segment."""
    pattern = re.escape(route).replace(r"\{\}", "[^/]+")
    exact = response_names().get(route)
    return (
        [exact] if exact else [v for k, v in response_names().items() if re.fullmatch(pattern, k)]
    )


def fields(name: str) -> set[tuple[str, str]]:
    return {(field, str(type)) for field, type in get_type_hints(getattr(responses, name)).items()}


def test_the_calls_in_functions_reach_operations_and_are_typed_as_their_responses() -> None:
    planted = [
        "client.get('puddles')",
        "found: responses.Pool = client_for(args).get(f'pools?{query}')",
        "found: Mapping[str, Any] = runner.client.get('pools')",
        "Start('DELETE /puddles/{name}', 'done')(args)",
        "found: responses.Pool = client.post(f'pools/{name}/accept', None)",
        "found: responses.TrashList = client.get('cluster/trash')",
    ]
    assert wrong_calls(ast.parse("\n".join(planted))) == [1, 2, 3, 4]
    assert offences(wrong_calls, set()) == []
