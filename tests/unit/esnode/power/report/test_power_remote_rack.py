"""When a node shows another rack's power status, it uses only what that rack's nodes
have reported.
"""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import pytest

from cluster.base.ids import RackId
from cluster.status.model import NodeState
from esnode.power.report.status_remote import RemoteNodeReport, describe_remote_rack_power
from tests.support.builders.rack_documents import CONFIG, RACK, A, B, row_of

R01 = RackId("r01")
STATE = NodeState(agent_version="0", power_draw_watts=2500.0, power_cap_watts=4000.0)


def message(name: str, row_owner: object = None) -> RemoteNodeReport:
    owner = A if row_owner is None else row_owner
    state = replace(STATE, power_rows=((RACK, row_of(owner)),))  # type: ignore[arg-type]  # an id
    return RemoteNodeReport(name=name, state=state, age_seconds=0.5)


@pytest.mark.parametrize(
    ("nodes", "grade", "states"),
    [
        pytest.param(
            {A: message("gpu-01"), B: message("gpu-02", B)}, "A", ["enforcing", "enforcing"],
            id="both",
        ),
        pytest.param({A: message("gpu-01")}, "C", ["enforcing", "missing"], id="one"),
        pytest.param(
            {A: message("gpu-01"), B: message("gpu-02", A)}, "C", ["enforcing", "missing"],
            id="a row of somebody else",
        ),
    ],
)  # fmt: skip
def test_remote_rack_is_graded_from_its_own_nodes_reports(
    nodes: Mapping[Any, RemoteNodeReport], grade: str, states: list[str]
) -> None:
    described: Any = describe_remote_rack_power(R01, {RACK: CONFIG}, nodes)

    (domain,) = described["currencies"]
    assert domain["grade"] == grade
    assert [slot["state"] for slot in domain["slots"]][:2] == states


@pytest.mark.parametrize(
    ("configs", "nodes", "is_answered", "is_governed"),
    [
        pytest.param({RACK: CONFIG}, {}, False, True, id="nobody answers"),
        pytest.param({}, {A: message("gpu-01")}, True, False, id="no budget"),
    ],
)
def test_unreported_rack_is_not_called_unprotected(
    configs: Mapping[Any, Any],
    nodes: Mapping[Any, RemoteNodeReport],
    is_answered: bool,
    is_governed: bool,
) -> None:
    described = describe_remote_rack_power(R01, configs, nodes)

    assert described["currencies"] == []
    assert (described["is_answered"], described["is_governed"]) == (is_answered, is_governed)
