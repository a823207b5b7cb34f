"""Tests the decoding of JSON into typed objects."""

import json

import pytest

from esnode.base.decoding import convert, parse_object


def test_names_with_non_utf8_bytes_survive():
    document = {"path": b"/data/\xff".decode(errors="surrogateescape")}
    parsed = parse_object(json.dumps(document).encode(), LookupError)
    assert convert(parsed, dict[str, str], LookupError) == document


@pytest.mark.parametrize(
    "value",
    ["NaN", "-Infinity", "1e999", "9" * 400, "true", '"1"', "[" * 99_999],
    ids=lambda v: v[:9],
)
def test_invalid_numbers_raise_the_callers_error(value):
    with pytest.raises(LookupError):
        convert(
            parse_object(f'{{"a": {value}}}'.encode(), LookupError), dict[str, float], LookupError
        )
