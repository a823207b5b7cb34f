"""Migration chaos run combined with the real rack power ledger.

Crashes and partitions affect both protocols, and jobs start only when the power gate is open. In
addition to random migrations, the real eviction policy moves jobs off drained, overheating and
power-capped hosts.
"""

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.migration.policy import MigrationCandidate, NodeConditions, decide
from esnode.model.job_states import Phase
from simulations.checkers import Violation
from simulations.migration.chaos import TICK_SECONDS, MigrationChaos, MigrationHost
from simulations.migration.node import MigrationNode
from simulations.power.node import PowerNode
from simulations.power.site import Site

IDLE_RATIO = 0.05
"""Idle draw as a fraction of maximum draw."""
BUDGET_RATIO = 0.05
DRAIN_RATIO = 0.01
HEAT_RATIO = 0.01
"""Events per second: budget changes per rack; drains and overheating per host."""
BUDGETS = (0.3, 0.7)
"""Budget range as a fraction of the rack's maximum draw."""
LASTS_SECONDS = (10.0, 60.0)
STEP_CRASH_RATIO = 0.002


class _Rack(Site):
    """A rack in which a crash between ledger steps also interrupts migrations."""

    hall: PoweredMigrationChaos

    def _crash_between_steps(self, node: PowerNode) -> None:
        if self.hall.is_storming:
            self.hall.crash_agent(node)


@dataclass(slots=True, kw_only=True)
class HostConditions:
    """Host conditions that trigger eviction."""

    drain_reason: str = ""
    heat: str = ""
    short_since_seconds: float | None = None


class PoweredMigrationChaos(MigrationChaos):
    """A migration chaos run in one rack with a power budget.

    Each host is also a node of a power `Site` in the same virtual time. The overrides keep the two
    in step: a crash or reboot strikes both, running jobs set the demand, and a closed gate stops
    jobs from starting. Power violations are copied to the migration checker.
    """

    def __init__(self, nodes: int, seed: int, *, make: type[MigrationNode] = MigrationNode) -> None:
        super().__init__(nodes, seed, make=make)
        self.rack = _Rack(nodes, seed, step_crash_ratio=STEP_CRASH_RATIO, world=self.world)
        self.rack.hall = self
        self._power = dict(zip(self.hosts, self.rack.nodes.values(), strict=True))
        self._host_conditions = {node_id: HostConditions() for node_id in self.hosts}
        addresses = {
            power.node_id: self.hosts[node_id].address for node_id, power in self._power.items()
        }
        self.rack.cut(lambda a, b: self.network.way(addresses[a], addresses[b]).is_cut)
        self.figures |= dict.fromkeys(("budgets", "drains", "heats", "left_by_policy"), 0)

    @property
    def is_storming(self) -> bool:
        """Whether faults are still being injected."""
        return self._is_storming

    def crash_agent(self, power: PowerNode) -> None:
        """Crash an agent during a ledger step."""
        node_id = next(node_id for node_id, node in self._power.items() if node is power)
        self.fall(self.hosts[node_id], self._chance.uniform(0.5, 10.0), is_reboot=False)

    def check_invariants(self) -> bool:
        """Check the power budget as well as the jobs."""
        self.rack.check()
        for checker in self.rack.checkers.values():
            for violation in checker.violations:
                what = f"{violation.promise}: {violation.detail}"
                accused = Violation(at_seconds=violation.at_seconds, node="power", what=what)
                if accused not in self.checker.violations:
                    self.checker.violations.append(accused)
        return MigrationChaos.check_invariants(self)

    def tick(self, host: MigrationHost) -> None:
        """Advance the host, and let its power demand follow its jobs."""
        MigrationChaos.tick(self, host)
        power = self._power[host.node.id]
        ratio = IDLE_RATIO + (1 - IDLE_RATIO) * len(host.node.processes) / host.gpu_count
        demand_watts = int(power.machine.maximum_watts * min(1.0, ratio))
        if not host.is_dead and power.machine.demand_watts != demand_watts:
            power.machine.demand_watts = demand_watts
            power.push_wants()
        if host.node.is_up and not host.is_dead:
            self._note_shortage(host, power)
            self._evacuate(host)

    def _may_start(self, host: MigrationHost) -> bool:
        machine = self._power[host.node.id].machine
        conditions = self._host_conditions[host.node.id]
        return host.is_cleared and machine.is_gate_open and not conditions.drain_reason

    def _note_shortage(self, host: MigrationHost, power: PowerNode) -> None:
        conditions = self._host_conditions[host.node.id]
        if power.machine.limit_watts >= power.machine.demand_watts:
            conditions.short_since_seconds = None
        elif conditions.short_since_seconds is None:
            conditions.short_since_seconds = self.world.now

    def _evacuate(self, host: MigrationHost) -> None:
        """Migrate the jobs chosen by the eviction policy to random undrained hosts."""
        node = host.node
        conditions = self._host_conditions[host.node.id]
        if not host.is_cleared or conditions == HostConditions():
            return
        jobs = [
            MigrationCandidate(job=job.id, gpus=("gpu",), moved_at_seconds=job.moved_unix_seconds)
            for job in node.job_table.held(Phase.QUEUED, Phase.RUNNING)
            if not node.is_leaving(job.id)
        ]
        condition = NodeConditions(
            drain_reason=conditions.drain_reason,
            hot={"gpu": conditions.heat} if conditions.heat else {},
            short_since_seconds=conditions.short_since_seconds,
            steady_seconds=60.0,
        )
        leaving = sum(not migration.departure.outcome for migration in node.migrations.values())
        proposals, _ = decide(condition, jobs, (), leaving, self.world.now)
        others = [
            node_id
            for node_id, peer in self.hosts.items()
            if peer is not host and not self._host_conditions[node_id].drain_reason
        ]
        for proposal in proposals if others else ():
            self.figures["left_by_policy"] += 1
            held = next(job for job in node.job_table if job.id == proposal.job)
            node.begin(held.id, self._chance.choice(others), stop_seconds=30.0)
        self._settle(host)

    def misfortune(self, host: MigrationHost) -> None:
        """Draw a fault, a drain or a new budget."""
        node_id = host.node.id
        if self._falls(BUDGET_RATIO * TICK_SECONDS / len(self.hosts)):
            self.figures["budgets"] += 1
            most = sum(node.machine.maximum_watts for node in self._power.values())
            self.rack.set_budget(self._chance.uniform(*BUDGETS) * most)
        if self._falls(DRAIN_RATIO * TICK_SECONDS):
            self.figures["drains"] += 1
            self._host_conditions[node_id].drain_reason = "new fans"
            self.world.after(self._chance.uniform(*LASTS_SECONDS), self._mend, node_id)
        if self._falls(HEAT_RATIO * TICK_SECONDS):
            self.figures["heats"] += 1
            self._host_conditions[node_id].heat = "hot"
            self.world.after(self._chance.uniform(*LASTS_SECONDS), self._mend, node_id)
        MigrationChaos.misfortune(self, host)

    def _mend(self, node_id: NodeId) -> None:
        self._host_conditions[node_id] = HostConditions()

    def die(self, host: MigrationHost) -> None:
        """Switch a host off for good."""
        MigrationChaos.die(self, host)
        power = self._power[host.node.id]
        if power.is_up:
            power.stop()
        power.machine.power_off()

    def fall(self, host: MigrationHost, away: float, *, is_reboot: bool) -> None:
        """Stop a host's agent for a while, or reboot the host."""
        MigrationChaos.fall(self, host, away, is_reboot=is_reboot)
        power = self._power[host.node.id]
        if power.is_up:
            power.stop()
        if is_reboot:
            power.machine.reboot()

    def come_back(self, host: MigrationHost, incarnation: int, is_new_boot: bool) -> None:
        """Restart the host's agent together with its power control."""
        MigrationChaos.come_back(self, host, incarnation, is_new_boot)
        power = self._power[host.node.id]
        if incarnation != host.incarnation or host.is_dead or power.is_up:
            return
        if not power.machine.is_on:
            power.machine.is_on = True
            power.machine.reboot()
        power.start()
