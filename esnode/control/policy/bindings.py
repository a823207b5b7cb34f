"""Tracks every rule on every GPU that its profile selects.

Terms:

- A *profile* is a named document of rules, with selectors for the GPUs that they apply to.
- A *binding* is one rule on one GPU. It is *active* while the rule is firing there.
- An *effect* is the limit or alert that an active binding keeps in place.
"""

from collections.abc import Iterable, Mapping
from dataclasses import field
from itertools import product

from cluster.base.structs import dataclass
from esnode.control.alerts.delivery import Notification
from esnode.control.policy.authorizer import fingerprint
from esnode.control.policy.facts import GpuFacts
from esnode.control.policy.model import KillProcess, Migrate, Profile, Rule
from esnode.control.policy.trigger import Trigger

Key = tuple[str, str, str]
"""Profile, policy and GPU UUID."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Effect:
    """What an active rule holds on a GPU. Persisted, so that a restart continues from it.

    The effect of a power limit has `watts`, that of a clock limit has `megahertz`, and that of an
    alert has `alert`.
    """

    fingerprint: str
    """The rule's content when the effect began. See `authorizer.fingerprint`."""
    action_type: str
    """The class name of the rule's action."""
    watts: int | None = None
    megahertz: int | None = None
    alert: Notification | None = None


@dataclass(slots=True, kw_only=True, eq=False)
class Binding:
    """One rule on one GPU."""

    key: Key
    rule: Rule
    trigger: Trigger
    gpu: GpuFacts | None = None
    """None while the GPU is missing from the snapshot."""
    detail: str = ""
    """The outcome of the last action, for `esnode policy status`."""
    next_attempt_seconds: float = 0.0
    """The action is not tried again before this time."""
    occupants: set[object] = field(default_factory=set)
    """The processes and workloads on the GPU, if the rule's action removes work."""

    def update(self, gpu: GpuFacts | None, now: float) -> None:
        """Evaluate the rule's condition."""
        self.gpu = gpu
        if gpu is not None and isinstance(self.rule.action, KillProcess | Migrate):
            occupants: set[object] = {*gpu.pids, *(workload.key for workload in gpu.workloads)}
            if occupants - self.occupants:  # earlier readings say nothing about new work
                self.trigger.restart()
            self.occupants = occupants
        self.trigger.update(None if gpu is None else gpu.value_for(self.rule), now)


class BindingTable:
    """The bindings and their effects."""

    def __init__(self, dampening_seconds: float) -> None:
        self._dampening_seconds = dampening_seconds
        self.bindings: dict[Key, Binding] = {}
        self.effects: dict[Key, Effect] = {}

    def update(
        self, profiles: Iterable[Profile], gpus: Mapping[str, GpuFacts], now: float
    ) -> list[Effect]:
        """Evaluate all rules, and return the effects that ended."""
        before = self.bindings
        self.bindings = {}

        # Include GPUs that have vanished but still have an effect. The dict is an ordered set.
        uuids = dict.fromkeys((*gpus, *(uuid for _, _, uuid in self.effects)))
        for profile in profiles:
            selected = {uuid for uuid, gpu in gpus.items() if not gpu.mismatch(profile)}
            for rule, uuid in product(profile.rules, uuids):
                key = (profile.name, rule.name, uuid)
                gpu = gpus.get(uuid)
                is_unreadable = gpu is None or gpu.reading is None
                # A GPU that cannot be read may only seem unselected, so its effect stays.
                if uuid in selected or (is_unreadable and key in self.effects):
                    binding = before.get(key)
                    if binding is None or binding.rule != rule:
                        binding = self._bind(key, rule, gpu)
                    self.bindings[key] = binding
        ended = self._end_inactive()  # before an edited rule can become active again
        for (_, _, uuid), binding in self.bindings.items():
            binding.update(gpus.get(uuid), now)
        return ended + self._end_inactive()

    def _end_inactive(self) -> list[Effect]:
        """Remove and return the effects whose binding is gone or no longer active."""
        active = {key for key, binding in self.bindings.items() if binding.trigger.is_active}
        return [self.effects.pop(key) for key in self.effects.keys() - active]

    def _bind(self, key: Key, rule: Rule, gpu: GpuFacts | None) -> Binding:
        """Create a binding, which starts out active if it takes over an existing effect.

        An unchanged rule takes over its effect, as after a restart. An edited rule takes over a
        limit of the same kind if its new condition is met.
        """
        effect = self.effects.get(key)
        value = None if gpu is None else gpu.value_for(rule)
        is_met = rule.condition is None or rule.condition.is_met(value)
        continues = False
        if effect is not None:
            is_same_rule = effect.fingerprint == fingerprint(rule)
            is_same_limit = not effect.alert and effect.action_type == type(rule.action).__name__
            continues = is_same_rule or (is_met and is_same_limit)
        trigger = Trigger(rule, self._dampening_seconds, is_active=continues)
        return Binding(key=key, rule=rule, trigger=trigger)
