"""One declaration gives the writer and the reader of a positional message."""

from typing import Annotated, NamedTuple

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.base.errors import Malformed
from cluster.base.rows import FLAG, Row, inline, joined, number, optional, text


class Point(NamedTuple):
    x: Annotated[int, number(9)]
    y: Annotated[int, number(9)]


class Message(NamedTuple):
    name: Annotated[str, text(4)]
    count: Annotated[int | None, optional(number(9))] = None
    is_exact: Annotated[bool, joined(FLAG)] = False
    point: Annotated[Point | None, inline(Row(Point), 2)] = None
    is_known: Annotated[bool | None, optional(FLAG)] = None
    note: str = ""


ROW = Row(Message, (1,), omissible_from="count")


@pytest.mark.parametrize(
    ("message", "positions"),
    [
        (Message("a"), (1, "a")),
        (Message("a", count=0), (1, "a", 0, False)),
        (Message("a", point=Point(0, 2)), (1, "a", None, False, 0, 2)),
        (Message("a", is_known=False), (1, "a", None, False, None, None, False)),
    ],
)
def test_only_unset_fields_at_the_end_are_left_out(message, positions):
    assert ROW.write(message) == positions
    assert ROW.read(positions) == message


def test_fields_of_a_later_release_are_ignored():
    assert ROW.read((1, "a", 3, True, 1, 2, True, "new")) == Message(
        "a", 3, True, Point(1, 2), True
    )


def test_text_is_shortened_and_made_printable_and_a_field_without_a_form_is_not_sent():
    assert ROW.write(Message("a\x1b[2J", note="private")) == (1, "a?[2")
    assert ROW.read((1, "a\x1b[2J")) == Message("a?[2")


@pytest.mark.parametrize(
    ("positions", "error"),
    [
        ((True, "a"), "unsupported message format"),
        ((1,), "name: is missing"),
        ((1, "a", 10), "count: expected an integer from 0 to 9"),
        ((1, "a", 1, 1), "is_exact: expected bool"),
        ((1, "a", 1, True, 1), "point: y: is missing"),
    ],
)
def test_error_names_the_field(positions, error):
    with pytest.raises(Malformed, match=error):
        ROW.read(positions)


@given(st.lists(st.none() | st.booleans() | st.integers(-1, 10) | st.just(()), max_size=7))
def test_any_positions_are_refused_or_survive_a_round_trip(values):
    try:
        message = ROW.read((1, "a", *values))
    except Malformed:
        return
    assert ROW.read(ROW.write(message)) == message
