"""The .proto file, and what is made of it."""

from __future__ import annotations

import runpy
from pathlib import Path
from typing import Any

import pytest
from google.protobuf import descriptor_pb2, descriptor_pool
from pydantic import create_model

from novacron.api.grpc.messages import DESCRIPTORS, decode, encode


@pytest.fixture
def generator(repository: Path) -> dict[str, Any]:
    return runpy.run_path(str(repository / "tools/generate/proto.py"))


def message(generator: dict[str, Any], before: str, **fields: Any) -> str:
    messages = generator["Messages"](before)
    record = create_model("Disk", **{name: (kind, ...) for name, kind in fields.items()})
    messages.add("Disk", record.model_json_schema(), is_request=False)
    return "\n".join(messages.texts["Disk"])


def test_the_file_and_its_descriptors_are_what_the_table_says(generator: dict[str, Any]) -> None:
    text = generator["PROTO"].read_text()
    assert text.splitlines() == generator["rendered"](text).splitlines(), "run make docs"
    same = DESCRIPTORS.read_bytes() == generator["compiled"](generator["PROTO"])
    assert same, "run make docs"


def test_a_field_keeps_its_number_and_no_number_is_given_twice(generator: dict[str, Any]) -> None:
    text = message(generator, "", name=str, size=int, pool=str)
    text = message(generator, text, name=str, size=int)
    text = message(generator, text, bus=str, size=float, name=str | None)
    assert text.splitlines()[1:-1] == [
        "  string bus = 4;",
        "  double size = 5;",
        "  optional string name = 1;",
        "  reserved 2;",
        "  reserved 3;",
    ]


def test_a_record_of_any_shape_gets_across(generator: dict[str, Any], tmp_path: Path) -> None:
    fields = {
        "rows": (list[list[float]], [[1.5], []]),
        "gaps": (list[float | None], [None, 2.0]),
        "pair": (tuple[str, int], ["a", 1]),
        "lists": (dict[str, list[str]], {"a": ["b"]}),
        "either": (int | str, "a"),
        "large": (int, 2**62 + 1),
        "file": (str, "a?"),
    }
    proto = tmp_path / "disk.proto"
    kinds = {name: kind for name, (kind, _) in fields.items()}
    proto.write_text(generator["HEAD"] + message(generator, "", **kinds))
    pool = descriptor_pool.DescriptorPool()
    for file in descriptor_pb2.FileDescriptorSet.FromString(generator["compiled"](proto)).file:
        pool.Add(file)
    disk = pool.FindMessageTypeByName("novacron.v1.Disk")
    values = {name: value for name, (_, value) in fields.items()}
    assert decode(disk, encode(disk, values | {"file": "a\udcff", "newer": 1})) == values
