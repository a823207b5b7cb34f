"""A user may give a machine's host name in place of its node name.

Listings accept that. Commands that change something refuse it, and state the node name to use.
"""

import pytest

from esnode.base.inputs.host_names import nodes_of_host
from esnode.cli.listings import of_node, of_nodes
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.budgets.inventory import InventoryNode
from esnode.power.budgets.node_lookup import find_machine
from esnode.sdk.base.errors import InvalidRequest
from esnode.sdk.base.nodes import find_node, shown_node_name

NAMES = ["gpu-07.lab.example", "gpu-box", "gpu-08", "gpu-08.lab", "gpu-09.east", "gpu-09.west"]
SPELLINGS = [
    ("gpu-07", "gpu-07.lab.example"),
    ("Gpu-07.lab.example", "gpu-07.lab.example"),
    ("gpu_box", "gpu-box"),
    ("GPU_box.lab.example.", "gpu-box"),
]


@pytest.mark.parametrize(("text", "name"), [*SPELLINGS, ("gpu-08", "gpu-08")])
def test_listings_find_the_only_matching_node(text, name):
    rows = [{"node_name": one} for one in NAMES]
    jobs = of_node({"nodes": [{"name": one} for one in NAMES], "jobs": rows}, text)
    gpus = of_nodes({"gpus": rows, "unreachable": {}}, [text])

    assert jobs["jobs"] == gpus["gpus"] == [{"node_name": name}]


def test_unreachable_node_is_found_too():
    document = {"gpus": [], "unreachable": {"gpu-box": "timeout"}}

    assert of_nodes(document, ["gpu_box"])["unreachable"] == {"gpu-box": "timeout"}


@pytest.mark.parametrize(("text", "name"), SPELLINGS)
def test_change_is_refused_with_the_nodes_name(text, name):
    status = {"nodes": [{"name": one, "id": "0" * 32} for one in NAMES]}

    with pytest.raises(InvalidRequest, match=f"did you mean {name}"):
        find_node(status, text)


@pytest.mark.parametrize(("text", "name"), [SPELLINGS[0], *SPELLINGS[2:]])
def test_power_command_is_refused_with_the_nodes_name(text, name):
    machines = [InventoryNode(node_id=None, name=one, rack="r01", state="alive") for one in NAMES]

    with pytest.raises(PowerCommandError, match=f"did you mean {name}"):
        find_machine(machines, text)


def test_ambiguous_host_name_is_refused():
    with pytest.raises(InvalidRequest, match=r"gpu-09\.east.*gpu-09\.west"):
        shown_node_name("gpu-09", NAMES)


@pytest.mark.parametrize("text", ["gpu-0", "gpu-07.other.example", "lab", "", "."])
def test_other_hosts_match_nothing(text):
    assert nodes_of_host(text, NAMES) == []
