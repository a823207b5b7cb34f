"""An agent of release 0.6.0 obeys the budget of its phase, also after its node moves to another
phase.
"""

from contextlib import ExitStack

import pytest

from tests.compat.release import install
from tests.support.harness.agents import wait_until
from tests.support.harness.power_racks import PowerRack

pytestmark = [pytest.mark.process, pytest.mark.slow]
FIRST, SECOND, OLD = "gpu-01", "gpu-02", "gpu-03"


def test_older_agent_obeys_its_phase_and_moves_to_another(tmp_path):
    (tmp_path / "release").mkdir()
    release, file = install(tmp_path / "release", "0.6.0"), tmp_path / "site.toml"
    with ExitStack() as stack:
        rack = PowerRack(tmp_path, stack, (FIRST, SECOND, OLD))
        rack.form()
        rack.agents[OLD].end()
        assert release.is_running(rack.start(OLD, **release.environment))
        rack.create_budget(shared_ratio=1.0)
        phase_watts = round(2.4 * rack.floor_watts)
        for name in rack.names:
            rack.load(name, 1.0)

        for phase, partner in (("l1", FIRST), ("l2", SECOND)):
            lines = ["[racks.r01]", f"budget = {rack.budget_watts}"]
            for key, name in (("l1", FIRST), ("l2", SECOND)):
                nodes = [name, OLD] if key == phase else [name]
                lines.append(f"phases.{key} = {{ nodes = {nodes}, budget = {phase_watts} }}")
            file.write_text("\n".join(lines))

            output = rack.run("power", "site", "apply", str(file), "--yes", with_stderr=True)

            assert f"upgrade {OLD}: an agent older than 0.7.0" in output
            domains = {domain["currency"]: domain for domain in rack.power(OLD)["currencies"]}
            assert domains.keys() == {"rack:r01", f"phase:r01.{phase}"}
            wait_until(
                lambda: (
                    rack.cap(OLD) > rack.floor_watts
                    and rack.cap(OLD) + rack.cap(partner) <= phase_watts  # noqa: B023
                ),
                seconds=60,
                why="the older agent shares its phase",
            )
