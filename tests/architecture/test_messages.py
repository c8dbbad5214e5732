"""The page of messages is what the code can print."""

from __future__ import annotations

import re

import pytest

from tools.generate.messages import NAMES_OF_WORDS, PAGE, Message, messages, messages_in, rendered

SOURCE = """
LIMIT = 16
def listen(port, path, exc):
    why = f"pid {port.owner_pid} holds it"
    if port:
        raise PortTakenError(
            f"cannot listen on {port}", why=why, remedy="stop it " "or set api.port", key="api.port"
        )
    raise OtherError(f"cannot read {path.parent}", why=exc.strerror or str(exc), remedy=f"{LIMIT}")
def unrelated(text):
    log(text, key="x")
    raise OtherError(text, remedy=text)
"""


def test_a_message_is_read_from_the_call_that_makes_it() -> None:
    assert messages_in(SOURCE, "api") == {
        Message(
            "api",
            "cannot listen on ‹port›",
            "pid ‹pid› holds it",
            "stop it or set api.port",
            "api.port",
        ),
        Message("api", "cannot read ‹directory›", "…", "16", ""),
    }


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        ("args.name", "‹name›"),
        ("args.vm", "‹VM›"),
        ("machine.name", "‹VM›"),
        ("view['id']", "‹id›"),
        ("self._node_name", "‹node›"),
        ("format_size(free)", "‹size›"),
        ("', '.join(sorted(names))", "‹names›"),
        ("len(vms)", "‹number›"),
        ("format_count(len(vms), 'running VM')", "‹number› running VMs"),
        ("MAX_SNAPSHOTS", "‹limit›"),
        ("args.words", "…"),
        ("describe_holders(locks)", "…"),
    ],
)
def test_a_value_is_shown_as_a_word_and_never_as_its_variable(value: str, shown: str) -> None:
    [message] = messages_in(f'def f():\n raise E(f"cannot use {{{value}}}", remedy="wait")', "api")
    assert message.what == f"cannot use {shown}"


def test_the_page_has_only_the_chosen_words_as_placeholders() -> None:
    entries = PAGE.read_text().partition("\n## ")[2]
    assert {"VM", "node"} <= set(re.findall("‹(.*?)›", entries)) <= NAMES_OF_WORDS.keys()


def test_the_page_lists_every_message() -> None:
    assert PAGE.read_text() == rendered(), "run: make docs"


def test_every_message_says_what_to_do() -> None:
    assert not [message for message in messages() if not message.what or not message.remedy]
