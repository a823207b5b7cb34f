"""Job lists and GPU alerts work in both directions beside an agent of the last release."""

import json
from contextlib import ExitStack

import pytest

from tests.compat.racks import ONE, THREE, TWO, UpgradingRack
from tests.support.harness.agent.agents import eventually
from tests.support.harness.views.web_pages import visible_text

pytestmark = [pytest.mark.process, pytest.mark.slow]


def test_lists_beside_the_last_release(tmp_path, release):
    with ExitStack() as stack:
        rack = UpgradingRack(tmp_path, stack, release)
        rack.environments |= {ONE: {}, TWO: {}}
        rack.form()
        (tmp_path / "lr.txt").write_text("true\n" * 600)
        for name in (TWO, THREE):
            rack.script(name, "exit 3", "failed", f"--name=crashed-{name}")
            gate = rack.script(name, "sleep 600", "running")
            rack.run("job", "submit", f"--after={gate}", "--each=lr.txt", on=name)
        rack.run("simulated", "fault", "0", "xid", "79", on=TWO)

        def page(query, on=ONE):
            return visible_text(rack.agents[on].get(f"/?{query}", Accept="text/html").text)

        def check():
            text = page("view=jobs&show=failed")
            assert all(f"crashed-{name}" in text for name in (TWO, THREE))
            assert f"{THREE} has " in text
            assert "which its older agent can neither list nor filter" in text
            assert f"{TWO} has " not in text

            listing = json.loads(rack.run("jobs", "--state=queued", "--json"))
            assert sum(job["node_name"] == TWO for job in listing["jobs"]) == 600

            # The older agent reads the longer rows and conditions, and true counts.
            older = json.loads(rack.run("jobs", "--json", on=THREE))
            (source,) = (node for node in older["nodes"] if node["name"] == TWO)
            listed_count = sum(job["node_name"] == TWO for job in older["jobs"])
            assert listed_count + source["more_count"] == 601
            assert "GPU 0: Xid 79" in page("", on=THREE)

            nodes = rack.agents[ONE].get("/v1/cluster").json()["nodes"]
            (node,) = (one for one in nodes if one["name"] == TWO)
            (fault,) = (one for one in node["conditions"] if one["kind"] == "gpu_fault")
            assert (fault["gpu_index"], fault.get("xid")) == (0, 79)

        eventually(check, seconds=90)
