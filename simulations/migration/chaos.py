"""Chaos run: nodes migrate jobs under random faults, checked after every event."""

from dataclasses import field

from cluster.base.ids import NodeId
from cluster.base.signatures import KeyedHashKeyring
from cluster.base.structs import dataclass
from cluster.gossip.messages import Address
from cluster.migration.messages import Reply
from esnode.jobs.model.ids import JobId, make_job_id
from esnode.jobs.model.records import Reclaimed, ReclaimedByPeer, Released
from esnode.jobs.model.spec import JobSpec
from esnode.model.job_states import Phase
from simulations.migration.checker import MigrationChecker
from simulations.migration.node import MigrationNode
from simulations.migration.types import AdmissionHooks, SentMessage
from simulations.network import CUT, Network
from simulations.world import World

TICK_SECONDS = 0.5
SPEC = JobSpec(name="work", command=("work",), checkpoint="app", gpu_count=1)
HEAL_SECONDS = 200.0
"""Exceeds the stop timeout, the reservation timeout and the longest retry interval."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FaultRates:
    """Fault rates, per node and second unless stated otherwise."""

    storm_seconds: float = 180.0
    move_ratio: float = 0.3
    loss_ratio: float = 0.2
    duplicate_ratio: float = 0.02
    crash_ratio: float = 0.01
    """One third of crashes are host reboots."""
    crash_at_write_ratio: float = 0.05
    """Fraction of writes during which the agent crashes."""
    refusal_ratio: float = 0.03
    """Fraction of writes that fail."""
    decline_ratio: float = 0.05
    """Fraction of requests that the destination rejects permanently."""
    cut_ratio: float = 0.01
    death_ratio: float = 0.001
    """Rate of host failures that last until an operator reclaims the jobs."""


DEFAULT_FAULT_RATES = FaultRates()


@dataclass(frozen=True, slots=True, kw_only=True)
class SimulatedReclaim:
    """An operator command that reassigns a job from a powered-off host."""

    job: JobId
    epoch: int
    to: NodeId


@dataclass(slots=True, kw_only=True, eq=False)
class MigrationHost:
    """A simulated host and its node."""

    node: MigrationNode
    address: Address
    gpu_count: int
    kept: dict[str, None] = field(default_factory=dict)
    """Jobs with a GPU reservation."""
    incarnation: int = 0
    """Agent incarnation; events scheduled by earlier incarnations are dropped."""
    is_dead: bool = False
    writing: dict[int, None] = field(default_factory=dict)
    """Migrations with a write in flight; 0 denotes a reply's write."""
    is_cleared: bool = True
    """Whether the node has learned of reclaims issued while it was off."""

    def free_gpus(self) -> int:
        """Count GPUs that are neither in use nor reserved."""
        live = [job for job in self.node.job_table if job.is_live]
        return self.gpu_count - len(live) - len(self.kept)


class MigrationChaos:
    """All hosts of one migration chaos run.

    Each host has a periodic `_tick`, which runs its jobs and, during the storm, draws its faults.
    After every input to a node, `_settle` sends its messages and schedules its writes. `play` then
    ends the faults, reclaims the jobs of dead hosts and checks that all has settled. Subclasses add
    power and recovery by overriding these steps.
    """

    def __init__(
        self,
        nodes: int,
        seed: int,
        weather: FaultRates = DEFAULT_FAULT_RATES,
        *,
        make: type[MigrationNode] = MigrationNode,
    ) -> None:
        """Pass `make` to substitute a mutant node class."""
        self.world = World(seed)
        self.fault_rates = weather
        self.checker = MigrationChecker()
        self.figures: dict[str, int] = dict.fromkeys(
            ("moves_begun", "moves_done", "crashes", "reboots", "deaths", "refusals", "reclaims"), 0
        )
        self.reclaims: dict[JobId, SimulatedReclaim] = {}
        self.network = Network(self.world.chance("network"))
        self.network.change(loss_ratio=weather.loss_ratio, duplicate_ratio=weather.duplicate_ratio)
        self._chance = self.world.chance("story")
        keys = self.world.chance("keys")
        keyring = KeyedHashKeyring()
        self.hosts: dict[NodeId, MigrationHost] = {}
        for number in range(nodes):
            signer = keyring.new_signer(keys.randbytes)
            node = make(id=NodeId.of_public_key(signer.public_key), signer=signer)
            address = Address(f"10.0.0.{number + 1}:7947")
            host = MigrationHost(
                node=node, address=address, gpu_count=self._chance.choice((1, 2, 2, 4))
            )
            node.judgement = self._judgement(host)
            self.hosts[node.id] = host
        self.events_total = 0
        self._nodes = [host.node for host in self.hosts.values()]
        self._is_storming = True

    def play(self) -> None:
        """Run the fault phase, then the recovery phase."""
        chance = self._chance
        for host in self.hosts.values():
            for _ in range(chance.randint(1, host.gpu_count)):
                job = make_job_id(1.8e9 + self.world.now, chance)
                host.node.submit(job, SPEC)
            self.world.after(chance.random() * TICK_SECONDS, self.tick, host)
        self.world.run_until(self.fault_rates.storm_seconds, self.check_invariants)
        self._is_storming = False
        self.network.heal()
        self.network.change(loss_ratio=0.0, duplicate_ratio=0.0)
        self.world.run_until(self.world.now + HEAL_SECONDS, self.check_invariants)
        self._reclaim_all()
        self.world.run_until(self.world.now + HEAL_SECONDS, self.check_invariants)
        self.checker.check_final_state(self.world.now, self._nodes)

    def check_invariants(self) -> bool:
        """Check that no job runs twice. Returns False, so that the simulation goes on."""
        self.events_total += 1
        self.checker.check_processes(self.world.now, self._nodes)
        return False

    def tick(self, host: MigrationHost) -> None:
        """Advance one host's jobs, and schedule its next tick."""
        self.world.after(TICK_SECONDS, self.tick, host)
        if host.is_dead:
            return
        node = host.node
        for job in tuple(node.processes):
            node.work(JobId(job))
        if not node.is_up:
            return
        node.pass_time(self.world.now)
        self._obey(host)
        self._run_jobs(host)
        if self._is_storming:
            self.misfortune(host)
        self._settle(host)
        self.checker.check_journals(self.world.now, self._nodes)

    def _run_jobs(self, host: MigrationHost) -> None:
        node = host.node
        for job in tuple(node.job_table):
            if job.phase is Phase.RUNNING and job.id not in node.processes:
                node.tend(job.id)
            elif job.phase is Phase.STOPPING:
                node.end(job.id)
            elif self._may_start(host) and node.may_start(job) and host.free_gpus() > 0:
                node.mark_started(job.id)
                if self._falls(self.fault_rates.crash_at_write_ratio):
                    self._crash(host)
                    return
                node.run(job.id)

    def _may_start(self, host: MigrationHost) -> bool:
        """Return whether the host may start jobs."""
        return host.is_cleared

    def misfortune(self, host: MigrationHost) -> None:
        """Draw this tick's migrations and faults."""
        weather = self.fault_rates
        if self._falls(weather.move_ratio * TICK_SECONDS):
            self._move(host)
        if self._falls(weather.cut_ratio * TICK_SECONDS):
            self._cut(host)
        if self._falls(weather.death_ratio * TICK_SECONDS):
            self.die(host)
        elif self._falls(weather.crash_ratio * TICK_SECONDS):
            self._crash(host)

    def _falls(self, ratio: float) -> bool:
        """Return True with this probability during the storm, and never afterwards."""
        return self._is_storming and self._chance.random() < ratio

    def _move(self, host: MigrationHost) -> None:
        node = host.node
        movable = [
            job
            for job in node.job_table
            if job.phase in (Phase.QUEUED, Phase.RUNNING) and not node.is_leaving(job.id)
        ]
        others = [node_id for node_id in self.hosts if node_id != node.id]
        if movable and host.is_cleared:
            self.figures["moves_begun"] += 1
            job = self._chance.choice(movable)
            node.begin(job.id, self._chance.choice(others), stop_seconds=30.0)

    def _cut(self, host: MigrationHost) -> None:
        """Temporarily cut the link to a random host, in one or both directions."""
        other = self._chance.choice([peer for peer in self.hosts.values() if peer is not host])
        directions = [(host, other), (other, host)][: self._chance.choice((1, 2))]
        for sender, receiver in directions:
            self.network.link(sender.address, receiver.address, CUT)
        self.world.after(self._chance.uniform(2.0, 40.0), self.network.heal)

    def _crash(self, host: MigrationHost) -> None:
        """Crash the agent or reboot the host."""
        is_reboot = self._chance.random() < 1 / 3
        away = self._chance.uniform(20.0, 60.0) if is_reboot else self._chance.uniform(0.5, 10.0)
        self.fall(host, away, is_reboot=is_reboot)

    def die(self, host: MigrationHost) -> None:
        """Power off a host until its jobs have been reclaimed."""
        self.figures["deaths"] += 1
        host.node.reboot()
        host.is_dead, host.incarnation = True, host.incarnation + 1

    def fall(self, host: MigrationHost, away: float, *, is_reboot: bool) -> None:
        """Crash or reboot a host, and bring it back after `away` seconds."""
        self.figures["reboots" if is_reboot else "crashes"] += 1
        host.incarnation += 1
        if is_reboot:
            host.node.reboot()
        else:
            host.node.crash()
        self.world.after(away, self.come_back, host, host.incarnation, is_reboot)

    def come_back(self, host: MigrationHost, incarnation: int, is_new_boot: bool) -> None:
        """Restart a host's agent, unless the host has failed again since."""
        if incarnation != host.incarnation or host.is_dead:
            return
        host.kept.clear()
        host.writing.clear()
        host.is_cleared = not is_new_boot
        host.node.now = self.world.now
        host.node.restart()
        if host.is_cleared:
            host.node.go_on()
            self._settle(host)
        else:
            self._clear(host, incarnation)

    def _clear(self, host: MigrationHost, incarnation: int) -> None:
        """Resume a rebooted host once it can learn of reclaims from a peer."""
        if incarnation != host.incarnation:
            return
        others = [peer for peer in self.hosts.values() if peer is not host and peer.node.is_up]
        if not any(self.network.is_open(host.address, peer.address) for peer in others):
            self.world.after(1.0, self._clear, host, incarnation)
            return
        host.is_cleared = True
        self._obey(host)
        host.node.go_on()
        self._settle(host)

    def _settle(self, host: MigrationHost) -> None:
        """Send the node's queued messages and schedule its pending writes."""
        node = host.node
        for sent in node.outbox:
            self._send(host, sent)
        node.outbox.clear()
        if node.answering is not None:
            self._write_later(host, 0)
        for migration in node.migrations.values():
            if migration.writing is not None:
                self._write_later(host, migration.number)

    def _write_later(self, host: MigrationHost, number: int) -> None:
        if number not in host.writing:
            host.writing[number] = None
            wait = self._chance.uniform(0.0005, 0.008)
            self.world.after(wait, self._write, host, host.incarnation, number)

    def _write(self, host: MigrationHost, incarnation: int, number: int) -> None:
        if incarnation != host.incarnation:
            return
        host.writing.pop(number)
        node = host.node
        if self._falls(self.fault_rates.crash_at_write_ratio):
            if self._chance.random() < 0.5:  # persisted but not acknowledged
                node.write(number)
            self._crash(host)
            return
        if self._falls(self.fault_rates.refusal_ratio):
            self.figures["refusals"] += 1
            node.refuse(number)
        else:
            migration = node.migrations.get(number)
            if migration is not None and isinstance(migration.writing, Released):
                self.figures["moves_done"] += 1
            node.write(number)
        self._settle(host)

    def _send(self, host: MigrationHost, sent: SentMessage) -> None:
        other = self.hosts[sent.to]
        self.world.trace(repr((sent.migration_id, type(sent.message).__name__)).encode())
        for delay in self.network.delays(host.address, other.address):
            self.world.after(delay, self._arrive, other, sent, host, host.incarnation)

    def _arrive(
        self, host: MigrationHost, sent: SentMessage, sender: MigrationHost, sender_incarnation: int
    ) -> None:
        if not host.node.is_up or host.is_dead or sender.incarnation != sender_incarnation:
            return  # the connection closes when either agent exits
        is_question = not isinstance(sent.message, Reply)
        if is_question and host.node.answering is not None:
            self.world.after(0.005, self._arrive, host, sent, sender, sender_incarnation)
            return
        host.node.pass_time(self.world.now)
        host.node.receive(sent)
        for digest, is_whole in tuple(host.node.staged.items()):
            if not is_whole:
                self.world.after(self._chance.uniform(0.1, 5.0), host.node.stage, digest)
        self._settle(host)

    def _judgement(self, host: MigrationHost) -> AdmissionHooks:
        def why_no_place(job: str) -> str:
            if host.free_gpus() <= 0:
                return "no GPU is free"
            host.kept[job] = None
            return ""

        def why_never(job: str) -> str:
            return "it could not run here" if self._falls(self.fault_rates.decline_ratio) else ""

        return AdmissionHooks(
            why_no_place=why_no_place,
            why_never=why_never,
            drop_place=lambda job: host.kept.pop(job, None),
        )

    def _reclaim_all(self) -> None:
        """Reassign dead hosts' jobs to their previous owners, then restart those hosts."""
        for host in self.hosts.values():
            if not host.is_dead:
                continue
            for job in tuple(host.node.job_table):
                if job.is_held or job.phase is Phase.HANDED:
                    self._reclaim(job.id)
        dead = [host.node.id.hex() for host in self.hosts.values() if host.is_dead]
        for host in self.hosts.values():
            if host.is_dead:
                continue
            for job in tuple(host.node.job_table.held(Phase.HANDED)):
                if job.to_node in dead:
                    self._reclaim(job.id)
        for host in self.hosts.values():
            if host.is_dead:
                host.is_dead = False
                host.incarnation += 1
                self.world.after(30.0, self.come_back, host, host.incarnation, True)

    def _reclaim(self, job: JobId) -> None:
        """Reclaim a job that no live node owns, like `esnode job reclaim`."""
        alive = [host for host in self.hosts.values() if not host.is_dead]
        known = {
            host.node.id: found
            for host in alive
            if (found := host.node.job_table.get(job)) is not None
        }
        former_owners = [
            node_id
            for node_id, found in known.items()
            if found.phase in (Phase.GONE, Phase.HANDED) and found.spec is not None
        ]
        if not former_owners or any(found.is_held for found in known.values()):
            return
        self.figures["reclaims"] += 1
        latest = max(former_owners, key=lambda node_id: known[node_id].epoch)
        self.checker.excuse(job)
        epoch = max(found.epoch for found in known.values()) + 1000
        self.reclaims[job] = SimulatedReclaim(job=job, epoch=epoch, to=latest)

    def _obey(self, host: MigrationHost) -> None:
        """Apply the operator's reclaims to a host's journal."""
        node = host.node
        for command in self.reclaims.values():
            if command.to != node.id:
                node.decreed[command.job] = command.epoch
            job = node.job_table.get(command.job)
            if job is None or job.epoch >= command.epoch:
                continue
            about = {"job": job.id, "epoch": command.epoch, "at_unix_seconds": self.world.now}
            if command.to == node.id:
                node.obey(Reclaimed(**about))  # type: ignore[arg-type]
            elif job.is_held or job.phase is Phase.HANDED:
                node.obey(ReclaimedByPeer(**about, to_node=command.to.hex()))  # type: ignore[arg-type]
