"""Agent processes that an operator joins into a cluster."""

from contextlib import ExitStack
from pathlib import Path
from typing import Any

from tests.support.harness.agent.agents import AgentProcess, run_esnode, running_agent, wait_until

FLAGS = (
    "--cluster-bind", "127.0.0.1:0", "--hardware", "simulated:h100x2",
    "--enable-ipmi", "false",
)  # fmt: skip


class Rack:
    """Starts agents on loopback, and runs an operator's commands against them."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.folder = folder
        self._stack = stack

    def start(self, name: str) -> AgentProcess:
        return self._stack.enter_context(running_agent(self.folder, *FLAGS, name=name))

    def run(self, agent: AgentProcess | Path, *words: str, code: int = 0, typed: str = "") -> str:
        """Run an `esnode cluster` command on an agent's machine; return its standard output."""
        state_dir = agent if isinstance(agent, Path) else agent.state_dir
        if typed:
            token = self.folder / "token"
            token.write_text(typed)
            words = (*words, "--token-file", str(token))
        done = run_esnode(self.folder, "cluster", *words, "--state-dir", str(state_dir))
        assert done.returncode == code, (words, done.stdout, done.stderr)
        assert "Traceback" not in done.stderr
        return done.stdout

    def states(self, agent: AgentProcess) -> dict[str, str]:
        """Return each node's state as this agent sees it, by name."""
        answer = agent.get("/v1/cluster")
        if answer.status != 200:
            return {}
        nodes: Any = answer.json()["nodes"]
        return {node["name"]: node["state"] for node in nodes}

    def wait_for(self, agent: AgentProcess, **expected: str) -> None:
        wanted = {name.replace("_", "-"): state for name, state in expected.items()}
        wait_until(
            lambda: self.states(agent) == wanted,
            seconds=20,
            why=f"{wanted} seen from {agent.state_dir.name}, not {self.states(agent)}",
        )
