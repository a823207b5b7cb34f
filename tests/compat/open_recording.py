"""Start the present agent on each recorded state directory, and compare what it serves.

`test_recorded_state.py` runs this in namespaces that restore the recording's boot, and that keep
the agents from reaching the ports of their former peers.
"""

import json
import re
import sys
from collections import Counter
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from tests.compat.racks import UpgradingRack
from tests.compat.recorded_state import stored_facts
from tests.compat.release import releases_since
from tests.support.harness.agent.agents import eventually
from tests.support.harness.power.power_racks import NAMES, PowerRack

GROWING = ("events", "timeline", "history")
"""A running agent adds to these. Everything else must be equal."""


def check_facts(agent, version, expected):
    found = stored_facts(agent, version)
    for name in found.keys() & GROWING:
        found[name] = sorted((Counter(found[name]) & Counter(expected[name])).elements())
    if version not in releases_since("0.3.0"):
        # These releases served a migrated job's arrival as the time of its submission.
        found, expected = (
            facts | {"jobs": [json.loads(job)[:-1] for job in facts["jobs"]]}
            for facts in (found, expected)
        )
    lost = {name: (found[name], old) for name, old in expected.items() if found[name] != old}
    assert not lost, lost


def open_recording(folder, version):
    recording = json.loads((folder / "recording.json").read_text())
    program = "tests.support.programs.shifted_clock"
    within = (sys.executable, "-m", program, str(recording["unix_seconds"] + 10))
    with ExitStack() as stack:
        rack = UpgradingRack(folder, stack, None)
        for name in NAMES:  # one at a time, so that no peer replaces what a node has lost
            agent = PowerRack.start(rack, name, within=within)
            eventually(partial(check_facts, agent, version, recording["facts"][name]), seconds=30)
            agent.end()
            assert not re.search("unreadable|damaged|corrupt|newer", agent.log_path.read_text())
    assert not [path for path in folder.rglob("*") if path.suffix in (".unreadable", ".damaged")]


if __name__ == "__main__":
    open_recording(Path(sys.argv[1]), sys.argv[2])
