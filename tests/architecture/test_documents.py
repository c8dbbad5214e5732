"""What the documents promise exists."""

from __future__ import annotations

import re
import tomllib
from collections import Counter
from functools import cache
from itertools import pairwise
from pathlib import Path

import pytest

from tests.architecture.tree import ROOT, files
from tools.manual import contents

LINK = re.compile(r"!?\[[^\]]*\]\(([^)\s]+)(?:\s+\"[^\"]*\")?\)")
FENCE = re.compile(r"^(```|~~~).*?^\1", re.MULTILINE | re.DOTALL)
CODE = re.compile(r"(?s:```.*?```)|`[^`\n]+`|^    [^\n]*$", re.MULTILINE)
ADR = re.compile(r"(\d{4})-[a-z0-9]+(?:-[a-z0-9]+)*\.md")
ADR_SECTIONS = ["Context", "Decision", "Measured", "Different from the design"]
GENERATED_PAGE = re.compile(r"# .*\n\nGenerated (by|from) ")
SOURCE_FILE = re.compile(r"[\w/.-]*\w\.(py|pyi|c|h|js)")
MODULE = re.compile(r"(novacron|bench|tests|guest|tools)(\.\w+)+")
NOT_A_SOURCE = re.compile(
    r"^(Python\.h|create\.py)$|\.(v?\d+|db|fish|img|json|log|proto|qcow2|service|yaml)\b(?!\.py)"
    r"|^novacron\.cluster\.(agent|apply|vms)$"
)
"""Names that only look like ours: a system header, an example, data files, units, the gRPC package
and Ansible's plugins."""
MAX_PAGE_WORDS = 1_800
TUNING_LOG = re.compile(
    r"""\bgoals?\b
    | \b(was|were)\s+(not\s+)?tried\b
    | \b(was|were)\s+not\s+kept\b
    | \bwe\s+tried\b
    | \[missed\] | [|,]\ *missed\ *\|
    | ^\#+\ (profile|where\ the\ time\ goes)$
    """,
    re.IGNORECASE | re.MULTILINE | re.VERBOSE,
)
"""Not "missed", "attempt" or "profile" alone: nodes miss heartbeats, and Ceph has profiles."""

DOCUMENTS = [path for path in files() if path.suffix == ".md"]


@cache
def anchors(text: str) -> set[str]:
    """The anchors of a page's headings, built as repository browsers build them."""
    found: set[str] = set()
    for heading in re.findall(r"^#+\s+(.*?)\s*#*$", FENCE.sub("", text), re.MULTILINE):
        plain = re.sub(r"\[([^\]]*)\]\([^)]*\)", r"\1", heading).lower()
        base = re.sub(r"[^\w\- ]", "", plain).replace(" ", "-")
        name, number = base, 0
        while name in found:
            number += 1
            name = f"{base}-{number}"
        found.add(name)
    return found


@cache
def read_page(file: Path) -> str:
    return file.read_text()


def broken_links(page: Path, text: str) -> list[str]:
    """Links of *page* that lead to no file, or to no heading in it."""
    broken = []
    for target in LINK.findall(re.sub(r"`[^`\n]*`", "", FENCE.sub("", text))):
        if re.match(r"[a-z]+:", target):
            continue
        name, _, anchor = target.partition("#")
        file = ROOT / page.parent / name
        if name and not file.exists():
            broken.append(target)
            continue
        headings = text if not name else read_page(file) if file.suffix == ".md" else None
        if anchor and headings is not None and anchor not in anchors(headings):
            broken.append(target)
    return broken


@pytest.mark.parametrize("page", DOCUMENTS, ids=str)
def test_every_link_leads_somewhere(page: Path) -> None:
    assert not broken_links(page, (ROOT / page).read_text())


def test_a_broken_link_is_noticed() -> None:
    text = (
        "# Top\n[a](missing.md) [b](#top) [c](#bottom) [d](https://example.org)\n```\n[e](x)\n```\n"
    )
    assert broken_links(Path("README.md"), text) == ["missing.md", "#bottom"]


def test_every_page_can_be_reached_from_the_index() -> None:
    reached: set[Path] = set()
    waiting = [Path("README.md")]
    while waiting:
        page = waiting.pop()
        if page in reached or not (ROOT / page).is_file():
            continue
        reached.add(page)
        for target in LINK.findall((ROOT / page).read_text()):
            name = target.partition("#")[0]
            if name.endswith(".md") and ":" not in name:
                waiting.append((ROOT / page.parent / name).resolve().relative_to(ROOT))
            elif name.endswith("/") and (ROOT / page.parent / name).is_dir():
                folder = (ROOT / page.parent / name).resolve().relative_to(ROOT)
                waiting += [other for other in DOCUMENTS if other.parent == folder]
    assert not {page for page in DOCUMENTS if page.parts[0] == "docs"} - reached


def test_every_page_is_listed_in_the_index_once() -> None:
    """The navigation of the built manual is read from these lists."""
    sections = contents.sections(ROOT / "docs")
    listed = Counter(f"docs/{page}" for pages in sections.values() for page in pages)
    pages = Counter(str(page) for page in DOCUMENTS if page.parts[0] == "docs")
    del pages["docs/README.md"]
    assert not pages - listed, "list these in docs/README.md, or in the README.md of their folder"
    assert not listed - pages


def test_each_page_of_the_newcomers_path_ends_with_a_link_to_the_next() -> None:
    [path, *_] = contents.sections(ROOT / "docs").values()
    assert path[0] == "guide/install.md"
    for page, following in pairwise(path):
        last_line = (ROOT / "docs" / page).read_text().splitlines()[-1]
        assert LINK.findall(last_line) == [Path(following).name], page


def test_no_diagram_needs_a_script_to_be_drawn() -> None:
    """The built manual would show its source. Use a table, a block of text or an SVG file."""
    fence = re.compile(r"^ *(```|~~~) *(mermaid|plantuml|dot)\b", re.MULTILINE)
    assert not [page for page in DOCUMENTS if fence.search((ROOT / page).read_text())]


def hand_written(page: Path) -> str:
    text = read_page(ROOT / page)
    return "" if GENERATED_PAGE.match(text) else text


def test_every_hand_written_page_stays_short() -> None:
    words = {str(page): len(hand_written(page).split()) for page in DOCUMENTS}
    assert words["README.md"], "a hand-written page was taken for a generated one"
    too_long = {page: count for page, count in words.items() if count > MAX_PAGE_WORDS}
    assert not too_long, f"split these pages by subject: {too_long}"


def tuning_log_phrases(text: str) -> list[str]:
    """The phrases outside code in *text* that report a goal or an attempt."""
    return [match[0] for match in TUNING_LOG.finditer(CODE.sub("", text))]


def test_the_manual_states_no_goals_and_logs_no_attempts() -> None:
    readmes = (Path("README.md"), Path("bench/README.md"))
    pages = [page for page in DOCUMENTS if page.parts[0] == "docs" or page in readmes]
    found = [f"{page}: {one}" for page in pages for one in tuning_log_phrases(hand_written(page))]
    assert not found, f"keep the rule and its reason; attempts go in the commit message: {found}"


@pytest.mark.parametrize(
    "text",
    [
        "It takes 58 ms; the goal is 40.",
        "| restore | 1.23, missed |",
        "That is [missed](figures.md).",
        "Two changes were\ntried together.",
        "It was not kept, because it delays a revocation.",
        "# Lists\n\n## Profile\n",
    ],
)
def test_a_goal_or_an_attempt_is_noticed(text: str) -> None:
    assert tuning_log_phrases(text)


def test_a_description_of_the_product_is_not_taken_for_a_tuning_log() -> None:
    text = (
        "A node that missed a switch gets one attempt. No further connections are tried.\n"
        "The AppArmor profile must allow `--goal`.\n```\n3 addresses were tried\n```\n"
    )
    assert not tuning_log_phrases(text)


@cache
def source_names() -> set[str]:
    """Every file and folder, also without its leading folders, as pages abbreviate them."""
    paths = {one.parts for path in files() for one in (path, *path.parents)}
    return {"/".join(parts[start:]) for parts in paths for start in range(len(parts))}


def module_exists(name: str) -> bool:
    """Whether *name* is a package, a module, or a definition in a module."""
    path = name.replace(".", "/")
    if {path, f"{path}.py"} & source_names():
        return True
    module, _, member = path.rpartition("/")
    file = ROOT / f"{module}.py"
    definition = rf"^(class |def |async def )?{member}\b"
    return file.is_file() and bool(re.search(definition, file.read_text(), re.MULTILINE))


def missing_sources(text: str) -> list[str]:
    """Source files and modules that *text* names in backticks, and that do not exist."""
    missing = []
    for word in " ".join(re.findall(r"`([^`]+)`", FENCE.sub("", text))).split():
        if SOURCE_FILE.fullmatch(word):
            exists = word in source_names()
        elif MODULE.fullmatch(word):
            exists = module_exists(word)
        else:
            continue
        if not exists and not NOT_A_SOURCE.search(word):
            missing.append(word)
    return missing


def test_every_source_file_and_module_a_page_names_exists() -> None:
    missing = [
        f"{page}: {name}" for page in DOCUMENTS for name in missing_sources(hand_written(page))
    ]
    assert not missing, "\n".join(missing)


def test_a_missing_source_is_noticed() -> None:
    good = "`boot/engine.py` `nc_err.h` `novacron.boot` `novacron.component.Phase` `novacron.yaml`"
    bad = ["oot/engine.py", "nc_gone.c", "bench.gone", "novacron.component.Gone"]
    assert missing_sources(good + "".join(f" `run {name}`" for name in bad)) == bad


def test_the_architecture_lists_the_packages_in_the_order_of_their_layers() -> None:
    linter = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]
    [contract] = [one for one in linter["contracts"] if one["id"] == "layers"]
    *layers, _top_level_modules = contract["layers"]
    page = (ROOT / "docs/internals/architecture.md").read_text().partition("## Packages")[2]
    cells = re.findall(r"^\| (`[^|]+)", page, re.MULTILINE)
    assert [re.findall(r"\w+", one) for one in cells] == [re.findall(r"\w+", one) for one in layers]


def test_decisions_are_numbered_once_and_say_why_and_what() -> None:
    pages = [path for path in files() if path.parent == Path("docs/adr")]
    assert pages
    numbers = []
    for page in pages:
        match = ADR.fullmatch(page.name)
        assert match, f"{page.name} is not NNNN-title.md"
        numbers.append(match[1])
        headings = re.findall(r"^## (.*)$", (ROOT / page).read_text(), re.MULTILINE)
        missing = [name for name in ADR_SECTIONS if name not in headings]
        assert not missing, f"{page} lacks {missing}"
    assert len(numbers) == len(set(numbers))


def test_every_make_target_a_document_names_exists() -> None:
    makefile = (ROOT / "Makefile").read_text()
    targets = set(re.findall(r"^([a-z0-9-]+):", makefile, re.MULTILINE))
    named = {
        (str(page), target)
        for page in DOCUMENTS
        for code in CODE.findall((ROOT / page).read_text())
        for target in re.findall(r"(?<!install )\bmake ([a-z][a-z0-9-]*)", code)
    }
    assert named
    assert not [(page, target) for page, target in named if target not in targets]


def test_every_make_target_is_explained_by_help() -> None:
    makefile = (ROOT / "Makefile").read_text()
    declared = re.search(r"^\.PHONY: (.*)$", makefile, re.MULTILINE)
    assert declared
    explained = set(re.findall(r"^([a-z0-9-]+):.*## ", makefile, re.MULTILINE))
    assert explained == set(declared[1].split())
