"""Racks of real agents under a budget, checked from the simulated hardware's files."""

import json
import signal
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from esnode.cli.demo.budget_checker import BudgetChecker, BudgetCheckResult
from esnode.drivers.simulated.files import exclusive_lock
from tests.support.harness.agent.agents import AgentProcess, run_esnode, running_agent, wait_until
from tests.support.harness.agent.forked_commands import forked_commands

GPU = "h100"
REST_WATTS = 600
"""The node's draw without its two GPUs, in watts. A higher figure would hide a budget violation."""
FLAGS = (
    "--cluster-bind", "127.0.0.1:0", "--hardware", f"simulated:{GPU}x2",
    "--enable-ipmi", "false", "--power-rest-watts", str(REST_WATTS),
)  # fmt: skip
MARGIN_RATIO = 0.03
NAMES = ("gpu-01", "gpu-02", "gpu-03")


class PowerRack:
    """Agents of one rack on loopback, each with a simulated machine."""

    def __init__(
        self,
        folder: Path,
        stack: ExitStack,
        names: Sequence[str] = NAMES,
        flags: Sequence[str] = (),
        *,
        is_apart: bool = False,
    ) -> None:
        self.folder = folder
        self.names = tuple(names)
        self._flags = (*FLAGS, *flags)
        self._is_apart = is_apart
        self._stack = stack
        self.within: dict[str, tuple[str, ...]] = {}
        """Command prefix per agent, e.g. to give it a private mount namespace."""
        self.agents: dict[str, AgentProcess] = {}
        self.floor_watts = 0
        self.budget_watts = 0
        self.since_seconds = 0.0
        """The time, in seconds since the boot, from which the caps must total less
        than the budget.
        """

    def start(self, name: str, **more: object) -> AgentProcess:
        if "PYTHONPATH" not in more:  # an earlier release does not know this setting
            more = {"ESNODE_SIMULATED_SENSORS": "realistic"} | more
        more = {"within": self.within.get(name, ())} | more
        agent = self._stack.enter_context(
            running_agent(self.folder, *self.flags_of(name), name=name, **more)
        )
        self.agents[name] = agent
        return agent

    def flags_of(self, name: str) -> tuple[str, ...]:
        return (*self._flags, f"--simulated-hardware-path={self.machine_path(name)}")

    def state_dir(self, name: str) -> Path:
        return self.folder / f"{name}-state"

    def machine_path(self, name: str) -> Path:
        """Return the file that holds the state of a node's simulated hardware.

        With `is_apart`, the file is outside the node's state directory, so it survives the loss of
        that directory.
        """
        apart = self.folder / f"{name}-machine.json"
        return apart if self._is_apart else self.state_dir(name) / "simulated-hardware.json"

    def ledger_path(self, name: str) -> Path:
        return self.state_dir(name) / "power" / "ledger-rack:r01.log"

    def command_environment(self) -> dict[str, str]:
        """Return further variables for commands, e.g. to run those of an earlier release."""
        return {}

    def run(self, *words: str, on: str = NAMES[0], code: int = 0, with_stderr: bool = False) -> str:
        """Run an esnode command on a node, assert its exit code, and return its output."""
        prefix: tuple[str, ...] = ()
        if on in self.within and on in self.agents:
            prefix = ("nsenter", f"--mount=/proc/{self.agents[on].pid}/ns/mnt")
        end = words.index("--") if "--" in words else len(words)
        done = run_esnode(
            self.folder,
            *words[:end],
            "--state-dir",
            str(self.state_dir(on)),
            *words[end:],
            timeout_seconds=60,
            within=prefix,
            ESNODE_SIMULATED_HARDWARE_PATH=str(self.machine_path(on)),
            **self.command_environment(),
        )
        assert done.returncode == code, (words, done.stdout, done.stderr)
        return done.stdout + done.stderr if with_stderr else done.stdout

    @contextmanager
    def paused(self, name: str) -> Iterator[None]:
        """Suspend an agent, at a moment when it does not hold its machine's lock."""
        process, machine = self.agents[name].process, self.machine_path(name)
        with exclusive_lock(machine.with_name(f"{machine.name}.lock")):
            process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            process.send_signal(signal.SIGCONT)

    @forked_commands()
    def form(self, racks: Mapping[str, str] | None = None) -> None:
        """Start the agents, form a cluster, and wait until every node sees all members' GPUs.

        `racks` names the rack of each node that is not in r01.
        """
        first, *others = self.names
        self.start(first)
        self.run("cluster", "init", "lab", "--name", first)
        token = self.folder / "token"
        token.write_text(self.run("cluster", "invite", "--rack", "r01"))
        for name in others:
            self.start(name)
            if racks is not None:
                token.write_text(self.run("cluster", "invite", "--rack", racks.get(name, "r01")))
            self.run("cluster", "join", "--name", name, "--token-file", str(token), on=name)
        wait_until(
            lambda: all(self._members(name) == len(self.names) for name in self.names),
            seconds=60,
            why="every node lists all members",
        )
        wait_until(
            lambda: all(map(self._sees_all_gpus, self.names)),
            seconds=60,
            why="every node sees all members' GPUs",
        )

    def _sees_all_gpus(self, name: str) -> bool:
        """Whether this agent knows the number of GPUs of every node.

        A node can join the cluster before it has read all its GPUs, and reports no number until
        then.
        """
        nodes: Any = self.agents[name].get("/v1/cluster").json()["nodes"]
        return all(node["gpus"]["total"] is not None for node in nodes)

    def _members(self, name: str) -> int:
        answer = self.agents[name].get("/v1/cluster")
        nodes: Any = answer.json().get("nodes", [])
        # On a busy machine, a recently suspected node shows as degraded for a while.
        return sum(node["state"] in ("alive", "degraded") for node in nodes)

    @forked_commands()
    def create_budget(self, shared_ratio: float = 0.5) -> None:
        """Set a budget that covers each node's lowest draw, plus this fraction of the range from
        there to its highest draw.
        """
        cap: Any = self.power(self.names[0])["cap"]
        self.floor_watts = cap["lowest_watts"] + 20
        dynamic = shared_ratio * (cap["highest_watts"] - self.floor_watts)
        self.budget_watts = round(
            len(self.names) * (self.floor_watts + dynamic) / (1 - MARGIN_RATIO)
        )
        slots = "".join(
            f'[[slots]]\nslot = "u{place:02}"\nnode = "{name}"\nfloor = {self.floor_watts}\n'
            for place, name in enumerate(self.names, 1)
        )
        file = self.folder / "rack.toml"
        file.write_text(f'rack = "r01"\nbudget = {self.budget_watts}\nmargin = "3%"\n{slots}')
        self.run("power", "genesis", "--file", str(file), "--yes")
        wait_until(
            lambda: all(self.grade(name) in ("A", "B") for name in self.agents),
            seconds=30,
            why="the budget is enforced",
        )
        self.since_seconds = boottime_seconds()

    def power(self, name: str) -> dict[str, Any]:
        return self.agents[name].get("/v1/power").json()

    def grade(self, name: str) -> str:
        domains: Any = self.power(name)["currencies"]
        return str(domains[0]["grade"]) if domains else ""

    def cap(self, name: str) -> int:
        cap: Any = self.power(name)["cap"]
        return int(cap["in_force_watts"] or 0)

    @property
    def allowed_watts(self) -> float:
        """The budget less its safety margin: the most that the machines may draw at any instant."""
        return self.budget_watts * (1 - MARGIN_RATIO)

    @forked_commands()
    def load(self, name: str, ratio: float) -> None:
        """Set the load of the node's simulated GPUs, even if the agent would not let a job start
        yet.
        """
        path = str(self.machine_path(name))
        words = ("simulated", "load", "all", str(ratio), "--path", path, "--past-gate")
        done = run_esnode(self.folder, *words)
        assert done.returncode == 0, done.stderr

    def budget_checker(self) -> BudgetChecker:
        """Return a checker that reads caps from the simulated hardware's files."""
        return BudgetChecker(
            [self.machine_path(name) for name in self.names],
            allowed_watts=self.allowed_watts,
            since_seconds=self.since_seconds,
        )

    def check_budget(self) -> BudgetCheckResult:
        """Check the sum of the caps at every instant since the budget took effect."""
        result = self.budget_checker().conclude()
        assert result.instants > 0
        return result

    def audit(self, name: str) -> list[dict[str, Any]]:
        path = self.state_dir(name) / "power" / "audit.jsonl"
        return [json.loads(line) for line in path.read_text().splitlines()]


def boottime_seconds() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def all_of(what: Callable[[str], bool], names: Iterable[str] = NAMES) -> bool:
    return all(what(name) for name in names)


def kinds(audit: Sequence[dict[str, Any]]) -> set[str]:
    return {str(line["kind"]) for line in audit}
