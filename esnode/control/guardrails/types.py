"""Guardrail types: controllers (features), modes, proposals, evidence and verdicts.

A *controller* is a part of the agent that acts on its own, such as thermal control. Before each
action it submits a `Proposal` to the *guardrails*, which apply pauses and rate limits and answer
with a `Verdict`.
"""

from enum import StrEnum

from cluster.base.structs import dataclass


class Mode(StrEnum):
    """Operating mode of a controller."""

    OFF = "off"
    OBSERVE = "observe"
    """Dry run: report actions without taking them."""
    ENFORCE = "enforce"


class ActionResult(StrEnum):
    """Outcome of an action."""

    DONE = "done"
    FAILED = "failed"
    UNKNOWN = "unknown"
    """The action timed out or the agent stopped during it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Feature:
    """A controller and its rate limits."""

    name: str
    summary: str
    default_mode: Mode = Mode.OBSERVE
    per_hour_count: int
    """Hourly action limit. Exceeding it switches the controller to observe mode."""
    dwell_seconds: float
    """How long a condition must last before the controller acts."""
    cooldown_seconds: float
    """Minimum time between actions of one rule on one target."""


THERMAL = Feature(
    name="thermal",
    summary="excludes hot GPUs from scheduling, lowers their power and evicts preemptible jobs",
    per_hour_count=60,
    dwell_seconds=0.0,  # the thermal policy already debounces samples
    cooldown_seconds=120.0,  # further reductions within an episode need no new permit
)
PREEMPTION = Feature(
    name="preemption",
    summary="stops preemptible jobs to make room for a higher-priority job",
    per_hour_count=6,
    dwell_seconds=0.5,  # no sensor noise to filter; a second scheduling pass must agree
    cooldown_seconds=600.0,
)
SHARING = Feature(
    name="sharing",
    summary="reduces a preemptible job's CPU and power share while a higher-priority job runs",
    per_hour_count=60,
    dwell_seconds=10.0,
    cooldown_seconds=60.0,
)
MIGRATION = Feature(
    name="migration",
    summary="migrates jobs off a node that is overheating, failing or short of power",
    per_hour_count=12,
    dwell_seconds=0.0,  # the policy already waits for five times the migration cost
    cooldown_seconds=60.0,  # the policy has a much longer per-job cooldown
)
POLICY = Feature(
    name="policy",
    summary="carries out the actions of efficiency profiles",
    per_hour_count=600,
    dwell_seconds=0.0,  # each policy has its own duration
    cooldown_seconds=60.0,
)
SCHEDULER = Feature(
    name="scheduler",
    summary="drains this node in Slurm or Kubernetes and publishes its power headroom",
    per_hour_count=60,
    dwell_seconds=0.0,  # each condition has its own hysteresis
    cooldown_seconds=30.0,
)
OVERDRAW = Feature(
    name="overdraw",
    summary="removes the jobs of a node that ignores its cap while the rack is over budget",
    default_mode=Mode.OFF,
    per_hour_count=16,
    dwell_seconds=0.0,  # the condition has lasted already
    cooldown_seconds=60.0,
)
FEATURES = (THERMAL, PREEMPTION, SHARING, MIGRATION, POLICY, SCHEDULER)


@dataclass(frozen=True, slots=True, kw_only=True)
class Evidence:
    """A measurement that supports a proposal."""

    what: str
    """For example ``temperature margin``."""
    value: float | str | None
    """None if unknown, which blocks the action."""
    unit: str = ""
    age_seconds: float
    interval_seconds: float
    """Polling interval of the source."""
    source: str
    """The reporting collector or driver."""
    is_source_failed: bool = False

    @property
    def line(self) -> str:
        """The measurement, formatted for display."""
        if self.value is None:
            return f"{self.what} unknown ({self.source})"
        shown = f"{self.value:g}" if isinstance(self.value, int | float) else self.value
        unit = f" {self.unit}" if self.unit else ""
        return f"{self.what} {shown}{unit} ({self.source}, {self.age_seconds:.0f} s ago)"


@dataclass(frozen=True, slots=True, kw_only=True)
class Proposal:
    """An action that a controller proposes for one target, with its evidence."""

    feature: str
    rule: str
    """For example ``less-power``."""
    target: str
    """Unique identifier: ``gpu GPU-1a2b``, ``job 01J...``, ``pid 77 started 123 boot x``."""
    action: str
    """One-line description."""
    evidence: tuple[Evidence, ...]
    expects: str = ""
    """Expected effect, such as ``frees 2 GPUs``."""
    about: tuple[str, ...] = ()
    """Extra audit search terms: job IDs, GPUs, PIDs, units."""
    gpu_owners: tuple[str, ...] = ()
    """Users who would lose GPUs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Ticket:
    """Authorization to execute a proposal once."""

    id: str
    proposal: Proposal
    at_seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Execute:
    """Verdict: write the audit record, act, then call `Guardrails.record_result`."""

    ticket: Ticket

    @property
    def line(self) -> str:
        """The action and its target, for display."""
        proposal = self.ticket.proposal
        return f"{proposal.action}: {proposal.target}"


@dataclass(frozen=True, slots=True, kw_only=True)
class DryRun:
    """Verdict: the action would run in enforce mode."""

    line: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Skip:
    """Verdict: the action must not run."""

    reason: str
    """Metric label value; see `rules`."""
    line: str
    alarm: str = ""
    """Operator alert, set only on the first occurrence."""


Verdict = Execute | DryRun | Skip
