"""Follows the pages of a story as their reader would, and notes what each command prints."""

from __future__ import annotations

import difflib
import re
import textwrap
import time
from collections.abc import Iterator
from dataclasses import dataclass

from tests.guides.comparison import ID, OMISSION, align, shows_failure
from tests.guides.hosts import Host, Lan, open_lan
from tests.guides.stories import BEFORE, NOT_RUN, Story
from tests.guides.terminal import Result
from tests.host import manual
from tests.waiting import DEADLINE

GUIDES = manual.CHECKOUT / "docs/guide"
FILE_NAME = re.compile(r"# (\S+)\n")
"""A block that begins with such a comment is that file."""
ONLY_LOOKS = re.compile(
    r"(sudo )?novacron "
    r"(doctor|nodes|peers|pool$|vm exec|cluster .* --dry-run$|(\w+ )?(list|show|status)\b)"
)
"""These are repeated while their output differs, as a reader on a slow host would do."""


@dataclass
class Outcome:
    page: str
    block: manual.Block
    shown: manual.Prompted
    typed: str
    """The command, with this run's ids in place of those on the page."""
    result: Result

    def pairs(self) -> list[tuple[str, str]] | None:
        return align(self.shown.output, self.result.output, self.shown.command)

    def difference(self) -> str:
        """Empty if the command did what the page says."""
        if self.pairs() is not None and bool(self.result.status) == shows_failure(
            self.shown.output
        ):
            return ""
        lines = difflib.ndiff(self.shown.output.splitlines(), self.result.output.splitlines())
        title = f"{self.page}: `{self.shown.command}` exited with {self.result.status}"
        return "\n".join([title, *(line for line in lines if not line.startswith("?"))])

    def real(self) -> manual.Prompted:
        """The step as it went. What the page omits stays omitted, if the rest still fits."""
        output = self.result.output
        if (pairs := self.pairs()) is not None:
            output = "".join(f"{ours if OMISSION in ours else theirs}\n" for ours, theirs in pairs)
        return self.shown._replace(typed=self.typed, output=output)


def names(key: str, block: manual.Block, command: str) -> bool:
    """Whether a key of `BEFORE` or `NOT_RUN` is the heading, or the beginning of the command."""
    return key == block.heading or command.startswith(key)


def is_run(page: str, block: manual.Block, command: str) -> bool:
    return not any(names(key, block, command) for key in NOT_RUN.get(page, ()))


def _type(host: Host, page: str, block: manual.Block, step: manual.Prompted, typed: str) -> Outcome:
    return Outcome(page, block, step, typed, host.type(step._replace(typed=typed).command))


def follow_page(lan: Lan, page: str, patience_seconds: float) -> Iterator[Outcome]:
    ids: dict[str, str] = {}
    waiting = dict(BEFORE.get(page, {}))
    for block in manual.blocks((GUIDES / page).read_text()):
        if (file := FILE_NAME.match(block.text)) and is_run(page, block, file[0]):
            lan.host().write(file[1], block.text)
        for step in manual.steps(block):
            if not is_run(page, block, step.command):
                continue
            host = lan.host(step.prompt)
            for key in [key for key in waiting if names(key, block, step.command)]:
                for action in waiting.pop(key):
                    action(host) if callable(action) else host.run(action)
            typed = ID.sub(lambda id: ids.get(id[0], id[0]), step.typed)
            give_up = time.monotonic() + patience_seconds * bool(ONLY_LOOKS.match(step.command))
            while (outcome := _type(host, page, block, step, typed)).difference():
                if time.monotonic() > give_up:
                    break
                time.sleep(1)
            for ours, theirs in outcome.pairs() or [(step.output, outcome.result.output)]:
                ids.update(zip(ID.findall(ours), ID.findall(theirs), strict=False))
            yield outcome
    assert not waiting, f"{page} no longer has {[*waiting]}"


def follow(story: Story, patience_seconds: float = DEADLINE) -> Iterator[Outcome]:
    with open_lan() as lan:
        story.prepare(lan)
        for page in story.pages:
            yield from follow_page(lan, page, patience_seconds)


def assert_pages_hold(story: Story) -> None:
    """`python -m tests.guides --write PAGE` pastes the real output into a page that differs."""
    differences = []
    for outcome in follow(story):
        print(outcome.real(), end="")
        if difference := outcome.difference():
            print(difference)  # A later preparation may fail because of it.
            differences.append(difference)
    assert not differences, "\n\n".join(differences)


def paste(outcome: Outcome) -> None:
    """Replace a step of the page with its real course."""
    file, indent = GUIDES / outcome.page, outcome.block.indent
    old, new = (textwrap.indent(str(step), indent) for step in (outcome.shown, outcome.real()))
    text = file.read_text()
    for block in manual.blocks(text):
        start, end = block.span
        if block.heading == outcome.block.heading and outcome.shown in manual.steps(block):
            step = rf"(?m)^{re.escape(old)}(?= *[\w-]*\$ |\Z)"
            changed = re.sub(step, lambda _: new, text[start:end], count=1)
            file.write_text(text[:start] + changed + text[end:])
            return
