from __future__ import annotations

from typing import ClassVar

import pytest

from novacron.record import Record


class Point(Record):
    """Two fields and a default."""

    x: int
    y: int = 2

    @property
    def total(self) -> int:
        return self.x + self.y


def test_fields_have_names_defaults_and_an_order() -> None:
    point = Point(1)

    assert (point.x, point.y, point.total) == (1, 2, 3)
    assert point == Point(x=1, y=2) == (1, 2)
    assert tuple(Point(y=5, x=4)) == (4, 5)
    assert hash(Point(1)) == hash(Point(1, 2))
    assert repr(point) == "Point(x=1, y=2)"
    assert point._asdict() == {"x": 1, "y": 2}


class Marked(Record):
    """A field after a class variable, which is none."""

    unit: ClassVar[str] = "metre"
    length: int


def test_a_class_variable_is_no_field() -> None:
    assert Marked(3) == (3,)
    assert Marked.unit == Marked(length=3).unit == "metre"


def test_a_copy_may_differ() -> None:
    assert Point(1)._replace(y=9) == Point(1, 9)
    with pytest.raises(TypeError, match="fields x, y"):
        Point(1)._replace(z=1)


def test_what_only_another_release_knows_is_ignored_when_it_is_read() -> None:
    assert Point._read({"x": 1, "newer": 2}) == Point(1)
    with pytest.raises(TypeError, match="missing the field x"):
        Point._read({"newer": 2})


def test_nothing_can_be_changed_or_added() -> None:
    point = Point(1)
    for name in ("x", "z"):
        with pytest.raises(AttributeError):
            setattr(point, name, 3)


@pytest.mark.parametrize(
    ("values", "named", "words"),
    [
        ((), {}, "missing the field x"),
        ((1, 2, 3), {}, "fields x, y"),
        ((1,), {"x": 1}, "fields x, y"),
        ((), {"x": 1, "z": 2}, "fields x, y"),
    ],
)
def test_wrong_fields_are_named(values: tuple[int, ...], named: dict[str, int], words: str) -> None:
    with pytest.raises(TypeError, match=words):
        Point(*values, **named)


def test_fields_are_found_in_a_module_that_does_not_postpone_annotations() -> None:
    """Python 3.14 stores the annotations of such a class differently."""
    source = "class Point(Record):\n    x: int\n    y: int = 2\nclass Empty(Record): pass"
    names = {"Record": Record}
    exec(compile(source, "points", "exec", dont_inherit=True), names)  # noqa: S102
    assert names["Point"](1)._asdict() == {"x": 1, "y": 2}
    assert names["Empty"]._fields == ()
