"""A simulated rack with fault injection, deterministic for a given seed."""

from collections import Counter, deque
from collections.abc import Callable, Iterable, Mapping, Sequence

from cluster.base.ids import NodeId
from cluster.base.signatures import KeyedHashKeyring, Signer
from cluster.power.ledger.messages import Grant, decode_message, encode_message
from cluster.power.ledger.state import LedgerEntry
from cluster.power.rack_power import RackPower
from cluster.power.units import Epoch, PowerDomainId
from esnode.drivers.simulated.sensors import random_sensors
from simulations.network import Link
from simulations.power.checker import Checker
from simulations.power.gpu_machine import GpuMachine
from simulations.power.gpu_node import GpuNode
from simulations.power.machine import MAXIMUM_WATTS, Machine
from simulations.power.minute_checker import MinuteChecker
from simulations.power.node import STOP_SECONDS, Datagram, PowerNode
from simulations.power.operator import DOMAIN_ID, FLOOR_WATTS, SimulatedOperator
from simulations.world import World

BUDGET_RATIO = 0.55
"""Budget as a fraction of the maximum draw above floors."""
LATENCY_SECONDS = (0.0005, 0.005)
LATE_SECONDS = (0.0, 1.5)
"""The range of a late datagram's extra delay. A `Link` always draws it from 0 upwards."""
LATE_RATIO = 0.05
DOUBLE_RATIO = 0.02
REPLAYED_RATIO = 0.5
"""Probability that a recent grant is replayed to a restarted node."""
REPLAYED_MAX = 6
REPLAYED_SECONDS = (0.01, 2.0)
WEIGHTS = (1, 1, 2, 4)
Cut = Callable[[NodeId, NodeId], bool]
MakePower = Callable[..., RackPower]


class Site:
    """The machines, agents, network and operator of one rack.

    A scenario calls the fault and operator methods, such as `crash`, `partition`, `set_budget` and
    `replace`, and advances time with `run_until`, which runs the checkers after every event. The
    site is also its nodes' network, through `send`. `NestedSite` extends it to several racks.
    """

    def __init__(
        self,
        count: int,
        seed: int,
        *,
        loss_ratio: float = 0.2,
        step_crash_ratio: float = 0.0,
        empty_slots: int = 0,
        maximum_watts: Sequence[int] = (MAXIMUM_WATTS,),
        static_watts: int = 0,
        feed_ratio: float | None = None,
        make: MakePower = RackPower,
        ignores_gate: bool = False,
        world: World | None = None,
        has_gpus: bool = False,
        peak_ratio: float | None = None,
    ) -> None:
        """Start a rack whose machines cycle through `maximum_watts`.

        `feed_ratio` adds a second feed with that fraction of the budget. Pass `world` to share
        virtual time with another simulation. With `has_gpus`, the agent's own code splits each cap
        over GPUs and writes their limits. `peak_ratio` gives every budget a peak.
        """
        self.world = world or World(seed)
        self.chance = self.world.chance("faults")
        self._network_chance = self.world.chance("network")
        self._replay_chance = self.world.chance("replays")
        self._recent_grants: dict[NodeId, deque[tuple[NodeId, Datagram]]] = {}
        """Recent grants sent to each node, delivered or not."""
        self._last_encoded: tuple[object, bytes] = None, b""
        self._link = Link(
            delay_min_seconds=LATENCY_SECONDS[0],
            delay_max_seconds=LATENCY_SECONDS[1],
            loss_ratio=loss_ratio,
            duplicate_ratio=DOUBLE_RATIO,
            overtaken_ratio=LATE_RATIO,
            overtaken_seconds=LATE_SECONDS[1],
        )
        self._step_crash_ratio = step_crash_ratio
        self._make = make
        self._machine_class = GpuMachine if has_gpus else Machine
        self._node_class = GpuNode if has_gpus else PowerNode
        self._ignores_gate = ignores_gate
        self._cut: Cut | None = None
        self._keys = KeyedHashKeyring()
        self._public_keys: dict[NodeId, bytes] = {}
        self.counts: Counter[str] = Counter()
        self.until_seconds = 0.0
        """When random fault injection ends."""
        self.nodes: dict[NodeId, PowerNode] = {}
        signers = [self._keys.new_signer(self.chance.randbytes) for _ in range(count - empty_slots)]
        ids = [NodeId.of_public_key(signer.public_key) for signer in signers]
        slots: dict[str, NodeId | None] = {
            f"u{index:02}": ids[index] if index < len(ids) else None for index in range(count)
        }
        kinds = [maximum_watts[index % len(maximum_watts)] for index in range(count)]
        self.dynamic_watts = int(BUDGET_RATIO * sum(kinds))
        floors = FLOOR_WATTS * count + static_watts
        feed_watts = None if feed_ratio is None else int(feed_ratio * self.dynamic_watts) + floors
        self.operator = self._make_operator(slots, static_watts, feed_watts)
        self._peak_ratio = peak_ratio
        if peak_ratio is not None:
            self._sign_budget(self.dynamic_watts, DOMAIN_ID)
        self.checkers = {
            domain_id: Checker(self.operator, lambda: self.world.now, domain_id)
            for domain_id in self.operator.domain_configs(self.operator.count)
        }
        self.checker = self.checkers[DOMAIN_ID]
        self._budgets_changed()
        self.machines = [self._make_machine(index, kind) for index, kind in enumerate(kinds)]
        self.minutes = None
        if peak_ratio is not None:
            self.minutes = MinuteChecker(self.world, self.operator, self.checker, self.machines)
        self._fill(signers, slots)
        for node in self.nodes.values():
            node.start()

    def _make_operator(
        self, slots: Mapping[str, NodeId | None], static_watts: int, feed_watts: int | None
    ) -> SimulatedOperator:
        watts = self.dynamic_watts + FLOOR_WATTS * len(slots) + static_watts
        return SimulatedOperator(watts, slots, static_watts=static_watts, feed_watts=feed_watts)

    def _checkers_of(self, machine: Machine) -> Iterable[Checker]:
        """Return the checkers of the domains from which a machine draws."""
        return self.checkers.values()

    def _fill(self, signers: Sequence[Signer], slots: Iterable[str]) -> None:
        """Place the initial members in their slots with random demand."""
        for index, (signer, slot) in enumerate(zip(signers, slots, strict=False)):
            node = self._add(signer, slot, self.machines[index])
            node.weight = self.chance.choice(WEIGHTS)
            ratio = self.chance.uniform(0.1, 1.0)
            node.machine.demand_watts = int(ratio * node.machine.maximum_watts)
            node.records_persisted_count = self.operator.count

    def _make_machine(self, index: int, maximum_watts: int) -> Machine:
        chance = self.world.chance(f"machine {index}")
        machine = self._machine_class(self.world, chance, on_change=self._machine_changed)
        machine.become(maximum_watts)
        machine.ignores_gate = self._ignores_gate
        rng = self.world.chance(f"sensors {index}")
        machine.set_sensors(random_sensors(rng), rng)
        return machine

    def _add(self, signer: Signer, slot: str, machine: Machine) -> PowerNode:
        name = f"n{len(self.nodes):02}"
        node = self._node_class(
            name=name,
            slot=slot,
            signer=signer,
            verifier=self._keys,
            world=self.world,
            network=self,
            machine=machine,
            desk=self.operator,
            chance=self.world.chance(f"node {name}"),
            on_disk=self._on_disk,
            public_key_of=self._public_keys.get,
            make=self._make,
            step_crash_ratio=self._step_crash_ratio,
            crash=self._crash_between_steps,
        )
        self._public_keys[node.node_id] = signer.public_key
        self.nodes[node.node_id] = node
        for checker in self._checkers_of(machine):
            checker.add(node)
        node.peers = lambda: self._others(node)
        return node

    def _others(self, node: PowerNode) -> list[NodeId]:
        return [
            other.node_id
            for other in self.nodes.values()
            if other is not node and not other.is_retired
        ]

    def _on_disk(self, node: PowerNode, domain_id: PowerDomainId, entry: LedgerEntry) -> None:
        self.checkers[domain_id].on_disk(node, entry)

    def _machine_changed(self, machine: Machine) -> None:
        for checker in self._checkers_of(machine):
            checker.machine_changed(machine)

    def _budgets_changed(self) -> None:
        for checker in self.checkers.values():
            checker.budgets_changed()

    def run_until(self, when: float) -> None:
        """Advance to `when`, checking invariants after every event."""
        self.world.run_until(when, self._checked)

    def run_for(self, seconds: float) -> None:
        """Advance virtual time by `seconds`."""
        self.run_until(self.world.now + seconds)

    def _checked(self) -> bool:
        self.check()
        return False

    def check(self) -> None:
        """Check the invariants of every power domain."""
        for checker in self.checkers.values():
            checker.after_event()

    def send(self, sender: NodeId, to: NodeId, datagram: Datagram) -> None:
        """Send a datagram, which may be lost, delayed or duplicated."""
        self.counts["datagrams"] += 1
        if isinstance(datagram, tuple) and isinstance(datagram[1], Grant):
            self._recent_grants.setdefault(to, deque(maxlen=REPLAYED_MAX)).append(
                (sender, datagram)
            )
        is_cut = self._cut is not None and self._cut(sender, to)
        delays = [] if is_cut else self._link.delays(self._network_chance)
        self.counts["lost"] += not delays
        for wait_seconds in delays:
            self.world.after(wait_seconds, self._deliver, sender, to, self._encode(datagram))

    def _encode(self, datagram: Datagram) -> Datagram | bytes:
        """Ledger messages pass through the wire format; the baselines have none."""
        if not isinstance(datagram, tuple) or self._make is not RackPower:
            return datagram
        domain_id, message = datagram
        last_message, encoded = self._last_encoded
        if message is not last_message:  # one message goes to many nodes
            encoded = encode_message(domain_id, message)
            self._last_encoded = message, encoded
        return encoded

    def _deliver(self, sender: NodeId, to: NodeId, sent: Datagram | bytes) -> None:
        node = self.nodes.get(to)
        if node is not None and node.is_up:
            node.receive(sender, decode_message(sent) if isinstance(sent, bytes) else sent)

    def cut(self, cut: Cut | None) -> None:
        """Drop datagrams for which `cut` is true; None heals the partition."""
        self._cut = cut

    def partition(self) -> None:
        """Temporarily partition random nodes, sometimes in one direction only."""
        self.counts["partitions"] += 1
        ids = list(self.nodes)
        side = dict.fromkeys(self.chance.sample(ids, self.chance.randint(1, len(ids) - 1)))
        if self.chance.random() < 0.3:
            self.cut(lambda a, b: a in side and b not in side)
        else:
            self.cut(lambda a, b: (a in side) != (b in side))
        self.world.after(self.chance.uniform(5, 40), self.cut, None)

    @property
    def living(self) -> list[PowerNode]:
        """Nodes that are neither dead nor retired; their agents may be down."""
        return [node for node in self.nodes.values() if not (node.is_dead or node.is_retired)]

    def crash(self, node: PowerNode, down_seconds: float | None = None) -> None:
        """Crash the agent and schedule its restart; the machine keeps running."""
        if not node.is_up:
            return
        self.counts["crashes"] += 1
        node.stop()
        wait = self.chance.uniform(2, 30) if down_seconds is None else down_seconds
        self.world.after(wait, self._restart, node)

    def upgrade(self, node: PowerNode, down_seconds: float) -> None:
        """Stop the agent cleanly and schedule its restart; the machine keeps running."""
        self.counts["clean stops"] += 1
        node.stop_cleanly()
        self.world.after(STOP_SECONDS + down_seconds, self._restart, node)

    def _crash_between_steps(self, node: PowerNode) -> None:
        if self.world.now < self.until_seconds:
            self.counts["step crashes"] += 1
            self.crash(node)

    def _restart(self, node: PowerNode) -> None:
        if node.is_up or node.is_dead or node.is_retired:
            return
        node.start()
        if self.world.now >= self.until_seconds:
            return
        for sender, datagram in self._recent_grants.get(node.node_id, ()):
            if self._replay_chance.random() < REPLAYED_RATIO:
                self.counts["replays"] += 1
                wait_seconds = self._replay_chance.uniform(*REPLAYED_SECONDS)
                self.world.after(wait_seconds, self._deliver, sender, node.node_id, datagram)

    def reboot(self, node: PowerNode) -> None:
        """Reboot the machine, which resets its limits."""
        if node.is_dead or node.is_retired:
            return
        self.counts["reboots"] += 1
        if node.is_up:
            node.stop()
        node.machine.reboot()
        self.world.after(self.chance.uniform(20, 60), self._restart, node)

    def kill(self, node: PowerNode) -> None:
        """Kill the agent permanently; jobs keep running under the last cap."""
        if node.is_retired or node.is_dead:
            return
        self.counts["deaths"] += 1
        if node.is_up:
            node.stop()
        node.is_dead = True

    def _notify(self, nodes: list[PowerNode]) -> None:
        up = [node for node in nodes if node.is_up]
        for node in self.chance.sample(up, min(2, len(up))):
            node.receive_records(self.operator.count)

    def set_budget(self, dynamic_watts: float, domain_id: PowerDomainId = DOMAIN_ID) -> None:
        """Sign a budget and deliver it to two nodes."""
        self._sign_budget(dynamic_watts, domain_id)
        self.publish()

    def _sign_budget(self, dynamic_watts: float, domain_id: PowerDomainId) -> None:
        watts = int(dynamic_watts) + self.operator.floors_watts
        ratio = self._peak_ratio
        self.operator.set_budget(watts, domain_id, None if ratio is None else int(ratio * watts))

    def install(self, slot: str) -> None:
        """Put a machine into a newly committed slot, and join it."""
        self.operator.slots[slot] = None
        self.machines.append(self._make_machine(len(self.machines), MAXIMUM_WATTS))
        self.join()

    def publish(self) -> None:
        """Hand the newest operator records to the checkers and to two nodes."""
        self._budgets_changed()
        self._notify(list(self.nodes.values()))

    def epoch(self) -> Epoch | None:
        """Return the live nodes' common epoch, or None if they disagree."""
        epochs = {self.checker.accounts[node.node_id].epoch for node in self.living}
        return epochs.pop() if len(epochs) == 1 else None

    def replace(self, node: PowerNode) -> None:
        """Power off a machine, retire its node and install a replacement."""
        node.machine.power_off()
        self.world.after(2.0, self._sign_retirement, node)

    def _sign_retirement(self, node: PowerNode) -> None:
        epoch = self.epoch()
        if epoch is None or self.operator.rack_config.members_of(epoch) == ():
            self.world.after(3.0, self._sign_retirement, node)
            return
        signer = self._keys.new_signer(self.chance.randbytes)
        node.is_retired = True
        machine = node.machine
        newcomer = self._add(signer, node.slot, machine)
        newcomer.weight = node.weight
        machine.is_on = True
        machine.reboot()
        if self.operator.rack_config.closings_of(epoch):
            self.counts["superseded"] += 1
        self.operator.retire(epoch, node.node_id, (newcomer.node_id, node.slot))
        self.counts["retirements"] += 1
        newcomer.records_persisted_count = self.operator.count
        newcomer.start()
        self._notify([other for other in self.living if other is not newcomer])

    def join(self) -> None:
        """Add a node with high demand to an empty slot."""
        epoch = self.epoch()
        taken = {node.slot for node in self.nodes.values() if not node.is_retired}
        free = [name for name in self.operator.slots if name not in taken]
        if not free:
            return
        if epoch is None or self.operator.rack_config.closings_of(epoch):
            self.world.after(7.0, self.join)
            return
        signer = self._keys.new_signer(self.chance.randbytes)
        node = self._add(signer, free[0], self.machines[list(self.operator.slots).index(free[0])])
        node.weight = 2
        node.machine.demand_watts = int(0.9 * node.machine.maximum_watts)
        self.operator.join(node.node_id, free[0], epoch)
        node.records_persisted_count = self.operator.count
        node.start()
        self._notify(self.living)

    def shift(self, ratio: float = 0.5) -> None:
        """Idle a random fraction of the rack and raise the rest to full demand."""
        nodes = list(self.living)
        self.chance.shuffle(nodes)
        idle = int(len(nodes) * ratio)
        for index, node in enumerate(nodes):
            low, high = (0.0, 0.15) if index < idle else (0.9, 1.0)
            ratio = self.chance.uniform(low, high)
            node.machine.demand_watts = int(ratio * node.machine.maximum_watts)
        for node in nodes:
            node.push_wants()
