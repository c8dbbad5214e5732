"""Each protocol is written once. These tests look for what a second copy could not do without."""

from __future__ import annotations

import ast
import re
from typing import TypeGuard

import pytest

from tests.architecture.tree import product_sources, sources_with

MARKS = {
    "mountinfo": (r"/mountinfo\b|\[0-7\]\{3\}|\\\\040", "novacron/system/mountinfo.py"),
    "SFTP": (r"""["'][>!](?:IBI|LBL)["']|SSH_FXP|_OPENDIR\b|_READDIR\b""", "novacron/vm/sftp.py"),
    "NBD": (r"(?i)NBDMAGIC|IHAVEOPT|0x25609513|0x67446698|0x668E33EF", "novacron/vm/nbd_wire.py"),
    "NBD client": (r"REQUEST(?<!\wREQUEST)\.pack\(", "novacron/vm/storage/nbd.py"),
    "NBD server": (r"wire(?<!\wwire)\.REQUEST\.unpack\(", "novacron/vm/nbd_server.py"),
    "the proxy for etcd": (
        r'= "CONNECT"|b"CONNECT |b"Proxy-Authorization',
        "novacron/cluster/state/voters/proxy.py",
    ),
}
"""By protocol: a pattern that its code contains, and the one module that may contain it.

A pattern that starts with a letter is found many times faster than one that starts with a boundary.
"""


@pytest.mark.parametrize("protocol", MARKS)
def test_one_module_speaks_each_protocol(protocol: str) -> None:
    pattern, home = MARKS[protocol]
    assert [str(one) for one, text in product_sources().items() if re.search(pattern, text)] == [
        home
    ]


def test_one_loop_balances_vms_automatically() -> None:
    def files_with(word: str, pattern: str) -> list[str]:
        return [path.name for path, text in sources_with(word).items() if re.search(pattern, text)]

    assert files_with(".next_migration(", r"\b(?:Controller|Loop)\(") == ["automatic.py"]
    assert files_with("rebalance_after", r"settings\.rebalance_after\b") == ["fill_limit.py"]
    assert files_with("FillLimitPolicy(", r"\bFillLimitPolicy\(") == ["automatic.py"]


DELAY = re.compile(r"pause|delay|wait|backoff|retry|interval|seconds", re.IGNORECASE)
MAY_GROW = re.compile(r"\*\*|\*=|\b(?:2|2\.0|1\.5) \* |\* (?:2|2\.0|1\.5)\b")


def growing_delays(source: str) -> list[int]:
    """Return the lines that multiply a delay by a power, or set it to a multiple of itself."""
    products = (line for line in source.splitlines() if "*" in line)
    if not any(MAY_GROW.search(line) and DELAY.search(line) for line in products):
        return []  # Most files are spared the parser.
    return [node.lineno for node in ast.walk(ast.parse(source)) if _grows_a_delay(node)]


def _grows_a_delay(node: ast.AST) -> TypeGuard[ast.expr | ast.stmt]:
    match node:
        case ast.BinOp(delay, ast.Mult(), ast.BinOp(_, ast.Pow(), exponent)) | ast.BinOp(
            ast.BinOp(_, ast.Pow(), exponent), ast.Mult(), delay
        ):
            return not isinstance(exponent, ast.Constant) and bool(DELAY.search(_name(delay)))
        case ast.AugAssign(delay, ast.Mult()):
            return bool(DELAY.search(_name(delay)))
        case ast.Assign(targets, value):
            assigned = {_name(part) for target in targets for part in ast.walk(target)}
            return any(DELAY.search(name) for name in assigned & _multiplied(value))
    return False


def _multiplied(value: ast.expr) -> set[str]:
    return {
        _name(factor)
        for product in ast.walk(value)
        if isinstance(product, ast.BinOp) and isinstance(product.op, ast.Mult)
        for factor in (product.left, product.right)
    }


def _name(node: ast.AST) -> str:
    return getattr(node, "id", "") or getattr(node, "attr", "")


@pytest.mark.parametrize(
    ("line", "grows"),
    [
        ("pause = min(2 * pause, LONGEST)", True),
        ("timeout, self._backoff = 1, min(LONGEST, last._backoff * 1.5)", True),
        ("wait_seconds *= 2", True),
        ("sleep(RETRY_SECONDS * 2 ** (failures - 1))", True),
        ("microseconds = seconds * 10**6", False),
        ("deadline = now + 2 * pause", False),
        ("size *= 2  # after a pause", False),
    ],
)
def test_a_back_off_is_seen_in_each_usual_form(line: str, grows: bool) -> None:
    assert bool(growing_delays(line)) is grows


def test_every_back_off_comes_from_the_retry_module() -> None:
    sources = product_sources().items()
    found = {str(path): lines for path, text in sources if (lines := growing_delays(text))}
    assert list(found) == ["novacron/pacing/retry.py"], found
