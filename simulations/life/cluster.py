"""The servers of one run, and their operator's terminal."""

import json
import random
import sys
from collections import defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from itertools import takewhile
from math import inf
from pathlib import Path
from typing import Any

from click.testing import CliRunner

from cluster.identity.operator_log import merge_records
from cluster.identity.operator_records import SignedRecord
from cluster.power.domain_ids import domain_argument, domain_id_of, is_rack_domain
from cluster.power.ledger.domain_config import DomainConfig, domain_configs_of, read_domain_configs
from cluster.power.ledger.nesting import contained_racks, fixed_racks
from cluster.power.units import PowerDomainId
from esnode.cli import cli
from esnode.power.wiring.ids import is_circuit_domain
from esnode.sdk.base.log import POST_PATH
from simulations.life import sandbox
from simulations.life.expectations import Budget, Expectations, StaticCap
from simulations.life.hardware import Hardware, Process
from simulations.life.network import PORT, Network
from simulations.life.server import Server

ADMIN = "admin"
SPARE = "n4"
"""The server that may join r01 later."""
_LAYOUTS = (("r01", "r01"), ("r01", "r01"), ("r01",) * 3, ("r01", "r01", "r02"))


class Skip(Exception):
    """An operation does not apply to the present state, and has changed nothing."""


class Violation(Exception):
    """An invariant does not hold."""

    def __init__(self, invariant: str, detail: str) -> None:
        super().__init__(f"{invariant}: {detail}")
        self.invariant = invariant


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """What a command did."""

    exit_code: int
    stdout: str
    output: str

    @property
    def document(self) -> dict[str, Any]:
        """The JSON output; empty if there is none."""
        return dict(json.loads(self.stdout)) if self.stdout.startswith("{") else {}

    @property
    def error(self) -> str:
        """The error, which can take several lines; without one, the last line of the output."""
        lines = self.output.strip().splitlines()
        errors = list(takewhile(lambda line: line.startswith("esnode: "), reversed(lines)))
        return " ".join(reversed(errors)) or lines[-1]


class Cluster:
    """A cluster of whole agents, whose size and hardware follow from the seed.

    Every operation receives it as `life`. `server`, `running` and `process` find an operation's
    target, or raise `Skip`. `run` and `sign` execute real `esnode` commands, during which virtual
    time passes. `read_log` copies what those have signed into `expected`, the model with which
    the checks compare the hardware. Checks attach through the `on_*` callbacks and report
    through `fail`.
    """

    def __init__(self, seed: int, folder: Path, trace: Callable[[str], None]) -> None:
        self.seed = seed
        self.servers: dict[str, Server] = {}
        """The members, except those that are destroyed."""
        self.destroyed: dict[str, Server] = {}
        self.unrecovered: list[str] = []
        self.expected = Expectations()
        self.violations: list[Violation] = []
        self.draws: dict[str, list[tuple[float, float]]] = defaultdict(list)
        """By rack: the time and the true draw of its powered servers, every second."""
        self.calm_since_seconds = 0.0
        """When the last agent or partition came or went."""
        self.on_join: Callable[[Server], None] = lambda server: None
        self._folder = folder
        self._trace = trace
        self.site_file = folder / "site.toml"
        self.wiring_file = folder / "wiring.toml"
        self.wiring_keys = ""
        """The phases that the operator last stated."""
        self.has_cabling = False
        """Whether any site file has stated breakers, which the ending must remove."""
        self.fallback_exceeded_seconds: dict[str, float] = {}
        """When each rack last drew more than a fallback that had long begun."""
        self.raise_due_seconds = 0.0
        """When an agent must have undone the latest raise of another program."""
        self.earlier_joules: dict[str, float] = {}
        """What each server used before years passed, and so before a report's period."""
        self.lost_ledgers: set[str] = set()
        """The servers that have ever lost a ledger."""
        self.lower_bound_checks: list[str] = []
        self._signing: Server | None = None
        self.records = dict[bytes, SignedRecord]()
        """Of every branch. Removing a key voids none of them."""
        self._last_log: object = None
        self.command = ""
        """The running command that signs."""
        self.may_fork = False
        self.on_sign: Callable[[], None] = lambda: None
        self.on_change: Callable[[Server, DomainConfig | None, DomainConfig], None] = lambda *_: (
            None
        )
        self.on_record: Callable[[], None] = lambda: None
        """Called between two requests of a command, after each record: a second operator's turn."""
        self._configs: dict[PowerDomainId, DomainConfig] = {}
        self.network = Network(random.Random(f"{seed}/network"))
        self.loop = sandbox.install(seed, self.servers, partial(self.fail, "no-error"))
        self._send = sandbox.patch("esnode.client:_send", self._send_and_note)
        self._rng = random.Random(f"{seed}/servers")
        self._racks = self._rng.choice(_LAYOUTS)
        self._sensors = random.Random(f"{seed}/sensors").choice(("realistic", "realistic", "ideal"))
        self._gpus_count = self._rng.choice((1, 1, 2))
        self._observing_ratio = self._rng.choice((0, 0, 0, 0, 0, 0, 0.5, 1))

    def _send_and_note(self, endpoint: object, method: str, path: str, **options: object) -> object:
        response = self._send(endpoint, method, path, **options)
        if path == POST_PATH:
            self.read_log()
            self.on_record()
        return response

    @property
    def now(self) -> float:
        """The virtual time in seconds."""
        return self.loop.now()

    def trace(self, line: str) -> None:
        """Report an event to `--verbose`."""
        self._trace(f"{self.now:7.1f}  {line}")

    def fail(self, invariant: str, detail: str) -> None:
        """Record a violation. The run ends after the present step."""
        self.violations.append(Violation(invariant, f"at {self.now:.1f} s, {detail}"))

    def form(self) -> None:
        """Create the cluster."""
        for number, rack in enumerate(self._racks, 1):
            self.add(f"n{number}", rack)
        self.loop.sleep(2)

    def add(self, name: str, rack: str) -> None:
        """Enrol and start a new server."""
        hardware = Hardware(name, self._gpus_count, self.loop.now)
        hardware.site_watts = self._rng.choice((None, None, None, None, None, 450))
        hardware.reset()
        server = Server(
            name=name,
            rack=rack,
            host=f"192.0.2.{name[1:]}",
            folder=self._folder / name,
            hardware=hardware,
            loop=self.loop,
            network=self.network,
            joined_seconds=self.now,
            sensors=self._sensors,
            is_observing=self._rng.random() < self._observing_ratio,
        )
        if self.servers:
            seeds = " ".join(f"--seed {peer.host}:{PORT}" for peer in self.servers.values())
            token = self.run(server, f"cluster invite --rack {rack} {seeds}").stdout
            self.run(server, f"cluster join --name {name}", stdin=token)
        else:
            self.run(server, f"cluster init lab --name {name} --rack {rack}")
        self.servers[name] = server
        self.trace(server.describe())
        self.on_join(server)
        self.start(server)

    def start(self, server: Server) -> None:
        """Start an agent, after powering its server on if needed."""
        self.disturb()
        server.start()

    def disturb(self, *, seconds: float = 0.0) -> None:
        """Note that the nodes may be out of touch now, and for this much longer."""
        self.calm_since_seconds = max(self.calm_since_seconds, self.now + seconds)

    def record_cabling(self, *, has_cabling: bool) -> None:
        """Record whether the site file states the cords."""
        self.has_cabling = has_cabling

    def allow_raise(self, seconds: float) -> None:
        """Give the agents this long to undo another program's raise."""
        self.raise_due_seconds = self.now + seconds

    def server(self, name: str) -> Server:
        """Return a member, or skip the operation."""
        if name not in self.servers:
            raise Skip
        return self.servers[name]

    def running(self, name: str) -> Server:
        """Return a member whose agent runs, or skip the operation."""
        if self.server(name).agent is None:
            raise Skip
        return self.servers[name]

    def process(self, job: str) -> tuple[Server, Process]:
        """Return where a job runs, or skip the operation."""
        for server in self.servers.values():
            for process in server.hardware.running:
                if process.name == job:
                    return server, process
        raise Skip

    def describe_limits(self) -> str:
        """Describe the GPUs' limits in one line."""
        return "  ".join(
            f"{name} {'/'.join(str(gpu.limit_requested_watts) for gpu in server.hardware.gpus)} W"
            for name, server in self.servers.items()
        )

    def rack(self, rack: str) -> list[Server]:
        """Return a rack's servers, or those that have a slot in a domain above racks."""
        if ":" in rack:
            holders = config.holders if (config := self.config(rack)) else ()
            return [server for server in self.servers.values() if server.node_id in holders]
        return [server for server in self.servers.values() if server.rack == rack]

    @property
    def domains(self) -> list[str]:
        """The domains above racks that have a budget."""
        budgeted = self._budgeted()
        return [key for key in budgeted if not (is_rack_domain(key) or is_circuit_domain(key))]

    @property
    def circuits(self) -> list[str]:
        """The phases, banks and busway lines that have a budget."""
        return [key for key in self._budgeted() if is_circuit_domain(key)]

    def _budgeted(self) -> list[PowerDomainId]:
        return [key for key, config in self._configs.items() if not config.is_removed]

    def racks_under(self, domain: str) -> set[str]:
        """Return the racks that have a slot in a domain, or count in it as a whole."""
        config = self._configs[PowerDomainId(domain)]
        return {*contained_racks(config, {}), *fixed_racks(config)}

    def config(self, rack: str) -> DomainConfig | None:
        """Return a rack's slots and margin, as the operator signed them."""
        return self._configs.get(domain_id_of(rack))

    def lacks_a_ledger(self, server: Server) -> bool:
        """Whether a running agent has lost a ledger, and so can confirm no budget."""
        if server.agent is None or server.name not in self.lost_ledgers:
            return False
        power = server.agent.power
        return bool(power.error or (power.governor and power.governor.power.quarantined))

    def has_slot(self, server: Server, domain: str = "") -> bool:
        """Whether the operator gave a server a slot in a domain; by default, in its rack."""
        config = self.config(domain or server.rack)
        return config is not None and server.node_id in config.holders

    def is_current(self, server: Server) -> bool:
        """Whether an agent has the whole operator log, so that signing there causes no fork."""
        member = server.member
        return member is not None and self.records.keys() <= _log_hashes(server)

    def key_folder(self, key: str) -> Path:
        """Return where an operator key is stored."""
        return self._folder / (".config/esnode/lab" if key == ADMIN else key)

    def run(self, server: Server, command: str, *, stdin: str = "") -> Outcome:
        """Run `esnode COMMAND` on a server. The cluster runs while the command waits."""
        self.trace(f"{server.name}$ esnode {command}")
        home = str(self._folder)
        sys.argv = ["esnode", "--state-dir", str(server.folder), *command.split()]
        result = CliRunner().invoke(
            cli,
            sys.argv[1:],
            input=stdin,
            env={"HOME": home, "XDG_CONFIG_HOME": None, "ESNODE_CONFIG": f"{home}/esnode.toml"},
            catch_exceptions=False,
        )
        shown = result.stderr if "--json" in command else result.output
        self.trace(f"exit code {result.exit_code}\n{shown}".rstrip())
        return Outcome(exit_code=result.exit_code, stdout=result.stdout, output=result.output)

    def sign(self, server: Server, command: str, key: str = ADMIN) -> Outcome:
        """Run a command that needs an operator key, or skip the operation if it would fork."""
        is_ready = self.is_current(server) or (self.may_fork and server.member)
        if not is_ready or not self.key_folder(key).exists():
            raise Skip
        outer = (self._signing, self.command)
        self._signing = server
        self.command = command
        if command.startswith(("power site apply", "power budget remove")):
            self.expected.phases = [one for one in self.expected.phases if one.outlasts == command]
        self.on_sign()
        outcome = self.run(server, f"{command} --operator-dir {self.key_folder(key)}")
        self.read_log()
        self._signing, self.command = outer
        return outcome

    def read_log(self) -> None:
        """Note the records that the running command has signed so far."""
        server = self._signing
        member = server and server.member
        if not server or not member or (log := member.peer.roster.log) is self._last_log:
            return
        self._last_log = log
        if self.records.keys() >= _log_hashes(server):
            return
        self.records |= {signed.hash: signed for signed in log.records}
        before = self._configs
        self._configs = dict(read_domain_configs(merge_records(self.records.values())))
        self._note_budgets(domain_configs_of(log, include_removed=True))  # of this branch alone
        self._note_budgets(self._configs)
        for domain_id, config in self._configs.items():
            self.expected.note_members(domain_argument(domain_id), config.holders, self.now)
            if config.fallback != (before[domain_id].fallback if domain_id in before else None):
                self.expected.fallback_seconds[domain_argument(domain_id)] = self.now
            if config != before.get(domain_id):
                self.on_change(server, before.get(domain_id), config)

    def _note_budgets(self, configs: Mapping[PowerDomainId, DomainConfig]) -> None:
        for domain_id, config in configs.items():
            rack = domain_argument(domain_id)
            watts = inf if config.is_removed else config.budget_watts
            last = self.expected.budget(rack)
            if (watts, config.peak_watts) != (last.watts, last.peak_watts):
                budget = Budget(watts=watts, peak_watts=config.peak_watts, signed_seconds=self.now)
                self.expected.budgets.setdefault(rack, []).append(budget)
        for rack in {*self._racks, *(server.rack for server in self.servers.values())}:
            cap_watts = self._static_cap(rack, configs.get(domain_id_of(rack)))
            is_frozen = rack in self.expected.frozen
            before = self.expected.static_caps_since(rack, inf)[-1]
            if (cap_watts, is_frozen) != (before.watts, before.is_frozen):
                cap = StaticCap(watts=cap_watts, is_frozen=is_frozen, signed_seconds=self.now)
                self.expected.static_caps.setdefault(rack, []).append(cap)

    def _static_cap(self, rack: str, config: DomainConfig | None) -> float:
        """Return what an operator would give each node by hand, above its floor."""
        if rack not in self.expected.frozen or not config or config.is_removed:
            return inf
        return config.layout.shared_watts(config.budget_watts) / max(1, len(config.holders))

    def wait_for(self, is_done: Callable[[], bool], *, seconds: float) -> bool:
        """Run until a condition holds, an invariant fails or the time is up."""
        deadline = self.now + seconds
        while not is_done() and not self.violations and self.now < deadline:
            self.loop.sleep(1)
        return is_done()


def _log_hashes(server: Server) -> set[bytes]:
    member = server.member
    if member is None:
        return set()
    log = member.peer.roster.log
    return {signed.hash for signed in (*log.records, *log.links)}
