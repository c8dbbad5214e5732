"""Parses XML without namespaces, whose URIs differ between versions and vendors."""

from __future__ import annotations

from xml.parsers import expat

from novacron.vm.foreign.elements import Element
from novacron.vm.foreign.model import import_error

MAX_DEPTH = 64


def parse_xml(text: str) -> Element:
    """Return the root element. Raises VmInvalidError, also for a DTD and so for any entity."""
    parser, document = expat.ParserCreate(), Element("")
    opened: list[tuple[Element, list[str]]] = [(document, [])]

    def start(tag: str, attributes: dict[str, str]) -> None:
        if len(opened) > MAX_DEPTH:
            raise import_error(f"the XML is nested more than {MAX_DEPTH} levels deep")
        element = _add(opened[-1][0], _local(tag), attributes)
        opened.append((element, [element.value]))

    def end(_: str) -> None:
        element, texts = opened.pop()
        element.value = "".join(texts).strip()

    def refuse_doctype(*_: object) -> None:
        raise import_error("the XML has a DOCTYPE, which can refer to other files", "remove it")

    parser.StartElementHandler, parser.EndElementHandler = start, end
    parser.CharacterDataHandler = lambda data: opened[-1][1].append(data)
    parser.StartDoctypeDeclHandler = refuse_doctype
    try:
        parser.Parse(text, True)
    except expat.ExpatError as exc:
        raise import_error(f"invalid XML: {exc}") from None
    [root] = document
    root.parent = None
    return root


def _add(parent: Element, tag: str, attributes: dict[str, str]) -> Element:
    pairs = [
        (_local(name), value.strip())
        for name, value in attributes.items()
        if name.partition(":")[0] != "xmlns"
    ]
    # VMware and VirtualBox write further settings as pairs. Each becomes an element of its name.
    values = {name: value for name, value in pairs if name != "required"}
    if tag in ("Config", "ExtraConfig") and values.keys() == {"key", "value"} and values["key"]:
        return parent.put(f"Config.{values['key']}", values["value"])
    if tag == "ExtraDataItem" and values.keys() == {"name", "value"}:
        return parent.put(values["name"].replace("/", "."), values["value"])
    element = parent.add(tag)
    for name, value in pairs:
        element.add(f"@{name}", value)
    return element


def _local(name: str) -> str:
    return name.rpartition(":")[2] or name
