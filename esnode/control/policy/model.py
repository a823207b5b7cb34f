"""A validated profile. `str` of an action describes it to an operator."""

from cluster.base.structs import dataclass
from esnode.control.policy.conditions import Condition


@dataclass(frozen=True, slots=True, kw_only=True)
class ThrottlePower:
    """Lowers the power limit to `floor_watts`, at once or in steps."""

    floor_watts: int
    step_watts: int | None = None
    """The size of one reduction; None to go to `floor_watts` at once."""

    def __str__(self) -> str:
        if self.step_watts is None:
            return f"limit power to {self.floor_watts} W"
        floor = f"{self.floor_watts} W" if self.floor_watts else "the GPU's minimum"
        return f"lower power in {self.step_watts} W steps to {floor}"

    def next_watts(self, current_watts: int, minimum_watts: int) -> int:
        """Return the next limit for a GPU with this current and minimum limit."""
        stepped = 0 if self.step_watts is None else current_watts - self.step_watts
        return max(stepped, self.floor_watts, minimum_watts)


@dataclass(frozen=True, slots=True, kw_only=True)
class LockClock:
    """Caps the SM clock."""

    megahertz: int

    def __str__(self) -> str:
        return f"limit the clock to {self.megahertz} MHz"


@dataclass(frozen=True, slots=True, kw_only=True)
class Alert:
    """Notifies operators."""

    message: str = ""
    channel: str = ""

    def __str__(self) -> str:
        return "alert"


@dataclass(frozen=True, slots=True, kw_only=True)
class Migrate:
    """Moves the GPU's jobs to another node."""

    node_condition: str = ""

    def __str__(self) -> str:
        return "migrate jobs" + (f" ({self.node_condition})" if self.node_condition else "")


@dataclass(frozen=True, slots=True, kw_only=True)
class KillProcess:
    """Terminates the GPU's compute processes."""

    grace_seconds: float

    def __str__(self) -> str:
        return f"kill processes ({self.grace_seconds:g} s grace)"


@dataclass(frozen=True, slots=True, kw_only=True)
class OptimizePower:
    """Searches for the power limit with the least energy per unit of work."""

    max_slowdown_ratio: float
    window_seconds: float
    """The length of one measurement."""
    floor_watts: int = 0

    def __str__(self) -> str:
        return f"optimize power within {100 * self.max_slowdown_ratio:g}% slowdown"


Action = ThrottlePower | LockClock | Alert | Migrate | KillProcess | OptimizePower


@dataclass(frozen=True, slots=True, kw_only=True)
class Rule:
    """One policy of a profile."""

    profile: str
    name: str
    condition: Condition | None
    """None if the rule always applies."""
    duration_seconds: float
    """How long the condition must hold before the rule becomes active."""
    severity: str
    action: Action

    @property
    def id(self) -> str:
        """The name in audit entries and events."""
        return f"{self.profile}/{self.name}"

    @property
    def condition_text(self) -> str:
        """The condition and its duration, for display."""
        duration = f" for {self.duration_seconds:g}s" if self.duration_seconds else ""
        return "always" if self.condition is None else f"{self.condition}{duration}"

    @property
    def is_safe_when_active(self) -> bool:
        """Whether a flapping rule is held active, rather than inactive.

        Alerts and limits against high readings stay on. An idle cap, a kill or a migration would
        harm running work, so those stay off.
        """
        if isinstance(self.action, ThrottlePower | LockClock):
            return self.condition is not None and self.condition.is_upper_bound
        return isinstance(self.action, Alert)


@dataclass(frozen=True, slots=True, kw_only=True)
class Profile:
    """A named set of rules, and the GPUs that they apply to."""

    name: str
    version: str
    match_tags: dict[str, str]
    """The required properties of the node and the GPU."""
    match_labels: dict[str, str]
    """The labels that every workload on the GPU must have. A tag also counts as a label."""
    rules: tuple[Rule, ...]
    warnings: tuple[str, ...] = ()
