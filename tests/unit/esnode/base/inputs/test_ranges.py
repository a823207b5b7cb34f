"""Lists of names in range notation."""

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.base.errors import Malformed
from esnode.base.inputs.ranges import NAMES_MAX, expand_names, range_list


@pytest.mark.parametrize(
    ("text", "names"),
    [
        ("gpu-[08-10,20],login", ["gpu-08", "gpu-09", "gpu-10", "gpu-20", "login"]),
        ("h100-[9-10].dc1", ["h100-9.dc1", "h100-10.dc1"]),
        ("r1n[1-2],r2n[1-2]", ["r1n1", "r1n2", "r2n1", "r2n2"]),
    ],
)
def test_ranges_are_read_and_written_as_in_slurm(text, names):
    assert (expand_names([text]), range_list(names)) == (names, text)


def test_names_beyond_the_limit_are_counted():
    assert range_list(["n1", "n2", "n4", "n6", "x"], 2) == "n[1-2,4] and 2 more"


@pytest.mark.parametrize("text", ["n[3-1]", "n[]", "n[1-", "n1]", "n[a]", "n[0-999]x[0-999]"])
def test_invalid_range_is_refused(text):
    with pytest.raises(Malformed):
        expand_names([text])


@given(st.sets(st.text("n-0129", min_size=1, max_size=11), min_size=1))
def test_written_list_expands_to_the_same_names(names):
    assert sorted(expand_names([range_list(names, len(names))])) == sorted(names)


@given(st.text("n[]-,019 ²", max_size=12))
def test_any_text_is_expanded_or_refused(text):
    with suppress(Malformed):
        assert 0 < len(expand_names([text])) <= NAMES_MAX
