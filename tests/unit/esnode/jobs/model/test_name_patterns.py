"""Which names a pattern stands for."""

from fnmatch import fnmatchcase

import pytest
from hypothesis import given
from hypothesis import strategies as st

from esnode.base.inputs.ranges import expand_names
from esnode.jobs.model.name_patterns import has_mistyped_range, matches_name

SWEEP = [f"lr-{number}" for number in range(1, 131)]


def numbers_of(pattern, names=SWEEP):
    return [int(name[3:]) for name in names if matches_name(pattern, name)]


@pytest.mark.parametrize(
    ("pattern", "numbers"),
    [
        ("lr-[10-20]", range(10, 21)),
        ("LR-[5-12]", range(5, 13)),
        ("lr-[1,10-11,130]", [1, 10, 11, 130]),
        ("lr-[10-12]*", [10, 11, 12]),
        ("*[10-12]", [10, 11, 12]),
        ("lr-1[00-02]", [100, 101, 102]),
        ("lr-[20-10]", []),
        ("lr-[10..20]", []),
        ("lr-[5-12,]", []),
        ("lr-[1-999999999]", range(1, 131)),
    ],
)
def test_a_range_selects_whole_numbers(pattern, numbers):
    assert numbers_of(pattern) == list(numbers)


@pytest.mark.parametrize(
    "brackets",
    ["[10\u201312]", "[10;12]", "[10 12]", "[1:5]", "[1|2]", "[1\u20133]", "[^12]", "[[:digit:]]"],
)
def test_brackets_with_a_character_that_no_name_has_are_refused(brackets):
    assert has_mistyped_range(f"lr-{brackets}")
    assert numbers_of(f"lr-{brackets}") == numbers_of(f"lr-{brackets}*") == []


@pytest.mark.parametrize(
    "pattern",
    [
        "lr-[1,3]",
        "lr[_.-]1",
        "lr-[1-3]",
        "lr-[12]",
        "lr-[135]",
        "lr-[0-9]*",
        "l[qr]-?",
        "[",
        "lr-[!12]",
        "lr-[12.]*",
    ],
)
def test_a_set_of_characters_keeps_its_meaning(pattern):
    assert not has_mistyped_range(pattern)
    assert numbers_of(pattern) == [int(name[3:]) for name in SWEEP if fnmatchcase(name, pattern)]


@given(
    st.integers(0, 40),
    st.integers(10, 40),
    st.integers(1, 3),
    st.integers(0, 50),
    st.integers(1, 3),
)
def test_a_range_agrees_with_a_list_of_nodes(first, length, width, number, name_width):
    pattern = f"a[{first:0{width}}-{first + length}]-b"
    name = f"a{number:0{name_width}}-b"

    assert matches_name(pattern, name) == (name in expand_names([pattern]))


@given(st.text("[]0129,-*?a!", max_size=30), st.text("0129-a", max_size=63))
def test_any_pattern_gives_an_answer(pattern, name):
    assert matches_name(pattern, name) in (True, False)
