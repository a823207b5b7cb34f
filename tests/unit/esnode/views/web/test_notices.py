"""In the web view, the advice for a group of alerts covers every node of the group."""

import pytest

from esnode.sdk.alerts import make_alert
from esnode.views.web.notices import describe


@pytest.mark.parametrize(
    ("code", "ending"),
    [("node-failed", "the agent of n1. Repeat for n2."), ("identity", "`esnode cluster log`.")],
)
def test_advice_that_names_a_node_also_names_the_others(code, ending):
    alerts = [
        make_alert("warning", code, node, "r01", "", "a fault", None) for node in ("n1", "n2")
    ]

    assert describe(alerts).next_step.endswith(ending)
