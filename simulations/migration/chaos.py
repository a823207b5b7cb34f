"""Chaos run: nodes migrate jobs under random faults, checked after every event."""

from dataclasses import field

from cluster.base.ids import NodeId
from cluster.base.signatures import KeyedHashKeyring
from cluster.base.structs import dataclass
from cluster.gossip.messages import Address
from cluster.rack.migration.messages import Reply
from esnode.workloads.ids import JobId, make_job_id
from esnode.workloads.job import Phase
from esnode.workloads.records import Reclaimed, ReclaimedByPeer, Released
from esnode.workloads.spec import JobSpec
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
    life: int = 0
    """Agent incarnation; events scheduled by earlier incarnations are dropped."""
    is_dead: bool = False
    writing: dict[int, None] = field(default_factory=dict)
    """Migrations with a write in flight; 0 denotes a reply's write."""
    is_cleared: bool = True
    """Whether the node has learned of reclaims issued while it was off."""

    def free_gpus(self) -> int:
        """Count GPUs that are neither in use nor reserved."""
        live = [job for job in self.node.book if job.is_live]
        return self.gpu_count - len(live) - len(self.kept)


class MigrationChaos:
    """All hosts of one migration chaos run."""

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
        self.weather = weather
        self.witness = MigrationChecker()
        self.figures: dict[str, int] = dict.fromkeys(
            ("moves_begun", "moves_done", "crashes", "reboots", "deaths", "refusals", "reclaims"), 0
        )
        self.decrees: dict[JobId, SimulatedReclaim] = {}
        self.network = Network(self.world.chance("network"))
        self.network.change(loss_ratio=weather.loss_ratio, duplicate_ratio=weather.duplicate_ratio)
        self._chance = self.world.chance("story")
        keys = self.world.chance("keys")
        keyring = KeyedHashKeyring()
        self.places: dict[NodeId, MigrationHost] = {}
        for number in range(nodes):
            signer = keyring.new_signer(keys.randbytes)
            node = make(id=NodeId.of_public_key(signer.public_key), signer=signer)
            address = Address(f"10.0.0.{number + 1}:7947")
            place = MigrationHost(
                node=node, address=address, gpu_count=self._chance.choice((1, 2, 2, 4))
            )
            node.judgement = self._judgement(place)
            self.places[node.id] = place
        self.events_total = 0
        self._nodes = [place.node for place in self.places.values()]
        self._is_storming = True

    def play(self) -> None:
        """Run the fault phase, then the recovery phase."""
        chance = self._chance
        for place in self.places.values():
            for _ in range(chance.randint(1, place.gpu_count)):
                job = make_job_id(1.8e9 + self.world.now, chance)
                place.node.submit(job, SPEC)
            self.world.after(chance.random() * TICK_SECONDS, self._tick, place)
        self.world.run_until(self.weather.storm_seconds, self._look)
        self._is_storming = False
        self.network.heal()
        self.network.change(loss_ratio=0.0, duplicate_ratio=0.0)
        self.world.run_until(self.world.now + HEAL_SECONDS, self._look)
        self._reclaim_all()
        self.world.run_until(self.world.now + HEAL_SECONDS, self._look)
        self.witness.judge_end(self.world.now, self._nodes)

    def _look(self) -> bool:
        self.events_total += 1
        self.witness.look(self.world.now, self._nodes)
        return False

    def _tick(self, place: MigrationHost) -> None:
        self.world.after(TICK_SECONDS, self._tick, place)
        if place.is_dead:
            return
        node = place.node
        for job in tuple(node.processes):
            node.work(JobId(job))
        if not node.is_up:
            return
        node.pass_time(self.world.now)
        self._obey(place)
        self._run_jobs(place)
        if self._is_storming:
            self._misfortune(place)
        self._settle(place)
        self.witness.look_at_disks(self.world.now, self._nodes)

    def _run_jobs(self, place: MigrationHost) -> None:
        node = place.node
        for job in tuple(node.book):
            if job.phase is Phase.RUNNING and job.id not in node.processes:
                node.tend(job.id)
            elif job.phase is Phase.STOPPING:
                node.end(job.id)
            elif self._may_start(place) and node.may_start(job) and place.free_gpus() > 0:
                node.mark_started(job.id)
                if self._falls(self.weather.crash_at_write_ratio):
                    self._crash(place)
                    return
                node.run(job.id)

    def _may_start(self, place: MigrationHost) -> bool:
        """Return whether the host may start jobs."""
        return place.is_cleared

    def _misfortune(self, place: MigrationHost) -> None:
        weather = self.weather
        if self._falls(weather.move_ratio * TICK_SECONDS):
            self._move(place)
        if self._falls(weather.cut_ratio * TICK_SECONDS):
            self._cut(place)
        if self._falls(weather.death_ratio * TICK_SECONDS):
            self._die(place)
        elif self._falls(weather.crash_ratio * TICK_SECONDS):
            self._crash(place)

    def _falls(self, ratio: float) -> bool:
        return self._is_storming and self._chance.random() < ratio

    def _move(self, place: MigrationHost) -> None:
        node = place.node
        going = [
            job
            for job in node.book
            if job.phase in (Phase.QUEUED, Phase.RUNNING) and not node.is_leaving(job.id)
        ]
        others = [one for one in self.places if one != node.id]
        if going and place.is_cleared:
            self.figures["moves_begun"] += 1
            job = self._chance.choice(going)
            node.begin(job.id, self._chance.choice(others), stop_seconds=30.0)

    def _cut(self, place: MigrationHost) -> None:
        """Temporarily cut the link to a random host, in one or both directions."""
        other = self._chance.choice([one for one in self.places.values() if one is not place])
        ways = [(place, other), (other, place)][: self._chance.choice((1, 2))]
        for one, two in ways:
            self.network.link(one.address, two.address, CUT)
        self.world.after(self._chance.uniform(2.0, 40.0), self.network.heal)

    def _crash(self, place: MigrationHost) -> None:
        """Crash the agent or reboot the host."""
        is_reboot = self._chance.random() < 1 / 3
        away = self._chance.uniform(20.0, 60.0) if is_reboot else self._chance.uniform(0.5, 10.0)
        self._fall(place, away, is_reboot=is_reboot)

    def _die(self, place: MigrationHost) -> None:
        """Power off a host until its jobs have been reclaimed."""
        self.figures["deaths"] += 1
        place.node.reboot()
        place.is_dead, place.life = True, place.life + 1

    def _fall(self, place: MigrationHost, away: float, *, is_reboot: bool) -> None:
        self.figures["reboots" if is_reboot else "crashes"] += 1
        place.life += 1
        if is_reboot:
            place.node.reboot()
        else:
            place.node.crash()
        self.world.after(away, self._come_back, place, place.life, is_reboot)

    def _come_back(self, place: MigrationHost, life: int, is_new_boot: bool) -> None:
        if life != place.life or place.is_dead:
            return
        place.kept.clear()
        place.writing.clear()
        place.is_cleared = not is_new_boot
        place.node.now = self.world.now
        place.node.restart()
        if place.is_cleared:
            place.node.go_on()
            self._settle(place)
        else:
            self._clear(place, life)

    def _clear(self, place: MigrationHost, life: int) -> None:
        """Resume a rebooted host once it can learn of reclaims from a peer."""
        if life != place.life:
            return
        others = [one for one in self.places.values() if one is not place and one.node.is_up]
        if not any(self.network.is_open(place.address, one.address) for one in others):
            self.world.after(1.0, self._clear, place, life)
            return
        place.is_cleared = True
        self._obey(place)
        place.node.go_on()
        self._settle(place)

    def _settle(self, place: MigrationHost) -> None:
        """Send the node's queued messages and schedule its pending writes."""
        node = place.node
        for sent in node.outbox:
            self._send(place, sent)
        node.outbox.clear()
        for number in [0] if node.answering is not None else []:
            self._write_later(place, number)
        for trip in node.trips.values():
            if trip.writing is not None:
                self._write_later(place, trip.number)

    def _write_later(self, place: MigrationHost, number: int) -> None:
        if number not in place.writing:
            place.writing[number] = None
            wait = self._chance.uniform(0.0005, 0.008)
            self.world.after(wait, self._write, place, place.life, number)

    def _write(self, place: MigrationHost, life: int, number: int) -> None:
        if life != place.life:
            return
        place.writing.pop(number)
        node = place.node
        if self._falls(self.weather.crash_at_write_ratio):
            if self._chance.random() < 0.5:  # persisted but not acknowledged
                node.write(number)
            self._crash(place)
            return
        if self._falls(self.weather.refusal_ratio):
            self.figures["refusals"] += 1
            node.refuse(number)
        else:
            trip = node.trips.get(number)
            if trip is not None and isinstance(trip.writing, Released):
                self.figures["moves_done"] += 1
            node.write(number)
        self._settle(place)

    def _send(self, place: MigrationHost, sent: SentMessage) -> None:
        other = self.places[sent.to]
        self.world.trace(repr((sent.trip, type(sent.message).__name__)).encode())
        for delay in self.network.delays(place.address, other.address):
            self.world.after(delay, self._arrive, other, sent, place, place.life)

    def _arrive(
        self, place: MigrationHost, sent: SentMessage, sender: MigrationHost, sender_life: int
    ) -> None:
        if not place.node.is_up or place.is_dead or sender.life != sender_life:
            return  # the connection closes when either agent exits
        is_question = not isinstance(sent.message, Reply)
        if is_question and place.node.answering is not None:
            self.world.after(0.005, self._arrive, place, sent, sender, sender_life)
            return
        place.node.pass_time(self.world.now)
        place.node.receive(sent)
        for digest, is_whole in tuple(place.node.staged.items()):
            if not is_whole:
                self.world.after(self._chance.uniform(0.1, 5.0), place.node.stage, digest)
        self._settle(place)

    def _judgement(self, place: MigrationHost) -> AdmissionHooks:
        def why_no_place(job: str) -> str:
            if place.free_gpus() <= 0:
                return "no GPU is free"
            place.kept[job] = None
            return ""

        def why_never(job: str) -> str:
            return "it could not run here" if self._falls(self.weather.decline_ratio) else ""

        return AdmissionHooks(
            why_no_place=why_no_place,
            why_never=why_never,
            drop_place=lambda job: place.kept.pop(job, None),
        )

    def _reclaim_all(self) -> None:
        """Reassign dead hosts' jobs to their previous owners, then restart those hosts."""
        for place in self.places.values():
            if not place.is_dead:
                continue
            for job in tuple(place.node.book):
                if job.is_held or job.phase is Phase.HANDED:
                    self._reclaim(job.id)
        dead = [one.node.id.hex() for one in self.places.values() if one.is_dead]
        for place in self.places.values():
            for job in () if place.is_dead else tuple(place.node.book.held(Phase.HANDED)):
                if job.to_node in dead:
                    self._reclaim(job.id)
        for place in self.places.values():
            if place.is_dead:
                place.is_dead = False
                place.life += 1
                self.world.after(30.0, self._come_back, place, place.life, True)

    def _reclaim(self, job: JobId) -> None:
        """Reclaim a job that no live node owns, like `esnode job reclaim`."""
        alive = [one for one in self.places.values() if not one.is_dead]
        known = {
            one.node.id: found for one in alive if (found := one.node.book.get(job)) is not None
        }
        knowing = [
            node_id
            for node_id, found in known.items()
            if found.phase in (Phase.GONE, Phase.HANDED) and found.spec is not None
        ]
        if not knowing or any(found.is_held for found in known.values()):
            return
        self.figures["reclaims"] += 1
        latest = max(knowing, key=lambda node_id: known[node_id].epoch)
        self.witness.excuse(job)
        epoch = max(found.epoch for found in known.values()) + 1000
        self.decrees[job] = SimulatedReclaim(job=job, epoch=epoch, to=latest)

    def _obey(self, place: MigrationHost) -> None:
        node = place.node
        for decree in self.decrees.values():
            if decree.to != node.id:
                node.decreed[decree.job] = decree.epoch
            job = node.book.get(decree.job)
            if job is None or job.epoch >= decree.epoch:
                continue
            about = {"job": job.id, "epoch": decree.epoch, "at_unix_seconds": self.world.now}
            if decree.to == node.id:
                node.obey(Reclaimed(**about))  # type: ignore[arg-type]
            elif job.is_held or job.phase is Phase.HANDED:
                node.obey(ReclaimedByPeer(**about, to_node=decree.to.hex()))  # type: ignore[arg-type]
