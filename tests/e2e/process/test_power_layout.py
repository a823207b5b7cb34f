"""An operator adds equipment to the budget of a busy rack of real agents, and removes it again.

The caps stay within the budget throughout.
"""

import re
import signal
from contextlib import ExitStack

import pytest

from tests.support.harness.agent.agents import wait_until
from tests.support.harness.power.power_racks import NAMES, PowerRack, boottime_seconds, kinds

pytestmark = pytest.mark.process


def order(rack, line, code=0):
    return rack.run(*line.split(), "--yes", code=code, with_stderr=True)


def domain_id(rack):
    return rack.power(NAMES[0])["currencies"][0]


def loaded_rack(tmp_path, stack, names, budget_watts):
    rack = PowerRack(tmp_path, stack, names=names)
    rack.form()
    for name in names:
        rack.load(name, 1.0)
    order(rack, f"power budget set r01 {budget_watts}")
    wait_until(lambda: rack.grade(NAMES[0]) in ("A", "B"), seconds=60, why="the budget is enforced")
    rack.budget_watts, rack.since_seconds = budget_watts, boottime_seconds()
    return rack


def check_cut_reaches_previewed_caps(rack, budget_watts):
    preview = order(rack, f"power budget set r01 {budget_watts}")
    caps = re.findall(r"^u\d+ +gpu-\d+ +\S+ +\S+ +([\d,]+)", preview, re.MULTILINE)
    expected = sum(int(cap.replace(",", "")) for cap in caps)
    wait_until(
        lambda: sum(map(rack.cap, rack.names)) == pytest.approx(expected, rel=0.01),
        seconds=30,
        why="caps match the preview",
    )
    for name in rack.names:
        assert "emergency" not in kinds(rack.audit(name))


def test_a_planned_cut_on_a_single_node_raises_no_emergency(tmp_path):
    with ExitStack() as stack:
        check_cut_reaches_previewed_caps(loaded_rack(tmp_path, stack, NAMES[:1], 2600), 1450)


@pytest.mark.slow
def test_a_loaded_rack_grows_and_shrinks_within_its_budget(tmp_path):
    with ExitStack() as stack:
        rack = loaded_rack(tmp_path, stack, NAMES, 6000)
        check_cut_reaches_previewed_caps(rack, 4400)
        # Until it has a slot, a new node draws outside the budget, and overloads a busy rack.
        for name in NAMES:
            rack.load(name, 0.0)
        wait_until(lambda: (domain_id(rack)["draw_watts"] or 1e9) < 2700, seconds=60, why="idle")
        rack.start("gpu-04")
        token = str(tmp_path / "token")
        rack.run("cluster", "join", "--name", "gpu-04", "--token-file", token, on="gpu-04")
        assert "95 W missing" in order(rack, "power join gpu-04 --slot u04", code=1)
        order(rack, "power budget set r01 6kW")
        rack.load(NAMES[0], 1.0)

        order(rack, "power join gpu-04 --slot u04")
        assert rack.check_budget().violation_count == 0
        rack.names, rack.since_seconds = (*NAMES, "gpu-04"), boottime_seconds()
        for name in rack.names:
            rack.load(name, 1.0)
        wait_until(lambda: rack.cap("gpu-04") > 1300, seconds=60, why="gpu-04 receives shares")
        order(rack, "power slot set r01 u02 --floor 1.5kW")
        order(rack, "power slot set r01 u02 --floor 1.1kW")
        order(rack, "power slot add r01 switch --static 400W")
        assert sum(map(rack.cap, rack.names)) + 400 <= rack.allowed_watts
        wait_until(
            lambda: rack.grade(NAMES[0]) in ("A", "B"), seconds=30, why="the new caps' reports"
        )
        assert rack.check_budget().violation_count == 0
        for name in rack.names:
            assert "emergency" not in kinds(rack.audit(name))

        rack.agents.pop("gpu-04").end(signal.SIGKILL)
        retire = "power retire gpu-04 --powered-off"
        assert "cluster recover gpu-04 --powered-off" in order(rack, "cluster revoke gpu-04")
        order(rack, retire)
        order(rack, "power slot remove r01 u04")
        wait_until(lambda: len(domain_id(rack)["slots"]) == 4, seconds=30, why="the slot is gone")
        assert domain_id(rack)["floors_watts"] == 1090 + 1100 + 1090 + 400
