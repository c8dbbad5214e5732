"""The calls of the interface, as the table of operations has them."""

from __future__ import annotations

from typing import Any, cast

from novacron.api.operations.operation import Services
from novacron.api.rest.call import PREFIX
from novacron.api.rest.openapi import build_document
from novacron.api.rest.router import Router
from novacron.security import Role, Rule
from novacron.security.access.policy import RULES

OPERATIONS = Router(cast(Services, None)).operations
ACTIONS = {(row.method, PREFIX + row.path): row.action for row in OPERATIONS}
PUBLIC = {call for call, action in ACTIONS.items() if RULES[action].role is Role.ANONYMOUS}
"""The calls that log people in, and so need no token."""


def rule_of(method: str, path: str) -> Rule:
    return RULES[ACTIONS[method, path]]


def described() -> dict[str, Any]:
    return build_document(OPERATIONS)
