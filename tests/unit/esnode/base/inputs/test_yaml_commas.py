"""In YAML such as `{budget: 20,000}`, the comma would split the number.

That must never pass silently.
"""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from esnode.base.inputs.documents import parse_yaml
from esnode.base.inputs.errors import BadDocument
from esnode.jobs.model.spec_parser import read_spec


@given(st.integers(1000, 10**12), st.sampled_from(["", " W", "MiB"]))
def test_grouped_number_in_a_flow_mapping_is_never_split(number, unit):
    with pytest.raises(BadDocument, match="the comma in"):
        parse_yaml(f"a: {{b: {number:,}{unit}, c: 1}}")


@pytest.mark.parametrize(
    "text",
    ["{env: {GPUS: 0,1}}", "{message: hot, call ops}", '{"watts": 1,000}', "[1,000]",
     "[train, --steps, 1,500]", "[train, --gpus=0,1]"],
)  # fmt: skip
def test_value_split_by_a_comma_is_refused(text):
    with pytest.raises(BadDocument, match="line 1: the comma in"):
        parse_yaml(text)


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("[0,1,200]", [0, 1, 200]),
        ("[1, 000]", [1, "000"]),
        ("{a: 1,b: , 2: x,}", {"a": 1, "b": None, "2": "x"}),
        ("a: 1,000", {"a": "1,000"}),
        ("{a: &x 1, b: *x}", {"a": 1, "b": 1}),
    ],
)
def test_commas_between_entries_are_accepted(text, value):
    assert parse_yaml(text, aliases=True) == value


def test_job_file_with_a_split_number_is_refused():
    with pytest.raises(Exception, match="line 3: the comma in '1,000'"):
        read_spec("name: a\ncommand: [sleep]\nenvironment: {STEPS: 1,000}\n")
