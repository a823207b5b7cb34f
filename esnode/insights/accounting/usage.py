"""The additive record of GPU usage, and the query for it.

Each node sums its usage by hour and by *consumer*: a workload, or one of the two constants below.
Every field of `Usage` is a plain sum, so records can be added across hours, jobs and nodes. Field
names are stored and sent to peers.
"""

from collections.abc import Iterable
from typing import Annotated, Literal, NamedTuple

import msgspec
from msgspec import UNSET, UnsetType

from esnode.base.times import utc_text
from esnode.jobs.inventory.workloads import UNMANAGED

HOUR_SECONDS = 3600
DAY_HOURS = 24
HOURS_MAX = 90 * DAY_HOURS
"""How much usage is kept. Counts recorded hours, so that a wrong clock deletes nothing."""
IDLE = "idle"
UNOBSERVED = "unobserved"
"""GPU use while the agent was down, if the GPU's workloads changed meanwhile."""
FREE_KINDS = (IDLE, UNOBSERVED, UNMANAGED)
"""Nobody is known to have held this GPU time, so nobody is charged for it."""
UnixTime = Annotated[float, msgspec.Meta(ge=0, le=1e11)]
HexId = Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{32}$", max_length=32)]
"""The ID of a node or of a usage file. A copy's file name is made of both."""
_MINUTE_SECONDS = 60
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

    def cost_of(self, joules: float) -> float | None:
        """Return the cost of some energy; None without a price."""
        return None if self.price is None else joules / _JOULES_PER_KILOWATT_HOUR * self.price

    def apply_to_page(self, page: UsagePage) -> None:
        """Charge all of a page that no rate has covered yet. It must be read in this currency."""
        page.currency = self.currency
        for row in page.rows:
            self.apply(row.usage)
        if page.node_energy is not None:
            priced = page.node_cost or NodeCost()
            if (cost := self.cost_of(page.node_energy.joules - priced.joules)) is not None:
                page.node_cost = NodeCost(page.node_energy.joules, priced.cost + cost)


RATE_SETTINGS = (
    "energy_price_per_kilowatt_hour",
    "energy_price_currency",
    "carbon_intensity_grams_per_kilowatt_hour",
    "gpu_price_per_hour",
)
"""The setting of each field of `Rates`."""


class EmptyPeriod(Exception):
    """A period has no hour. The message says why."""


class UsageQuery(msgspec.Struct, frozen=True):
    """Selects whole hours, by Unix time."""

    since: UnixTime = 0
    until: UnixTime = 1e11
    by: Literal["job", "user", "node", "rack", "account", "day"] = "job"
    job: Annotated[str, msgspec.Meta(max_length=400)] = ""
    """An ID or a name."""
    after: tuple[str, str] | None = None
    """Continues after this `UsagePage.last`."""
    copy: tuple[HexId, HexId] | UnsetType = UNSET
    """Reads the copy of this node's file, instead of the answering node's own usage."""

    def rounded(self, now: float) -> UsageQuery:
        """Round both ends down to the hour, so that consecutive periods add up.

        A period that reaches the present keeps the running hour. Raises `EmptyPeriod`.
        """
        if self.since >= self.until:
            raise EmptyPeriod("The start of the period is not before its end.")
        since = self.since // HOUR_SECONDS * HOUR_SECONDS
        until = self.until // HOUR_SECONDS * HOUR_SECONDS
        if since > now:
            raise EmptyPeriod("The period starts in the future. Choose an earlier start.")
        # A caller's "now" has passed when its request arrives. An end on a full minute is instead a
        # date in a calendar, at which the next period will start, even if it has only just passed.
        is_callers_now = self.until % _MINUTE_SECONDS and self.until > now - _MINUTE_SECONDS
        if self.until >= now or is_callers_now:
            until = max(until, (now // HOUR_SECONDS + 1) * HOUR_SECONDS)
        if since >= until:
            raise EmptyPeriod(
                "The period is empty: usage is recorded by the hour, and both ends round down to "
                f"{utc_text(since)}. Choose an earlier start or a later end."
            )
        return msgspec.structs.replace(self, since=since, until=until)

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
        if self.by in ("account", "day"):  # such a row has the account or the day as its ID
            return kind, consumer.id
        if self.by == "user":
            return kind, consumer.user
        return kind, ""


def day_of(hour: int) -> str:
    """Return the date of an hour in UTC, such as ``2026-11-30``."""
    return utc_text(hour * HOUR_SECONDS).partition("T")[0]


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


class NodeCost(msgspec.Struct):
    """The cost of a whole node's energy."""

    joules: float = 0.0
    """The part of the node's energy that `cost` covers."""
    cost: float = 0.0


class Loss(NamedTuple):
    """A period whose usage is known to be missing."""

    reason: str
    since: UnixTime
    """0 if a whole file was lost."""
    until: UnixTime


class UsageFile(msgspec.Struct):
    """The file from which a page was read."""

    id: str = ""
    """Random, and kept when the node is renamed. Empty if the node cannot read a file."""
    error: str = ""
    """Why usage is missing or not persisted, apart from the losses."""
    losses: list[Loss] = []


def error_text(error: str, losses: Iterable[Loss], hours: range) -> str:
    """Return every reason why the usage of these hours may be incomplete."""
    reasons = [error]
    for reason, since, until in losses:
        if since < hours.stop * HOUR_SECONDS and until > hours.start * HOUR_SECONDS:
            start = f"from {utc_text(since)} to" if since else "before"
            reasons.append(f"usage {start} {utc_text(until)} is lost: {reason}")
    return "; ".join(filter(None, reasons))


class CopySummary(msgspec.Struct):
    """The copy of another node's usage file that a node holds."""

    node: HexId
    name: str
    rack: str
    file: HexId
    revision: int = 0
    """Rises with each change of the file, whatever the node's clock says."""
    complete_until: UnixTime | None = None
    """None until the copy has every day of the file."""
    is_outlived: bool = False
    """The holder has seen the node running long after the copy's last update."""
    has_final_update: bool = False
    """The copy's last update was complete, and came from a clean stop of the node's agent."""

    @property
    def is_final(self) -> bool:
        """Whether the node is known to have recorded nothing after this copy."""
        return self.has_final_update and not self.is_outlived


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
    # Agents of 0.13.0 neither send nor read the remaining fields.
    node_cost: NodeCost | UnsetType = UNSET
    file: UsageFile | UnsetType = UNSET
    copies: list[CopySummary] | UnsetType = UNSET


_Hour = Annotated[int, msgspec.Meta(ge=0, le=10**7)]


class HourUsage(msgspec.Struct, array_like=True, tag="usage"):
    """A stored row of GPU usage, as it is copied to a peer."""

    hour: _Hour
    consumer: Consumer
    currency: str
    account: str
    usage: Usage


class HourEnergy(msgspec.Struct, array_like=True, tag="energy"):
    """A stored `NodeEnergy`."""

    hour: _Hour
    joules: float
    estimated_joules: float


class HourCost(msgspec.Struct, array_like=True, tag="cost"):
    """A stored `NodeCost`."""

    hour: _Hour
    currency: str
    joules: float
    cost: float


StoredRow = HourUsage | HourEnergy | HourCost
