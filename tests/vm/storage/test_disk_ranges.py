"""The arithmetic of ranges agrees with that of sets."""

from hypothesis import given
from hypothesis import strategies as st

from novacron.vm.storage.disk_ranges import intersection, pieces, union

some_ranges = st.lists(
    st.builds(lambda start, length: (start, start + length), st.integers(0, 40), st.integers(1, 9))
)


def covered(ranges):
    return [offset for start, end in ranges for offset in range(start, end)]


@given(some_ranges, some_ranges, st.integers(1, 5))
def test_the_pieces_of_an_intersection_cover_each_common_byte_once(ours, theirs, most_bytes):
    found = list(pieces(intersection(union(ours), union(theirs)), most_bytes))
    common = sorted(set(covered(ours)) & set(covered(theirs)))
    assert covered((offset, offset + length) for offset, length in found) == common
    assert all(0 < length <= most_bytes for _, length in found)
