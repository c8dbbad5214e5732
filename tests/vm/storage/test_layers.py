"""Layers that nobody needs go, and nobody who needs one sees another content."""

from hypothesis import given
from hypothesis import strategies as st

from novacron.vm.storage.layers import Layer, Merge, Removal, next_step


def layer(number):
    return Layer("local", f"machines/m/root.{number}.qcow2")


@st.composite
def trees(draw):
    """Layers, each with the one it stands on: an earlier one, or none."""
    size = draw(st.integers(1, 8))
    return {
        layer(n): None if not n or not (lower := draw(st.integers(0, n))) else layer(lower - 1)
        for n in range(size)
    }


@given(trees(), st.data())
def test_what_is_kept_shows_the_same_and_chains_end_up_short(below, data):
    below = dict(below)
    some = st.sets(st.sampled_from(sorted(below)))
    kept, gone = data.draw(some), data.draw(some)
    strangers = set(below) - kept - gone
    # Each layer wrote a place of its own and one that all write.
    content = {one: {one: one, "all": one} for one in below}

    def shown(one):
        return {} if one is None else shown(below[one]) | content[one]

    before = {one: shown(one) for one in below}
    while step := next_step(below, kept, gone):
        above = [one for one, lower in below.items() if lower == step.layer]
        assert step.layer not in kept
        if isinstance(step, Merge):
            assert above == [step.upper]
            content[step.upper] = content[step.layer] | content[step.upper]
            below[step.upper] = below[step.layer]
        else:
            assert isinstance(step, Removal)
            assert above == []
            gone = gone | ({below[step.layer]} - {None})
        del below[step.layer]
    assert kept <= set(below)
    assert {one: shown(one) for one in below} == {one: before[one] for one in below}
    for one in set(below) - kept:
        users = [upper for upper, lower in below.items() if lower == one]
        # What remains is shared, or stands below something that is on no record.
        assert len(users) > 1 or strangers
