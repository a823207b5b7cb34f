"""Messages that must stay true and short on a site of many racks."""

import pytest

from esnode.base.inputs.ranges import choices_text
from esnode.sdk.curtailment.limit_status import Compliance


def test_many_racks_are_listed_as_a_range():
    assert choices_text(f"r{number:03}" for number in range(1, 253)) == "r[001-252]"
    assert choices_text(["r01", "r02"]) == "r01, r02"


@pytest.mark.parametrize(("name", "noun"), [("r01", "racks"), ("row:a", "power domains")])
def test_limit_counts_rows_as_domains(name, noun):
    assert f"{noun} are within the limit" in vars(Compliance(None, {name: 1000})).values()
