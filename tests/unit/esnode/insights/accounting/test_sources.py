"""The usage report shows how much faster jobs ran than under fixed GPU limits.

It counts only the time in which the node's cap was in force.
"""

from types import SimpleNamespace

import pytest

from esnode.config import Config
from esnode.insights.accounting.sources import UsageSources


@pytest.mark.parametrize(
    ("is_open", "is_refusing", "unset_reason", "position"),
    [
        (True, False, "", 0.4),
        (False, False, "", None),
        (True, True, "", None),
        (True, False, "the GPUs were released", None),
    ],
)
def test_gain_counts_only_while_the_cap_is_in_force(
    monkeypatch, is_open, is_refusing, unset_reason, position
):
    monkeypatch.setattr(UsageSources, "_static_position", lambda self: 0.4)
    power = SimpleNamespace(
        now=lambda: 0.0,
        gate=SimpleNamespace(is_open=is_open),
        governor=SimpleNamespace(actuator=SimpleNamespace(is_refusing=is_refusing)),
        unset_reason=unset_reason,
    )
    others = SimpleNamespace(saved_joules=dict, site=(), own_curve_of=None)
    sources = UsageSources(
        Config, jobs=None, power=power, policies=others, curves=others, scheduler=None
    )

    assert sources.context(is_busy=True).static_position == position
