"""A GPU driver whose calls all block is not mistaken for a hardware fault, and the limits stay in
force.
"""

from contextlib import ExitStack

import pytest

from tests.support.harness.agent.agents import needs_root, wait_until
from tests.support.harness.power.nvml_racks import SteadyRack

NODE = "gpu-01"


@pytest.mark.slow
@needs_root
def test_busy_driver_is_no_hardware_fault_and_keeps_its_limits(tmp_path):
    with ExitStack() as stack:
        rack = SteadyRack(tmp_path, stack, names=(NODE,))
        rack.form()
        rack.create_budget()
        agent, library = rack.agents[NODE], rack.libraries[NODE]
        limits = library.limits_watts()

        def is_open():
            power = rack.power(NODE)
            assert not power["cap"]["is_refusing"]
            assert library.limits_watts() == limits
            return power["gate"]["is_open"]

        def has_outlasted_discovery():
            stalls = agent.samples("esnode_agent_collector_stalled_seconds")
            return not is_open() and max(stalls.values()) > 14

        library.change({f"gpu.{gpu}.hang": 1 for gpu in range(8)})
        wait_until(has_outlasted_discovery, seconds=60, why="the driver has stalled for 14 s")
        assert "driver is busy" in rack.power(NODE)["gate"]["reason"]
        assert all("driver is busy" in gpu["reason"] for gpu in agent.status()["gpus"])
        assert not agent.value("esnode_gpus_lost")
        assert rack.grade(NODE) != "C"

        library.change({f"gpu.{gpu}.hang": None for gpu in range(8)})
        wait_until(is_open, seconds=30, why="the gate reopens")
        assert sum(agent.samples("esnode_agent_nvml_call_seconds_total").values()) > 14
