"""The additive record of GPU usage, and the query for it.

Each node sums its usage by hour and by *consumer*: a workload, or one of the two constants below.
Every field of `Usage` is a plain sum, so records can be added across hours, jobs and nodes. Field
names are stored and sent to peers.
"""

from typing import Annotated, Literal, NamedTuple

import msgspec

from esnode.jobs.inventory.workloads import UNMANAGED

HOUR_SECONDS = 3600
IDLE = "idle"
UNOBSERVED = "unobserved"
"""GPU use while the agent was down, if the GPU's workloads changed meanwhile."""
FREE_KINDS = (IDLE, UNOBSERVED, UNMANAGED)
"""Nobody is known to have held this GPU time, so nobody is charged for it."""
_Time = Annotated[float, msgspec.Meta(ge=0, le=1e11)]
_JOULES_PER_KILOWATT_HOUR = 3.6e6


class Usage(msgspec.Struct, omit_defaults=True):
    """Sums over some time. Work is in GPU-seconds at full speed."""

    gpu_seconds: float = 0.0
    metered_seconds: float = 0.0
    """The part of `gpu_seconds` with an energy reading."""
    joules: float = 0.0
    estimated_joules: float = 0.0
    """The part of `joules` that was apportioned, or does not come from a counter."""
    cost: float = 0.0
    unpriced_joules: float = 0.0
    """The part of `joules` that `cost` does not cover."""
    carbon_grams: float = 0.0
    unrated_joules: float = 0.0
    """The part of `joules` that `carbon_grams` does not cover."""
    limit_known_seconds: float = 0.0
    """The part of `gpu_seconds` for which the effect of the power limit could be estimated."""
    capped_seconds: float = 0.0
    """The part of `limit_known_seconds` in which a power limit held the GPU back."""
    uncapped_work: float = 0.0
    """What would have been done without power limits."""
    work: float = 0.0
    """What was done under the actual power limits."""
    static_work: float = 0.0
    """What would have been done with the rack's budget split equally, while it had a budget."""
    gained_work: float = 0.0
    """The work done beyond `static_work`; negative if less was done."""
    saved_joules: float = 0.0
    """The energy that efficiency policies saved."""
    first_token_seconds: float = 0.0
    """As inference servers report it, summed over `first_tokens` requests."""
    first_tokens: float = 0.0
    next_token_seconds: float = 0.0
    next_tokens: float = 0.0
    compared_work: float = 0.0
    """The part of `uncapped_work` that was done under a budget."""
    compared_static_work: float = 0.0
    """The part of `static_work` that `compared_work` covers; agents before 0.5.0 record neither."""
    measured_seconds: float = 0.0
    """The part of `capped_seconds` in which the speed came from the job's own curve."""
    use_known_seconds: float = 0.0
    """The part of `gpu_seconds` in which use is known; agents before 0.7.0 record none."""
    unused_seconds: float = 0.0
    """The part of `use_known_seconds` in which a workload left a GPU unused."""
    unused_joules: float = 0.0
    charge: float = 0.0
    """The price of the held GPU time."""
    charged_seconds: float = 0.0
    """The part of `gpu_seconds` that `charge` covers, or that is free."""

    def add(self, other: Usage) -> None:
        """Add another record to this one."""
        for name, value in zip(FIELDS, msgspec.structs.astuple(other), strict=True):
            if value:
                setattr(self, name, getattr(self, name) + value)


FIELDS = Usage.__struct_fields__


class Consumer(NamedTuple):
    """A workload, `IDLE` or `UNOBSERVED`. Kind and ID identify a job on every node."""

    kind: str
    id: str = ""
    name: str = ""
    user: str = ""


class Bucket(NamedTuple):
    """One consumer in one hour."""

    hour: int
    """Since the Unix epoch."""
    consumer: Consumer
    currency: str


class Rates(NamedTuple):
    """The configured rates per kilowatt-hour, and the price of a GPU-hour."""

    price: float | None = None
    currency: str = ""
    carbon_grams: float | None = None
    gpu_price: float | None = None

    def apply(self, usage: Usage) -> None:
        """Charge the energy and the GPU time that no rate has covered yet."""
        if self.price is not None:
            usage.cost += usage.unpriced_joules / _JOULES_PER_KILOWATT_HOUR * self.price
            usage.unpriced_joules = 0.0
        if self.carbon_grams is not None:
            kilowatt_hours = usage.unrated_joules / _JOULES_PER_KILOWATT_HOUR
            usage.carbon_grams += kilowatt_hours * self.carbon_grams
            usage.unrated_joules = 0.0
        if self.gpu_price is not None:
            hours = (usage.gpu_seconds - usage.charged_seconds) / HOUR_SECONDS
            usage.charge += hours * self.gpu_price
            usage.charged_seconds = usage.gpu_seconds


class UsageQuery(msgspec.Struct, frozen=True):
    """Selects whole hours, by Unix time."""

    since: _Time = 0
    until: _Time = 1e11
    by: Literal["job", "user", "node", "rack", "account"] = "job"
    job: Annotated[str, msgspec.Meta(max_length=400)] = ""
    """An ID or a name."""
    after: tuple[str, str] | None = None
    """Continues after this `UsagePage.last`."""

    @property
    def hours(self) -> range:
        """The hours that overlap the period."""
        first = int(self.since // HOUR_SECONDS)
        end = int(-(-self.until // HOUR_SECONDS))  # rounded up
        return range(first, end)

    def group_of(self, consumer: Consumer) -> tuple[str, str]:
        """Return the key by which a node sums and pages its rows."""
        if self.by == "job":
            return consumer.kind, consumer.id
        kind = consumer.kind if consumer.kind in (IDLE, UNOBSERVED) else ""
        if self.by == "account":  # such a row has the account as its ID
            return kind, consumer.id
        if self.by == "user":
            return kind, consumer.user
        return kind, ""


class UsageRow(msgspec.Struct):
    """One group's usage on one node."""

    consumer: Consumer
    usage: Usage
    speed_ratio: float | None = None
    """The present speed of a running job."""
    is_speed_measured: bool = False


class NodeEnergy(msgspec.Struct):
    """The energy of a whole node, including its GPUs."""

    joules: float = 0.0
    estimated_joules: float = 0.0
    """The part of `joules` that no meter measured."""


class UsagePage(msgspec.Struct, kw_only=True):
    """A part of one node's answer. Several rows may belong to one group."""

    rows: list[UsageRow] = []
    last: tuple[str, str] | None = None
    """Set if more pages follow."""
    currency: str = ""
    first_hour: Annotated[int, msgspec.Meta(ge=0, le=10**7)] | None = None
    """The node's oldest record."""
    error: str = ""
    """Why usage is missing or not persisted."""
    node_energy: NodeEnergy | None = None
    """For the whole period, on every page."""
