"""Some values in a meter's configuration look right, but would be read as something else.

They are refused, and the error shows the right form.
"""

import pytest

from esnode.base.inputs.errors import BadValue
from esnode.config.meter_points import parse_mapping, parse_oid
from esnode.config.meters import parse_names


@pytest.mark.parametrize("nodes", ["gpu-01 gpu-02", ["gpu-*"], ["gpu-[01-04]"], "gpu-[1,2]"])
def test_node_pattern_is_refused(nodes):
    with pytest.raises(BadValue, match="list each node"):
        parse_names(nodes)


def test_ambiguous_scale_is_refused():
    with pytest.raises(BadValue, match="write 1 or 1000"):
        parse_oid("1.3.6.1:power:1.000", True)


def test_scale_in_place_of_the_json_path_is_refused_with_the_right_form():
    with pytest.raises(BadValue, match=r"a:power:W::0\.1"):
        parse_mapping("a:power:W:0.1", True)
    point = parse_mapping("a:power:W::0.1", True)
    assert (point.encoding, point.scale) == ("value", 0.1)


@pytest.mark.parametrize(
    ("rest", "path"), [("", "value"), (":apower", "apower"), (":power:1", "power")]
)
def test_topic_may_contain_colons_without_the_optional_fields(rest, path):
    point = parse_mapping(f"shelly/status/switch:0:power:W{rest}", True)

    assert (point.address, point.encoding) == ("shelly/status/switch:0", path)
