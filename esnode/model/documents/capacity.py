"""The output of `esnode power capacity --json`.

Speeds are relative to the same demand without caps, and are null where the floors do not fit.
"""

from typing import Literal, NotRequired, TypedDict

Method = Literal["static", "strict", "tuned_static", "best_fixed", "peak"]
"""``static`` and ``strict`` are static and traded caps that total the budget. ``tuned_static`` and
``peak`` are their counterparts that rely on meters. ``best_fixed`` are fixed limits that use the
peak, and keep the budget only for the recorded demand."""


class MethodSpeeds(TypedDict):
    """The speed under each way of keeping the budget."""

    static_speed_ratio: float | None
    strict_speed_ratio: float | None
    tuned_static_speed_ratio: float | None
    best_fixed_speed_ratio: float | None
    peak_speed_ratio: float | None


def speed_of(speeds: MethodSpeeds, method: Method) -> float | None:
    """Return one method's speed."""
    return {
        "static": speeds["static_speed_ratio"],
        "strict": speeds["strict_speed_ratio"],
        "tuned_static": speeds["tuned_static_speed_ratio"],
        "best_fixed": speeds["best_fixed_speed_ratio"],
        "peak": speeds["peak_speed_ratio"],
    }[method]


class CapacityRow(MethodSpeeds):
    """The prediction for one number of nodes."""

    nodes: int
    added_nodes: int
    missing_watts: int
    """How far the budget is below the floors."""
    gpu_watts: int | None
    speed_ratio: float | None
    busiest_period_speed_ratio: float | None
    worst_job_speed_ratio: float | None
    total_work_nodes: float | None
    full_load_speed_ratio: float | None


class RackSizes(TypedDict):
    """The predictions by number of nodes. The first row is for the present nodes."""

    rows: list[CapacityRow]
    nodes_that_fit: dict[Method, int | None]


class CapacityGain(TypedDict):
    """A difference in speed, in percent of the uncapped speed, with its range over the curves."""

    method: Method
    against: Method
    points: float
    low_points: float
    high_points: float
    points_by_curve: dict[str, float]


class Recommendation(TypedDict):
    """The set-up to choose."""

    method: Method | None
    """Null if esnode would not beat tuned caps."""
    gain: CapacityGain | None
    """Over tuned caps."""
    best_fixed_gain: CapacityGain | None
    """Over the best fixed limits. For a strict budget, those are the tuned caps."""
    command: str | None
    """Null if the set-up is not feasible."""
    steps: list[str]
    later_steps: list[str]
    """The last of the `steps`, which can wait until the budget is in force."""
    is_set: bool


class Alternative(MethodSpeeds):
    """The present nodes under another premise."""

    case: str
    missing_watts: int
    added_nodes: dict[Method, int]


class CapacityOutlook(RackSizes):
    """The best set-up that the site could reach."""

    is_after_calibration: bool
    are_limits_lifted: bool
    peak_watts: int
    """The given peak, or else a proposed one."""
    method: Method
    """The method that the rows' other figures describe."""
    growth_speed_ratio: float
    added_nodes: dict[Method, int]
    gains: list[CapacityGain]
    recommendation: Recommendation
    alternatives: list[Alternative]


_OptionalPeriod = TypedDict("_OptionalPeriod", {"from": str | None, "to": str | None})
_Period = TypedDict("_Period", {"from": str, "to": str})


class DemandSource(_OptionalPeriod):
    """Where one node's demand came from."""

    node: str
    source: str
    """`history`, `present` or `assumed`."""
    reason: str | None
    estimated_ratio: float | None
    gpus: int | None
    unread_gpus: NotRequired[int]
    """Those of `gpus` that have no reading, and count as fully busy."""
    coverage_ratio: float | None
    serving_gpus: int


class DrawPoint(TypedDict):
    """The rack's draw at one time; null in a gap."""

    at: str
    watts: int | None


class RecordedMinute(TypedDict):
    """The mean draw of 60 s."""

    at: str
    watts: int


class RecordedPeriod(_Period):
    """What was read, and the rack's draw over the whole period."""

    nodes: int
    gpus: int
    coverage_ratio: float
    metered_ratio: float
    step_seconds: int
    highest_watts: int
    highest_watts_max: NotRequired[int | None]
    """If GPUs have no reading, or a chart has maxima: what the highest draw may have been."""
    highest_at: str
    highest_minute: NotRequired[RecordedMinute]
    """The highest minute that the agents recorded for the whole rack, if the other figures miss it.

    Those count only the slots, while a rack's meter also sees equipment without one.
    """
    above_budget_seconds: int
    highest_draws: list[DrawPoint]


class FallbackCapacity(TypedDict):
    """The prediction with a feed lost."""

    watts: int
    lowest_watts: int
    speed_ratio: float | None
    full_load_speed_ratio: float | None
    added_nodes_max: int | None
    added_nodes: int
    added_speed_ratio: float | None


FeedForm = Literal["ordinary", "a", "b"]


class FeedFormCapacity(TypedDict):
    """The nodes that fit one way of using redundant feeds, at `growth_speed_ratio`."""

    form: FeedForm
    """`ordinary` keeps one feed's ratings, `a` its full rating, and `b` has a peak above that."""
    budget_watts: int
    peak_watts: int | None
    nodes: int
    """At least the present nodes, even if those are slower."""
    speed_ratio: float | None
    one_feed_speed_ratio: float | None
    """Null if the floors do not fit one feed."""


class CapacityAssumption(TypedDict):
    """An assumption about a recording, and the option that changes it."""

    subject: str
    text: str
    option: str


class RackCapacity(RackSizes):
    """`esnode.power_capacity/1`. Its own rows describe the rack as it is configured."""

    schema: str
    rack: str
    budget_watts: int
    peak_watts: int | None
    is_peak_usable: bool | None
    has_meters: bool
    added_nodes_max: int | None
    is_full_load_assumed: bool
    enforcement_problem: str | None
    demand: list[DemandSource]
    fit_speed_ratio: float
    speed_error_points: NotRequired[int | None]
    """The error of a speed, either way. Null unless it was measured on this kind of record."""
    outlook: CapacityOutlook
    fallback: FallbackCapacity | None
    strict_budget_advice: NotRequired[list[str]]
    """What a budget without a peak costs, and how to get that speed back."""
    second_feed: NotRequired[list[FeedFormCapacity]]
    """With `--second-feed`, or for a rack that uses its second feed."""
    recording: RecordedPeriod | None
    uncapped_draw: list[DrawPoint]
    warnings: NotRequired[list[str]]
    is_part_assumed: NotRequired[bool]
    """From agents: a budget above the rack binds first."""
    origin: NotRequired[str]
    """From a recording, as are `assumptions`."""
    assumptions: NotRequired[list[CapacityAssumption]]


class SkippedRack(TypedDict):
    """A rack that cannot be predicted."""

    rack: str
    reason: str


class CapacityRanking(TypedDict):
    """`esnode.power_capacities/1`: all racks, the largest gain first."""

    schema: str
    by: str
    racks: list[RackCapacity]
    skipped: list[SkippedRack]
