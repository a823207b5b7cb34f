"""A real agent reads the line and bank currents of the two PDUs that feed its six cords."""

import re
from contextlib import ExitStack

import pytest

from simulations.phasors.catalog import PDUS
from simulations.phasors.wiring import Busway, Cord, Load, Site
from tests.support.builders.meters import config_text
from tests.support.fakes.banked_pdus import metered_site
from tests.support.harness.agent.agents import eventually
from tests.support.harness.power.power_racks import NAMES, PowerRack

pytestmark = [pytest.mark.process, pytest.mark.peers]

NODE = NAMES[0]
ROW = Busway(name="row", volts=208, rating_amperes=100)
CORDS = tuple(Cord(feed, bank) for feed in "ab" for bank in (1, 2, 3))
WIRING = Site(
    feeds=(PDUS["APC AP8868"].feed("a", ROW), PDUS["APC AP8868"].feed("b", ROW, rotation=1)),
    loads=(
        Load(name=NODE, cords=CORDS, power_factor=0.98),
        Load(name="switch", cords=(Cord("b", 3),), static_watts=208),
    ),
)


def test_agent_shows_the_currents_as_a_supply_fails_and_a_cord_moves(tmp_path):
    config = tmp_path / "pdus.toml"
    with ExitStack() as stack:
        rack = PowerRack(tmp_path, stack, [NODE], flags=[f"--config={config}"])
        site = stack.enter_context(metered_site(WIRING, {NODE: rack.machine_path(NODE)}, tmp_path))
        tables = (site.pdus["a"].tables["snmp"], site.pdus["b"].tables["redfish"])
        config.write_text(
            config_text(*(one | {"interval": "1s", "timeout": "10s"} for one in tables))
        )
        rack.form()
        rack.load(NODE, 1.0)

        def shows_the_true_currents():
            shown = {
                (meter["id"], one["circuit"]): one["amperes"]
                for meter in rack.power(NODE)["meters"]
                for one in (meter["currents"] or {}).get("circuits", ())
            }
            true = {key: value for key, value in site.amperes().items() if key.device != ROW.name}
            assert shown == pytest.approx(true, rel=0.05, abs=0.1)
            assert shown["a", "bank2"] > 1

        eventually(shows_the_true_currents)
        even_amperes = site.amperes()["a", "bank2"]
        site.fail_supply(NODE, 0)
        site.move_cord(NODE, 2, Cord("a", 2))
        eventually(shows_the_true_currents)

        def metrics_show_the_idle_circuits():
            samples = rack.agents[NODE].samples("esnode_meter_current_amperes")
            idle = [labels for labels, amperes in samples.items() if amperes == 0]
            assert len(samples) == 12
            assert all('meter="a"' in labels for labels in idle)
            assert sorted(re.findall(r'circuit="(\w+)"', "".join(idle))) == ["bank1", "bank3", "l1"]

        eventually(metrics_show_the_idle_circuits)
        screen = rack.run("power", "status")
        assert "bank1 (l1-l2) 0.0 A rated 20 A" in " ".join(screen.split())

        # Two of five supplies are now on the bank that had one of six.
        highest = site.highest_amperes()["a", "bank2"]
        assert highest > 2 * even_amperes
        assert 0 < site.highest_minute_amperes()["a", "bank2"] <= highest + 1e-9
