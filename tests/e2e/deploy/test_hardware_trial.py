"""Runs the manual's procedure for trying esnode on real hardware, here on simulated GPUs.

esnode is installed from the Debian package, under systemd.
"""

import json
import re

import pytest

from tests.support.builders.package_config import CONFIG
from tests.support.harness.agent.agents import REPOSITORY
from tests.support.harness.machines.systemd_hosts import systemd_host

pytestmark = [pytest.mark.slow, pytest.mark.process]

LOAD = "sh -c 'esnode simulated load all 1; sleep 3600'"
DEFAULT_LIMITS = "esnode metrics | grep -c '^esnode_gpu_power_limit_watts.* 700' | grep -x 2"


def trial_commands():
    page = (REPOSITORY / "docs/platform-matrix.md").read_text(encoding="utf-8")
    section = page.partition("The self-test changes the power limits")[2]
    block = re.search(r"(?m)(^    .*\n)+", section)[0]
    return [line.strip() for line in block.splitlines()]


def test_trial_leaves_a_report_a_bundle_and_the_original_limits(tmp_path, packages):
    status, enforce, self_test, bundle = trial_commands()
    with systemd_host(tmp_path / "host") as host:
        host.run("mkdir /etc/esnode; cat > /etc/esnode/esnode.toml", input=CONFIG)
        host.run(f"dpkg -i {host.upload(packages.deb)}")
        host.wait_for(DEFAULT_LIMITS)

        print(host.run(status, code=None))
        print(host.run(enforce))
        # Without a terminal, the command cannot ask for its confirmation.
        self_test = self_test.replace("-- LOAD_COMMAND", f"--yes -- {LOAD}")
        print(host.run(f"cd /root; {self_test}", code=None))
        print(host.run(f"cd /root; {bundle}", code=None))

        report = json.loads(host.run("cat /root/self-test.json"))
        results = {check["check"]: check["result"] for check in report["checks"]}
        assert (results["access"], results["reserve"]) == ("holds", "holds")
        assert results["overhead"] == "not measured"  # it needs a load that reports its steps
        assert "manifest.json" in host.run("tar -tf /root/esnode-*.tar.gz")
        host.wait_for(DEFAULT_LIMITS)

        host.run("dpkg --remove esnode")
        assert not host.succeeds("pgrep -f 'scripts/[e]snode|sleep [3]600'")
