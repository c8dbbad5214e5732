"""The commands of the manual, so that the tests run what operators read."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

CHECKOUT = Path(__file__).parents[2]
GUIDE = "docs/guide/install.md"
UPGRADE_GUIDE = "docs/guide/upgrade.md"
REFERENCE = "docs/reference/installation.md"
INSTALLATION = (GUIDE, REFERENCE, "docs/guide/reverse-proxy.md", "docs/guide/without-package.md")
"""Only installed hosts follow these pages."""
FOLLOWED = (*INSTALLATION, "docs/guide/first-vm.md", "docs/guide/removing-hosts.md")
COMMAND = re.compile(r"^    ((?![\w-]+:)\S.*)$", re.MULTILINE)
"""An indented line, unless it is YAML."""
BLOCK = re.compile(
    r"^##+ (?P<heading>[^\n]*)$"
    r"|^(?P<indent> *)```(?P<language>\w*)\n(?P<fenced>.*?)^ *```$"
    r"|(?P<indented>(?:^    [^\n]*\n)+)",
    re.MULTILINE | re.DOTALL,
)
PROMPT = re.compile(r"^([\w-]*)\$ ((?:.*\\\n)*.*)\n", re.MULTILINE)


class Block(NamedTuple):
    heading: str
    language: str
    """Empty for an indented block."""
    text: str
    span: tuple[int, int]
    """Where the page has *text*, with *indent* before each line."""
    indent: str = ""


class Prompted(NamedTuple):
    """A line of a `console` block that begins with `$ ` or `HOST$ `, and the lines below it."""

    prompt: str
    typed: str
    output: str

    @property
    def command(self) -> str:
        return re.sub(r"\\\n *", "", self.typed)

    def __str__(self) -> str:
        return f"{self.prompt}$ {self.typed}\n{self.output}"


def blocks(text: str) -> Iterator[Block]:
    heading = ""
    for found in BLOCK.finditer(text):
        if found["heading"]:
            heading = found["heading"]
        elif found["indented"]:
            yield Block(heading, "", found["indented"], found.span())
        else:
            content = re.sub(rf"(?m)^{found['indent']}", "", found["fenced"])
            yield Block(heading, found["language"], content, found.span("fenced"), found["indent"])


def steps(block: Block) -> list[Prompted]:
    if block.language != "console":
        return []
    before, *parts = PROMPT.split(block.text)
    assert not before, f"a console block begins with a prompt, not with {before!r}"
    return [Prompted(*parts[start : start + 3]) for start in range(0, len(parts), 3)]


def commands(text: str) -> list[str]:
    """Those in indented and in console blocks."""
    found: list[str] = []
    for block in blocks(text):
        plain = [] if block.language else COMMAND.findall(block.text)
        found += plain or [step.command for step in steps(block)]
    return found


def section(page: str, heading: str) -> str:
    _, text = (CHECKOUT / page).read_text().split(f"\n## {heading}\n")
    return text.partition("\n## ")[0]


def prompted(page: str, heading: str) -> list[Prompted]:
    """The steps in the console blocks of a section."""
    return [step for block in blocks(section(page, heading)) for step in steps(block)]


def sections(checkout: Path = CHECKOUT, page: str = GUIDE) -> dict[str, list[str]]:
    """The commands under each heading that has some."""
    _, *parts = re.split(r"^## (.*)$", (checkout / page).read_text(), flags=re.MULTILINE)
    found = zip(parts[::2], map(commands, parts[1::2]), strict=True)
    return {heading: lines for heading, lines in found if lines}


def installation_steps(
    checkout: Path = CHECKOUT, pages: tuple[str, ...] = FOLLOWED
) -> dict[str, list[str]]:
    """The sections of *pages*, by their headings without numbers. Up to 0.2.0, GUIDE had all."""
    return {
        re.sub(r"^\d+\. ", "", heading): lines
        for page in pages
        if (checkout / page).exists()
        for heading, lines in sections(checkout, page).items()
    }


def joining_commands() -> list[str]:
    """Those that build a cluster, each with a comment that names its host."""
    headings = "2. Create the cluster", "3. Join the other hosts"
    found = [step for heading in headings for step in prompted("docs/guide/cluster.md", heading)]
    return [f"{step.command} # on {step.prompt}" for step in found]


def host_commands(heading: str, checkout: Path = CHECKOUT, page: str = "") -> list[str]:
    """Those for a host. Hosts have no network and no compiler: `builds.py` runs the `make` lines."""
    found = sections(checkout, page) if page else installation_steps(checkout)
    return [line for line in found[heading] if not line.startswith("make ")]


def command_in(guide: str, beginning: str) -> str:
    """The first such command of another guide."""
    lines = commands((CHECKOUT / "docs/guide" / guide).read_text())
    return next(line for line in lines if line.removeprefix("sudo ").startswith(beginning))


def build_command(heading: str, checkout: Path = CHECKOUT) -> str:
    [command] = [line for line in installation_steps(checkout)[heading] if line.startswith("make ")]
    return command
