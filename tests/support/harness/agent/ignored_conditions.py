"""Silences a real agent's false alarm with `ignore_conditions`, as its operator would."""

import re
import signal

from tests.support.harness.agent.agents import AgentProcess

QUIET_HOST = tuple(
    f"--enable-{name}=false" for name in ("memory", "disk", "network", "ipmi", "units")
)
"""Flags that silence the host's own warnings, because the test machine may be overloaded."""


def follow_advice(agent: AgentProcess, output: str) -> None:
    """Copy the `ignore_conditions` line that an alert printed into esnode.toml, and reload the
    agent.
    """
    (line,) = re.findall(r"ignore_conditions = \[.*\]", output)
    (agent.log_path.parent / "esnode.toml").write_text(f"{line}\n")
    agent.process.send_signal(signal.SIGHUP)
