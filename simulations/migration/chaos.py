"""Nodes that send each other jobs while everything goes wrong, in virtual time.

Its own file because it is the driver that an agent is in service: it lets processes start and get
on, disks take their time, agents die and come back. What must hold is looked at after every event
by `Witness`, which asks the machines and the disks, and not the protocol. It must not know which
step follows which.
"""

from dataclasses import field

from cluster.base.ids import NodeId
from cluster.base.signatures import KeyedHashKeyring
from cluster.base.structs import dataclass
from cluster.gossip.messages import Address
from cluster.rack.migration.messages import Reply
from esnode.workloads.ids import JobId, make_job_id
from esnode.workloads.job import Phase
from esnode.workloads.records import Overtaken, Reclaimed, Released
from esnode.workloads.spec import JobSpec
from simulations.migration.checker import Witness
from simulations.migration.node import MovingNode
from simulations.migration.types import Judgement, Sent
from simulations.network import CUT, Network
from simulations.world import World

TICK_SECONDS = 0.5
SPEC = JobSpec(name="work", command=("work",), checkpoint="app", gpu_count=1)
HEAL_SECONDS = 200.0
"""More than patience with a stopped job, a place, and the longest pause between two questions."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Weather:
    """How bad it is; ratios a second and node where nothing else is said."""

    storm_seconds: float = 180.0
    move_ratio: float = 0.3
    loss_ratio: float = 0.2
    duplicate_ratio: float = 0.02
    crash_ratio: float = 0.01
    """Of agents; half as often their machine."""
    crash_at_write_ratio: float = 0.05
    """Of records, in the middle of which the agent dies."""
    refusal_ratio: float = 0.03
    """Of records that the disk refuses."""
    decline_ratio: float = 0.05
    """Of questions that a node answers as if the job could never run there."""
    cut_ratio: float = 0.01
    death_ratio: float = 0.001
    """Machines that stay off until an operator gives their jobs to others."""


STORM = Weather()


@dataclass(frozen=True, slots=True, kw_only=True)
class Decree:
    """An operator has given a job away from a machine that is off."""

    job: JobId
    epoch: int
    to: NodeId


@dataclass(slots=True, kw_only=True, eq=False)
class Place:
    """One machine, and what stands around its node."""

    node: MovingNode
    address: Address
    gpu_count: int
    kept: dict[str, None] = field(default_factory=dict)
    """Jobs for which a GPU is kept."""
    life: int = 0
    """Of the agent: what an earlier one had ordered does not happen any more."""
    is_dead: bool = False
    writing: dict[int, None] = field(default_factory=dict)
    """Trips whose record is on its way to the disk, by number; 0 is an answer's."""
    is_cleared: bool = True
    """Whether it has heard what became of its jobs while its machine was off."""

    def free_gpus(self) -> int:
        """Those that neither a job nor a promise has."""
        live = [job for job in self.node.book if job.is_live]
        return self.gpu_count - len(live) - len(self.kept)


class Hall:
    """All machines of one run."""

    def __init__(
        self,
        nodes: int,
        seed: int,
        weather: Weather = STORM,
        *,
        make: type[MovingNode] = MovingNode,
    ) -> None:
        """`make` puts another kind of node in, to see whether its mistake is found."""
        self.world = World(seed)
        self.weather = weather
        self.witness = Witness()
        self.figures: dict[str, int] = dict.fromkeys(
            ("moves_begun", "moves_done", "crashes", "reboots", "deaths", "refusals", "reclaims"), 0
        )
        self.decrees: dict[JobId, Decree] = {}
        self.network = Network(self.world.chance("network"))
        self.network.change(loss_ratio=weather.loss_ratio, duplicate_ratio=weather.duplicate_ratio)
        self._chance = self.world.chance("story")
        keys = self.world.chance("keys")
        keyring = KeyedHashKeyring()
        self.places: dict[NodeId, Place] = {}
        for number in range(nodes):
            signer = keyring.new_signer(keys.randbytes)
            node = make(id=NodeId.of_public_key(signer.public_key), signer=signer)
            address = Address(f"10.0.0.{number + 1}:7947")
            place = Place(node=node, address=address, gpu_count=self._chance.choice((1, 2, 2, 4)))
            node.judgement = self._judgement(place)
            self.places[node.id] = place
        self.events_total = 0
        self._nodes = [place.node for place in self.places.values()]
        self._is_storming = True

    # -- the story --------------------------------------------------------------------------------

    def play(self) -> None:
        """A storm, and the calm after it."""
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

    # -- what machines do -------------------------------------------------------------------------

    def _tick(self, place: Place) -> None:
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

    def _run_jobs(self, place: Place) -> None:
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

    def _may_start(self, place: Place) -> bool:
        """Whether this machine may begin work now."""
        return place.is_cleared

    def _misfortune(self, place: Place) -> None:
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

    def _move(self, place: Place) -> None:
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

    def _cut(self, place: Place) -> None:
        """One way to another machine, or both, is cut for some time."""
        other = self._chance.choice([one for one in self.places.values() if one is not place])
        ways = [(place, other), (other, place)][: self._chance.choice((1, 2))]
        for one, two in ways:
            self.network.link(one.address, two.address, CUT)
        self.world.after(self._chance.uniform(2.0, 40.0), self.network.heal)

    def _crash(self, place: Place) -> None:
        """The agent, or its whole machine; it comes back."""
        is_reboot = self._chance.random() < 1 / 3
        away = self._chance.uniform(20.0, 60.0) if is_reboot else self._chance.uniform(0.5, 10.0)
        self._fall(place, away, is_reboot=is_reboot)

    def _die(self, place: Place) -> None:
        """A machine goes off, and stays so until operators have seen to its jobs."""
        self.figures["deaths"] += 1
        place.node.reboot()
        place.is_dead, place.life = True, place.life + 1

    def _fall(self, place: Place, away: float, *, is_reboot: bool) -> None:
        self.figures["reboots" if is_reboot else "crashes"] += 1
        place.life += 1
        if is_reboot:
            place.node.reboot()
        else:
            place.node.crash()
        self.world.after(away, self._come_back, place, place.life, is_reboot)

    def _come_back(self, place: Place, life: int, is_new_boot: bool) -> None:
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

    def _clear(self, place: Place, life: int) -> None:
        """A machine that has started anew acts on nothing before another has told it."""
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

    # -- disks and messages -----------------------------------------------------------------------

    def _settle(self, place: Place) -> None:
        """What the node wants said is on its way, and what it wants kept on its way to the disk."""
        node = place.node
        for sent in node.outbox:
            self._send(place, sent)
        node.outbox.clear()
        for number in [0] if node.answering is not None else []:
            self._write_later(place, number)
        for trip in node.trips.values():
            if trip.writing is not None:
                self._write_later(place, trip.number)

    def _write_later(self, place: Place, number: int) -> None:
        if number not in place.writing:
            place.writing[number] = None
            wait = self._chance.uniform(0.0005, 0.008)
            self.world.after(wait, self._write, place, place.life, number)

    def _write(self, place: Place, life: int, number: int) -> None:
        if life != place.life:
            return
        place.writing.pop(number)
        node = place.node
        if self._falls(self.weather.crash_at_write_ratio):
            if self._chance.random() < 0.5:  # it is on disk, and nobody was told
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

    def _send(self, place: Place, sent: Sent) -> None:
        other = self.places[sent.to]
        self.world.trace(repr((sent.trip, type(sent.message).__name__)).encode())
        for delay in self.network.delays(place.address, other.address):
            self.world.after(delay, self._arrive, other, sent, place, place.life)

    def _arrive(self, place: Place, sent: Sent, sender: Place, sender_life: int) -> None:
        if not place.node.is_up or place.is_dead or sender.life != sender_life:
            return  # a connection ends with either of its two agents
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

    def _judgement(self, place: Place) -> Judgement:
        def why_no_place(job: str) -> str:
            if place.free_gpus() <= 0:
                return "no GPU is free"
            place.kept[job] = None
            return ""

        def why_never(job: str) -> str:
            return "it could not run here" if self._falls(self.weather.decline_ratio) else ""

        return Judgement(
            why_no_place=why_no_place,
            why_never=why_never,
            drop_place=lambda job: place.kept.pop(job, None),
        )

    # -- operators --------------------------------------------------------------------------------

    def _reclaim_all(self) -> None:
        """Jobs of machines that stay off go to whoever had them before; then those return."""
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
        """As `esnode job reclaim` does: by whoever knows what it is, once all others were asked."""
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
        self.decrees[job] = Decree(job=job, epoch=epoch, to=latest)

    def _obey(self, place: Place) -> None:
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
                node.obey(Overtaken(**about, to_node=decree.to.hex()))  # type: ignore[arg-type]
