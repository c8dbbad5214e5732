"""Lets MkDocs build pages that are written for a repository browser, and adds the project's README."""

from __future__ import annotations

import json
import os
import re
import runpy
from pathlib import Path
from xml.etree import ElementTree

from markdown import Extension, Markdown
from markdown_it import MarkdownIt
from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

ABOUT = "about.md"
"""The name of the project's README among the pages."""
COMMENT = re.compile(r"^ *<!--.*?-->$", re.MULTILINE | re.DOTALL)


class CommonMark(Extension):
    """Replaces MkDocs' parser, which breaks lists and code that are indented by three spaces."""

    docs: Path
    page: File

    def extendMarkdown(self, md: Markdown) -> None:
        for name in ("fenced_code_block", "html_block", "normalize_whitespace"):
            md.preprocessors.deregister(name)
        md.treeprocessors.deregister("inline")
        md.parser.parseDocument = self._parse

    def _parse(self, lines: list[str]) -> ElementTree.ElementTree:
        parser = MarkdownIt("commonmark", {"html": False}).enable("table")
        html = parser.render(COMMENT.sub("", "\n".join(lines)))
        root = ElementTree.fromstring(f"<div>{html}</div>")
        for element in root.iter():
            if element.tag == "a":
                self._relocate(element, "href")
            elif element.tag == "img":
                self._relocate(element, "src")
            elif element.tag in ("pre", "table"):
                element.set("tabindex", "0")  # They scroll sideways, also by keyboard.
        return ElementTree.ElementTree(root)

    def _relocate(self, link: ElementTree.Element, attribute: str) -> None:
        """Point *link* to the built page, or make it the name of a file that only a checkout has."""
        name, mark, anchor = link.attrib[attribute].partition("#")
        if not name or ":" in name:
            return
        checkout, folder = self.docs.parent, (self.docs / self.page.src_uri).parent
        start = checkout if self.page.src_uri == ABOUT else folder
        target = Path(os.path.normpath(start / name))
        if target == checkout / "README.md":
            target = self.docs / ABOUT
        if target.is_relative_to(self.docs):
            link.set(attribute, os.path.relpath(target, folder) + mark + anchor)
        else:
            link.tag, link.attrib = "span", {}
            path = os.path.relpath(target, checkout)
            if path not in "".join(link.itertext()):
                link.tail = f" ({path} in the source){link.tail or ''}"


_parser = CommonMark()


def _anchor(heading: str, separator: str) -> str:
    """Return the anchor that repository browsers give *heading*."""
    return re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", separator)


def on_config(config: MkDocsConfig) -> None:
    _parser.docs = Path(config.docs_dir)
    config.markdown_extensions.append(_parser)
    config.mdx_configs["toc"] = {"slugify": _anchor}
    # MkDocs loads this file by its path, so its neighbours cannot be imported.
    sections = runpy.run_path(str(Path(__file__).with_name("contents.py")))["sections"]
    front = [{"Contents": "README.md"}, {"About NovaCron": ABOUT}]
    config.nav = [
        {"Manual": front},
        *({key: pages} for key, pages in sections(_parser.docs).items()),
    ]


def on_files(files: Files, config: MkDocsConfig) -> None:
    readme = Path(config.docs_dir).parent / "README.md"
    files.append(File.generated(config, ABOUT, abs_src_path=str(readme)))


def on_page_markdown(markdown: str, page: Page, config: MkDocsConfig, files: Files) -> None:
    _parser.page = page.file


def on_post_build(config: MkDocsConfig) -> None:
    """Turn the search index into a script, which a browser also loads from a directory."""
    built = Path(config.site_dir)
    index = built / "search/search_index.json"
    entries = json.loads(index.read_text("utf-8"))["docs"]
    # A page's own entry repeats the text of all its sections.
    entries = [one if "#" in one["location"] else one | {"text": ""} for one in entries]
    sections = json.dumps(entries, separators=(",", ":"))
    (built / "sections.js").write_text(f"const SECTIONS = {sections};\n", "utf-8")
    index.unlink()
    index.parent.rmdir()
    # A sitemap needs the pages' address, which is another on each node.
    for sitemap in built.glob("sitemap.xml*"):
        sitemap.unlink()
