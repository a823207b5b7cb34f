"""A rack of real agents whose draw is too high for either of its two power feeds alone.

An independent AC (phasor) calculation gives its true currents.
"""

import re
import time

from esnode.drivers.simulated.parts import H100
from esnode.drivers.simulated.store import Store
from simulations.life.draws import limit_watts, wall_watts
from simulations.phasors.currents import breaker_amperes
from simulations.phasors.wiring import DELTA, Bank, Busway, Cord, Feed, Load, Site
from tests.support.builders.meters import config_text
from tests.support.fakes.banked_pdus import SENSORS, metered_site
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.power.power_racks import NAMES, PowerRack, boottime_seconds

CONTINUOUS_RATIO = 0.8
METER_SECONDS = SENSORS.period_seconds + SENSORS.mean_seconds + SENSORS.lag_seconds
"""The PDUs' own delay, which the preview tells the operator to add to the reaction time."""
SETTLE_SECONDS = 10
FLOOR_LIMIT_WATTS = H100.limit_min_watts + 2
"""A GPU's power limit while its node has the lowest possible cap.

That cap is rounded up, so this is slightly more than the lowest limit that the GPU supports.
"""
SITE_FILE = """
[racks.r01]
breaker = { amps = 20, volts = 208, phases = 3 }
pdus = 2
banks = { count = 3, amps = 8.5 }
cords = "3+3"
feeds = ["pdu-a", "pdu-b"]
budget = "5.3 kW"
peak = "6.6 kW"
"""
WIRING = Site(
    feeds=tuple(
        Feed(
            name=name,
            busway=Busway(name=f"ups-{name}", volts=208),
            rating_amperes=20,
            has_neutral=False,
            banks=tuple(Bank(connection=pair, rating_amperes=8.5) for pair in DELTA),
        )
        for name in "ab"
    ),
    loads=(
        *(
            Load(name=name, cords=tuple(Cord(pdu, bank) for pdu in "ab" for bank in (1, 2, 3)))
            for name in NAMES
        ),
        Load(name="switch", cords=(Cord("a", 1), Cord("b", 1)), static_watts=50),
    ),
)
RATINGS = WIRING.ratings_amperes()


def highest_ratio(amperes):
    return max(value / RATINGS[breaker] for breaker, value in amperes.items())


class FedRack(PowerRack):
    """Three nodes on two PDUs with banks.

    `keys` are further lines for the rack's table in the site file.
    """

    def __init__(self, folder, stack, keys=""):
        config = folder / "pdus.toml"
        super().__init__(folder, stack, flags=[f"--config={config}"])
        paths = {name: self.machine_path(name) for name in NAMES}
        self.site = stack.enter_context(metered_site(WIRING, paths))
        tables = (
            pdu.table | {"id": f"pdu-{name}", "interval": "1s"}
            for name, pdu in self.site.pdus.items()
        )
        config.write_text(config_text(*tables))
        self.form()
        (folder / "site.toml").write_text(SITE_FILE + keys)
        command = ("power", "site", "apply", str(folder / "site.toml"), "--yes")
        self.preview = preview = " ".join(self.run(*command, with_stderr=True).split())
        stated = re.search(r"(\d+)% of their full rating, for about (\d+) s, or (\d+) s", preview)
        percent, self.usual_seconds, self.longest_seconds = map(int, stated.groups())
        self.overload_ratio = percent / 100
        wait_until(self.is_lifted, seconds=120, why="the caps exceed one feed's rating")

    def is_lifted(self):
        domains = (domain for name in NAMES for domain in self.power(name)["currencies"])
        is_active = any(domain["fallback"]["is_active"] for domain in domains)
        return not is_active and self.caps_ratio() > 1.02

    def fallback(self):
        return self.power(NAMES[0])["currencies"][0]["fallback"]

    def caps_ratio(self, at_floor=()):
        """Return the highest current that the GPUs' limits allow on feed B alone, over its rating.

        The nodes in `at_floor` count as if they had their lowest possible caps.
        """
        caps = {}
        for name in NAMES:
            gpus = Store(self.machine_path(name)).read_now().gpus
            limits = [FLOOR_LIMIT_WATTS if name in at_floor else limit_watts(gpu) for gpu in gpus]
            caps[name] = wall_watts(limits)
        return highest_ratio(breaker_amperes(WIRING.with_failed_feed("a"), caps))

    def lose_feed(self, lowest_minute_ratio=0.7, highest_minute_ratio=1):
        """Fail feed A as all GPUs become busy, when the caps are highest, and watch the currents.

        Returns the last times at which the caps and the current were above a full rating.
        """
        self.site.reset_peaks()
        began = boottime_seconds()
        for name in NAMES:
            self.load(name, 1.0)
        self.site.fail_feed("a")
        caps_seconds = current_seconds = 0.0
        is_settled = False
        while (seconds := boottime_seconds() - began) < METER_SECONDS + SETTLE_SECONDS + 65:
            if self.caps_ratio() > 1:
                caps_seconds = seconds
            if highest_ratio(self.site.amperes()) > 1:
                current_seconds = seconds
            if not is_settled and seconds >= METER_SECONDS + SETTLE_SECONDS:
                highest = highest_ratio(self.site.highest_amperes())
                self.site.reset_peaks()
                is_settled = True
            time.sleep(0.1)
        minute = highest_ratio(self.site.highest_minute_amperes()) / CONTINUOUS_RATIO
        print(
            f"measured: caps {caps_seconds:.1f} s, current {highest:.0%} for "
            f"{current_seconds:.1f} s, later minute {minute:.0%}"
        )
        assert highest <= self.overload_ratio
        assert lowest_minute_ratio < minute <= highest_minute_ratio
        assert self.fallback()["are_caps_met"]
        return caps_seconds, current_seconds
