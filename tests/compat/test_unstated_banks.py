"""A budget that was set under 0.7.0 does not protect the breakers of a PDU's banks.

After an upgrade, health checks fail until the operator describes the banks.
"""

import contextlib

import pytest

from tests.compat.racks import ONE, UpgradingRack
from tests.compat.release import install
from tests.support.harness.agent.agents import eventually, run_esnode

pytestmark = [pytest.mark.process, pytest.mark.slow]

BUDGET = "power budget set r01 --breaker 60A --volts 208 --phases 3 --peak breaker --yes"


def test_health_checks_fail_after_an_upgrade_until_the_banks_are_stated(tmp_path, tmp_path_factory):
    release = install(tmp_path_factory.mktemp("release"), "0.7.0")
    with contextlib.ExitStack() as stack:
        rack = UpgradingRack(tmp_path, stack, release)

        def check(code, text=""):
            for command in ("cluster status", "power status", "cluster alerts"):
                words = (f"--state-dir={rack.state_dir(ONE)}", *command.split())
                done = run_esnode(tmp_path, *words, timeout_seconds=90, **rack.environments[ONE])
                assert (done.returncode, text in done.stdout) == (code, True), done.stdout

        rack.form()
        eventually(lambda: rack.run(*BUDGET.split(), "--spread"))
        eventually(lambda: check(0))

        for name in rack.names:
            rack.upgrade(name)
        eventually(lambda: check(1, "bank"))

        eventually(lambda: rack.run(*BUDGET.split(), "--banks=6x20A", "--cords=6"))
        eventually(lambda: check(0))
