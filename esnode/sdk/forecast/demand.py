"""Reads the GPU demand of a rack's nodes: recorded if a node has history, otherwise present.

Demand is the power that a GPU would draw if it were not capped. It is the input of the predictions
of `esnode power capacity` and of budget previews. An agent can have two records of it: the general
metric history (`/v1/history`) and a dedicated demand record (`/v1/demand`).

`read_demand` reads the same sample windows from every node, so that the nodes' peaks coincide as
they did in reality. A *site limit* is a GPU power limit that the site has set outside esnode.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import field
from itertools import pairwise
from math import inf
from statistics import median_low
from typing import Any, NamedTuple
from urllib.parse import quote

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from esnode.base.clock import unix_seconds
from esnode.client import AgentEndpoint, AgentRefused, AgentUnreachable, request_document
from esnode.model.documents.floors import FloorParts
from esnode.model.documents.history import HistoryDocument, HistorySeries
from esnode.model.documents.power import DeviceStatus, NodePowerStatus
from esnode.model.feedback import RACK_METER
from esnode.model.releases import is_unsupported
from esnode.model.routes.node import DEMAND, HISTORY
from esnode.model.routes.power import NODE_POWER
from esnode.model.routes.route import Query, Route
from esnode.power.budgets.inventory import InventoryNode
from esnode.power.forecast.calibration import OtherDraw, other_draw
from esnode.power.forecast.demand import (
    BUSY_RATIO,
    GpuSample,
    fit_meter,
    fit_settled_meter,
    is_too_short_to_fit,
)
from esnode.power.forecast.model import DemandStep, GpuDemand, MeterLine, NodeDemand
from esnode.power.forecast.premises import is_held_by_site_limits
from esnode.power.forecast.record import (
    DRAW,
    JOB,
    LIMIT,
    NODE_DRAW,
    NODE_ESTIMATE,
    OBSERVING,
    THROTTLE,
    job_checksum,
)
from esnode.power.forecast.sampling import (
    WINDOW_MS,
    Recording,
    choose_instants,
    choose_windows,
    resample,
)
from esnode.power.forecast.track import (
    NodeTracks,
    RackDraw,
    Track,
    rack_draw,
    step_ms_for,
    window_count_for,
)
from esnode.power.report.held_demand import demand_steps, present_work_count
from esnode.sdk.base.errors import parsing_response
from esnode.sdk.base.node_reader import NodeReader
from esnode.sdk.forecast.present_work import (
    RECENT_MS,
    STEP_MS,
    present_work,
    repeated,
)

_JOB_INFO = "esnode_gpu_job_info"
_METRICS = f'{NODE_DRAW},{_JOB_INFO},{JOB},{DRAW},{LIMIT},{THROTTLE}{{reason="sw_power_cap"}}'
_RECORDS = {route.target(): route for route in (HISTORY, DEMAND)}
_ALWAYS_RECORDED = {HISTORY: "esnode_agent_build_info", DEMAND: OBSERVING}
"""By route: a metric that has a sample whenever that record was being written."""
_HISTORY_TIMEOUT_SECONDS = 60.0
_HARDWARE_LIMITS = ("bmc", "module", "vendor")
"""The values of `held_by` whose limit `power_raise_limits` cannot lift."""
_THREADS = 8
_RECENT_NODES_MAX = 64
_DRAW_STEPS_MAX = 45_000
_QUERY_STEPS_MAX = 5000
_MEASURED_INTERVAL_MS_MAX = 5500
"""The forecast's error is measured on readings 5 s apart. Sparser ones miss or stretch bursts."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeReading:
    """A node's demand and its origin."""

    name: str
    demand: NodeDemand | None = None
    source: str = "assumed"
    """``history``, ``present``, or ``assumed`` if the node could not be read."""
    reason: str = ""
    """Why the source is not better."""
    capped_ratio: float | None = None
    """The part of the samples in which demand is estimated, because the draw was capped."""
    period_ms: tuple[int, int] | None = None
    """The times of the first and the last recorded sample; None without history."""
    is_calibrated: bool | None = None
    instants_ms: Sequence[int] = ()
    """The time of each step of the demand; empty without history."""
    limited: NodeDemand | None = None
    """If the site has lowered GPU limits: the demand without them, with them as ceilings."""
    is_limit_guessed: bool = False
    route: str = ""
    """Where the agent serves the record that was read."""
    floor_parts: FloorParts | None = None
    document: NodePowerStatus | None = field(default=None, repr=False)
    """The node's power document, even if its demand is unknown."""
    has_unknown_draw: bool = False
    """A GPU reports no draw, and counts at its limit."""
    has_firmware_limit: bool = False
    """A GPU's limit cannot be set, so the GPU counts at its maximum."""
    follows_rack_meter: bool = False
    is_meter_assumed: bool = False
    """A recording lacks the node's draw, so its demand has a typical meter."""
    interval_ms: int = 0
    """The usual time between a GPU's recorded readings."""
    other_draw: OtherDraw | None = None
    """The non-GPU draw that the node's own meter has recorded."""
    least_steps: Sequence[Sequence[DemandStep]] = ()
    """If `demand` is the upper end of a range: each GPU's demand at the lower end."""
    unread_gpu_count: int = 0
    """The GPUs of `demand` that have no reading, and count as fully busy."""

    @property
    def is_error_known(self) -> bool:
        """Whether the forecast's error was measured on such a record: uncapped, and dense."""
        return (
            self.source == "history"
            and not (self.capped_ratio or self.unread_gpu_count)
            and not (self.limited and is_held_by_site_limits(self.limited))
            and self.interval_ms <= _MEASURED_INTERVAL_MS_MAX
        )


class _Gpu(NamedTuple):
    """A GPU's status, with the figures that the model uses in place of some of its own."""

    status: DeviceStatus
    draw_watts: float
    """A GPU that reports no draw counts at its limit."""
    lowest_watts: int
    """A GPU that cannot reach its lowest limit counts as the node's lowest cap counts it."""
    reachable_watts: int
    """The highest limit that any budget would give the GPU."""

    def present_sample(self, highest_watts: float) -> GpuSample:
        return GpuSample(self.draw_watts, self.status.get("limit_watts") or highest_watts)


@dataclass(slots=True, kw_only=True)
class Node:
    """What has been read from one node so far.

    `read_present` fills in the present state. `_choose_record` then selects the `route` of its
    history, and `_read_windows` reads the `recording`. `reading_of_node` makes the result of them.
    """

    machine: InventoryNode
    get: NodeReader
    document: NodePowerStatus | None = None
    lowest_watts: int = 0
    highest_watts: int = 0
    """The range of caps that the node supports."""
    gpus: list[_Gpu] = field(default_factory=list)
    recording: Recording = field(default_factory=dict)
    work: dict[str, list[GpuSample]] = field(default_factory=dict)
    """If only the present load matters: each GPU's samples of it, which replace the recording."""
    metered: dict[int, float] = field(default_factory=dict)
    """The node's recorded draw."""
    error: str = ""
    """Why the node's present state is unusable; empty if it was read."""
    history_error: str = "no history in this period"
    """The reason to report if the node turns out to have no recording."""
    route: Route[HistoryDocument] = HISTORY

    @property
    def power(self) -> NodePowerStatus:
        """The power document of a node that was read."""
        assert self.document is not None
        return self.document

    @property
    def has_unknown_draw(self) -> bool:
        """Whether the draw of any GPU is unknown."""
        return any(gpu.status["draw_watts"] is None for gpu in self.gpus)

    @property
    def highest_gpu_watts(self) -> int:
        """The sum of the GPUs' maximum limits."""
        return sum(gpu.status["maximum_watts"] for gpu in self.gpus)

    @property
    def metered_pairs(self) -> dict[int, tuple[float, float]]:
        """The recorded draw of all GPUs and of the whole node, by time."""
        gpus = self.recording.values()
        return {
            time_ms: (sum(samples[time_ms].draw_watts for samples in gpus), watts)
            for time_ms, watts in self.metered.items()
            if all(time_ms in samples for samples in gpus)
        }

    @property
    def interval_ms(self) -> int:
        """The usual time between a GPU's recorded readings; 0 without any."""
        pairs = (pair for samples in self.recording.values() for pair in pairwise(sorted(samples)))
        return median_low([later - earlier for earlier, later in pairs] or [0])


def read_demand(
    endpoint: AgentEndpoint,
    socket: AgentEndpoint | None,
    machines: Iterable[InventoryNode],
    period_ms: tuple[int, int] | None = None,
    *,
    as_range: bool = False,
) -> dict[NodeId, NodeReading]:
    """Read the nodes' demand. The control socket relays requests to other nodes.

    With `period_ms`, each node first reports the times that its history covers. The same windows
    are then read from all nodes, so that their samples are simultaneous. With `as_range`, demand
    that a limit hid counts at its upper end, and `least_steps` has the lower end.
    """
    nodes = [
        Node(machine=machine, get=NodeReader(endpoint, socket, machine)) for machine in machines
    ]
    with ThreadPoolExecutor(_THREADS) as pool:
        list(pool.map(read_present, nodes))
        readable = [node for node in nodes if node.gpus]
        if period_ms is not None:
            covered = pool.map(lambda node: _choose_record(node, *period_ms), readable)
            times = dict(zip(map(id, readable), covered, strict=True))
            count = window_count_for(sum(len(node.gpus) for node in readable))
            windows = choose_windows(
                (time_ms for node_times in times.values() for time_ms in node_times), count
            )
            recorders = [node for node in readable if times[id(node)]]
            list(pool.map(lambda node: _read_windows(node, windows, period_ms[1]), recorders))
    instants = choose_instants(node.recording for node in nodes) or [0]
    return {
        node.machine.node_id: reading_of_node(node, instants, as_range=as_range) for node in nodes
    }


def read_present_load(
    endpoint: AgentEndpoint, socket: AgentEndpoint | None, machines: Iterable[InventoryNode]
) -> dict[NodeId, NodeReading]:
    """Read the last minutes of the work that is on each GPU now, or else one reading of it.

    More than `_RECENT_NODES_MAX` nodes get one reading each: their jobs' pauses even out, and a
    preview must not take long.
    """
    nodes = [
        Node(machine=machine, get=NodeReader(endpoint, socket, machine)) for machine in machines
    ]
    with ThreadPoolExecutor(_THREADS) as pool:
        list(pool.map(read_present, nodes))
        if len(nodes) <= _RECENT_NODES_MAX:
            list(pool.map(_read_recent, (node for node in nodes if node.gpus)))
    count = max((len(work) for node in nodes for work in node.work.values()), default=1)
    instants = range(0, count * STEP_MS, STEP_MS)
    return {node.machine.node_id: reading_of_node(node, instants) for node in nodes}


def known_demands(readings: Mapping[NodeId, NodeReading]) -> dict[NodeId, NodeDemand]:
    """Return the demand of the readable nodes. A site's limit is a ceiling, not the demand."""
    return {
        node_id: reading.limited or reading.demand
        for node_id, reading in readings.items()
        if reading.demand
    }


def power_documents(readings: Mapping[NodeId, NodeReading]) -> dict[NodeId, NodePowerStatus]:
    """Return the power documents of the nodes that answered."""
    return {node_id: reading.document for node_id, reading in readings.items() if reading.document}


def read_draw(
    endpoint: AgentEndpoint,
    socket: AgentEndpoint | None,
    machines: Sequence[InventoryNode],
    readings: Mapping[NodeId, NodeReading],
) -> RackDraw | None:
    """Read the nodes' whole draw over the period of their recorded demand.

    The result is None if no node has recorded demand.
    """
    times = [time_ms for reading in readings.values() for time_ms in reading.period_ms or ()]
    if not times:
        return None
    first_ms = min(times)
    last_ms = max(times)
    step_ms = step_ms_for((last_ms - first_ms) / _DRAW_STEPS_MAX)
    span_ms = step_ms * _QUERY_STEPS_MAX

    def fetch_series(machine: InventoryNode) -> Iterator[HistorySeries]:
        route = _RECORDS.get(readings[machine.node_id].route)
        if route is None:
            return
        for start_ms in range(first_ms // step_ms * step_ms, last_ms + 1, span_ms):
            query: Query = {
                "metric": f"{NODE_DRAW},{NODE_ESTIMATE}",
                "from": start_ms,
                "step": step_ms,
                "to": min(last_ms, start_ms + span_ms - 1),
            }
            get = NodeReader(endpoint, socket, machine)
            yield from get(route, query=query, timeout_seconds=_HISTORY_TIMEOUT_SECONDS)["series"]

    def read(machine: InventoryNode) -> NodeTracks:
        metered = Track(step_ms)
        estimated = Track(step_ms)
        with suppress(AgentRefused, AgentUnreachable):  # the coverage shows it
            for series in fetch_series(machine):
                is_estimate = (
                    series["name"] == NODE_ESTIMATE or series["labels"].get("source") == "model"
                )
                track = estimated if is_estimate else metered
                for time_ms, watts in series["points"]:
                    if watts > 0:
                        track.add(time_ms, watts)

        # The estimate already covers the whole node, so the line leaves it unchanged.
        return NodeTracks([metered], [[estimated]], MeterLine(0, 1), machine.draw_watts)

    with ThreadPoolExecutor(_THREADS) as pool:
        names = [machine.name for machine in machines]
        return rack_draw(dict(zip(names, pool.map(read, machines), strict=True)))


def node_reader(
    endpoint: AgentEndpoint, socket: AgentEndpoint | None, machine: InventoryNode
) -> Callable[..., dict[str, Any]]:
    """Return an untyped `NodeReader`, which takes the arguments of `request_document`."""

    def get(path: str, **options: Any) -> dict[str, Any]:
        agent, node_id = NodeReader(endpoint, socket, machine).path_to_node()
        if node_id is not None:
            path = f"/v1/control/nodes/{node_id}?path={quote(path)}"
        return request_document(agent, path, **options)

    return get


def read_present(node: Node) -> None:
    """Fill in a node's present power range and GPUs, or else its `error`."""
    try:
        power = node.get(NODE_POWER)
        with parsing_response(node.machine.name):
            cap = power["cap"]
            lowest_watts, highest_watts = cap["lowest_watts"], cap["highest_watts"]
            node.document = power
            may_raise = bool(cap.get("may_raise_limits")) and not cap.get("is_raise_waiting")
            devices = [device for device in power["devices"] if device["kind"] == "gpu"]
            # A lost GPU reports no limit. The node's range includes it as a fixed load.
            answering = [device for device in devices if device.get("limit_watts") is not None]
            devices = answering or devices
            gpus = [gpu for device in devices if (gpu := _gpu_of(device, may_raise=may_raise))]
    except (AgentRefused, AgentUnreachable) as error:
        node.error = str(error)
        return
    if lowest_watts is None or highest_watts is None or len(gpus) < len(devices):
        node.error = "its power range or GPU draw is unknown"
        return
    node.lowest_watts = lowest_watts
    node.highest_watts = highest_watts
    node.gpus = gpus


def _gpu_of(device: DeviceStatus, *, may_raise: bool) -> _Gpu | None:
    """Return None if neither the GPU's draw nor its limit is known."""
    limit = device.get("limit_watts")
    draw_watts = limit if device["draw_watts"] is None else device["draw_watts"]
    if draw_watts is None:
        return None
    lowest = device.get("lowest_draw_watts") or device["minimum_watts"]
    highest = device["maximum_watts"]
    # A node that may raise its limits is not bound by the limits that the site had set.
    original = highest if may_raise else device.get("original_watts")
    # A budget holds a GPU above its original limit only under `power_raise_limits`.
    if limit and original and not (limit > original and device["held_by"] == "budget"):
        reachable = limit if device["held_by"] in ("bmc", "module") else max(limit, original)
        highest = max(lowest, min(highest, reachable))
    return _Gpu(device, draw_watts, lowest, highest)


def _history(
    node: Node, metric: str, from_ms: int, to_ms: int, points: int = 0
) -> list[HistorySeries]:
    query: Query = {"metric": metric, "from": from_ms, "to": to_ms, "points": points}
    try:
        document = node.get(node.route, query=query, timeout_seconds=_HISTORY_TIMEOUT_SECONDS)
    except (AgentRefused, AgentUnreachable) as error:
        is_off = isinstance(error, AgentRefused) and error.status == 404
        node.history_error = "enable_local_tsdb is off" if is_off else str(error)
        raise
    return document["series"]


def _choose_record(node: Node, from_ms: int, to_ms: int) -> list[int]:
    """Select the demand record unless the history covers as much, and return its times."""
    # A request that fails replaces the node's `history_error`.
    default_error = node.history_error
    node.route = DEMAND
    demand = _recorded_times(node, from_ms, to_ms)
    has_demand_record = node.history_error == default_error
    node.route = HISTORY
    node.history_error = default_error
    history = _recorded_times(node, from_ms, to_ms)
    if has_demand_record:  # then it does not matter that the history is off
        node.history_error = default_error
    if not demand or (history and _span_ms(history) + WINDOW_MS >= _span_ms(demand)):
        return history
    node.route = DEMAND
    return demand


def _span_ms(times: Sequence[int]) -> int:
    return max(times) - min(times)


def _recorded_times(node: Node, from_ms: int, to_ms: int) -> list[int]:
    """Return times at which the node was recording.

    A query returns at most 2,000 points, which is coarse for a long period. So each of three passes
    narrows the period to the span in which the previous pass found samples.
    """
    times: list[int] = []
    try:
        for _ in range(3):
            series = _history(node, _ALWAYS_RECORDED[node.route], from_ms, to_ms, points=2000)
            if not (times := [time_ms for entry in series for time_ms, _ in entry["points"]]):
                break
            step_ms = max(WINDOW_MS, (to_ms - from_ms) // 2000 + 1)
            from_ms = min(times)
            to_ms = min(to_ms, max(times) + step_ms)
    except AgentRefused, AgentUnreachable:
        return []
    return times


def _read_recent(node: Node) -> None:
    """Fill in the samples of each GPU's present work, from either record."""
    now_ms = int(1000 * unix_seconds())
    for route in (DEMAND, HISTORY):
        node.route = route
        _read_windows(node, [now_ms - RECENT_MS], now_ms, RECENT_MS)
        if any(node.recording.values()):
            break
    for gpu in node.gpus:
        uuid = gpu.status["device"]
        highest = gpu.status["maximum_watts"]
        present = gpu.present_sample(highest)
        node.work[uuid] = present_work(node.recording.get(uuid, {}), present, highest, now_ms)


def _read_windows(
    node: Node, windows: Sequence[int], to_ms: int, window_ms: int = WINDOW_MS
) -> None:
    """Fill in a node's recorded samples for these windows. If a request fails, none are kept."""
    # The points by metric and GPU, and the job by GPU and time. A node's own series has no UUID.
    values: dict[tuple[str, str], dict[int, float]] = {}
    jobs: dict[tuple[str, int], str] = {}
    with suppress(AgentRefused, AgentUnreachable):  # a part of the history would be biased
        for start_ms in windows:
            for series in _history(node, _METRICS, start_ms, min(to_ms, start_ms + window_ms - 1)):
                uuid = series["labels"].get("uuid", "")
                values.setdefault((series["name"], uuid), {}).update(series["points"])
                if series["name"] == JOB:
                    jobs |= {(uuid, time_ms): f"{job:.0f}" for time_ms, job in series["points"]}
                elif series["name"] == _JOB_INFO:
                    job = job_key(node.machine, series["labels"])
                    jobs |= {(uuid, time_ms): job for time_ms, _ in series["points"]}
        node.metered = values.get((NODE_DRAW, ""), {})
        for gpu in node.gpus:
            uuid = gpu.status["device"]
            draws, limits, throttles = (
                values.get((name, uuid), {}) for name in (DRAW, LIMIT, THROTTLE)
            )
            node.recording[uuid] = {
                time_ms: GpuSample(
                    draw,
                    limits.get(time_ms, gpu.status["maximum_watts"]),
                    bool(throttles.get(time_ms)),
                    jobs.get((uuid, time_ms), ""),
                )
                for time_ms, draw in draws.items()
            }


def job_key(machine: InventoryNode, labels: Mapping[str, str]) -> str:
    """Return the checksum by which the node's gossip names a job; empty without a job."""
    parts = (labels.get(name, "") for name in ("kind", "job_id", "pod"))
    return str(job_checksum(machine.name, *parts) or "")


def meter_line(node: Node) -> MeterLine | None:
    """Return the node's whole draw as a line over its GPUs' draw; None without a meter."""
    if node.machine.draw_watts is None or not node.machine.has_meter or node.has_unknown_draw:
        return None
    # The node's own figure is from the moment of the GPUs' draw. The gossiped one is older.
    present_watts = node.power["cap"].get("draw_watts") or node.machine.draw_watts
    gpu_watts = sum(gpu.draw_watts for gpu in node.gpus)

    # A node that follows the rack's meter reports its own line.
    meter = node.power.get("node_meter")
    if meter and (slope := meter.get("rack_meter_slope")):
        # The reported draw trusts the meter's first readings, and the base does not.
        present_watts = meter["base_watts"] + slope * gpu_watts
        # The node never counts more than its devices' draw plus the whole reserve.
        room_watts = node.highest_watts - present_watts
        if (rise_watts := node.highest_gpu_watts - gpu_watts) > 0:
            slope = max(1.0, min(slope, room_watts / rise_watts))
        return MeterLine(present_watts - slope * gpu_watts, slope)

    # In a few minutes, a late meter and the GPUs describe different loads. Only the agent knows
    # that delay. Until it has a fit, its present draw is the best figure.
    if node.work or is_too_short_to_fit(pairs := node.metered_pairs):
        if meter and "slope" in meter:
            return MeterLine(meter["base_watts"], meter["slope"])
        return fit_meter([gpu_watts], [present_watts])

    # An estimate of a long period fits the recorded (GPU draw, node draw) pairs.
    return fit_settled_meter(pairs, node.highest_gpu_watts)


def _gpu_demand(
    node: Node, gpu: _Gpu, highest: float, instants: Sequence[int], unknown_ratio: float
) -> tuple[GpuDemand, int]:
    """Return a GPU's demand up to a limit, and how many of its samples were capped below that."""
    status = gpu.status
    recorded = node.recording.get(status["device"])
    if work := node.work.get(status["device"]):
        samples = repeated(work, len(instants))
    else:
        samples = resample(recorded or {0: gpu.present_sample(highest)}, instants)
    uncapped_watts = status.get("uncapped_draw_watts") or status.get("expected_watts")
    is_reserve_off = status.get("is_reserve_off", False)
    steps = demand_steps(
        samples,
        instants,
        highest,
        uncapped_watts,
        is_reserve_off=is_reserve_off,
        unknown_ratio=unknown_ratio,
    )

    # No record has a job's `load`, so it is known only for the job that runs now.
    load = status.get("load")
    if load and (work or not recorded or 1000 * unix_seconds() - max(recorded) < RECENT_MS):
        first = len(steps) - present_work_count(samples, highest)
        steps[first:] = (step._replace(load=load) for step in steps[first:])
    reserve = status.get("serving_reserve")
    demand = GpuDemand(
        lowest_watts=gpu.lowest_watts,
        highest_watts=highest,
        steps=steps,
        is_reserve_off=is_reserve_off,
        reserve_watts=min(highest, reserve["watts"]) if reserve else 0,
        peak_reserve_watts=min(highest, reserve["burst_watts"] or reserve["watts"])
        if reserve
        else 0,
    )
    return demand, sum(sample.is_capped(highest) for sample in samples)


def _node_demand(node: Node, gpus: Sequence[GpuDemand]) -> NodeDemand:
    """Narrow the node's range of caps as far as its GPUs' ranges are narrowed."""
    cap = node.power["cap"]
    lowest = node.lowest_watts
    without_modules = cap.get("highest_without_modules_watts")
    highest = without_modules or node.highest_watts
    whole = sum(gpu.status["maximum_watts"] - gpu.lowest_watts for gpu in node.gpus)
    part = sum(gpu.highest_watts - gpu.lowest_watts for gpu in gpus) / whole if whole else 1
    return NodeDemand(
        floor_watts=lowest,
        lowest_watts=lowest,
        highest_watts=lowest + part * (highest - lowest),
        gpus=tuple(gpus),
        meter=meter_line(node),
        speed_curve=tuple((power, speed) for power, speed in cap.get("speed_curve", ())),
        unthrottled_watts=node.highest_watts if without_modules else inf,
        may_burst=not is_unsupported(node.machine.version),
    )


def reading_of_node(node: Node, instants: Sequence[int], *, as_range: bool = False) -> NodeReading:
    """Convert what was read from a node into the model's input, at these instants."""
    if node.error:
        return NodeReading(name=node.machine.name, reason=node.error, document=node.document)
    gpus = []
    limited = []
    least_steps = []
    capped_count = 0
    unknown_ratio = 1.0 if as_range else BUSY_RATIO
    for gpu in node.gpus:
        demand, count = _gpu_demand(node, gpu, gpu.reachable_watts, instants, unknown_ratio)
        gpus.append(demand)
        capped_count += count
        # If the site's limit holds a GPU below its maximum, also estimate the demand up to that
        # maximum, with the limit as a ceiling.
        highest = gpu.status["maximum_watts"]
        if gpu.reachable_watts < highest and gpu.status["held_by"] not in _HARDWARE_LIMITS:
            demand, count = _gpu_demand(node, gpu, highest, instants, unknown_ratio)
            demand = replace(demand, ceiling_watts=gpu.reachable_watts)
        limited.append(demand)
        if as_range and count:
            demand, _ = _gpu_demand(node, gpu, demand.highest_watts, instants, 0.0)
        least_steps.append(demand.steps)
    is_range = least_steps != [gpu.steps for gpu in limited]
    times = [time_ms for samples in node.recording.values() for time_ms in samples]
    cap = node.power["cap"]
    return NodeReading(
        name=node.machine.name,
        demand=_node_demand(node, gpus),
        limited=_node_demand(node, limited) if limited != gpus else None,
        least_steps=least_steps if is_range else (),
        route=node.route.target() if times else "",
        is_calibrated=cap.get("is_calibrated"),
        document=node.document,
        has_unknown_draw=node.has_unknown_draw,
        has_firmware_limit=any(gpu.status.get("set_by") == "firmware" for gpu in node.gpus),
        follows_rack_meter=node.machine.draw_source == RACK_METER,
        floor_parts=cap.get("floor_parts"),
        source="history" if times else "present",
        reason="" if times else node.history_error,
        capped_ratio=capped_count / (len(instants) * len(gpus)) if gpus else None,
        period_ms=(min(times), max(times)) if times else None,
        instants_ms=instants if times else (),
        interval_ms=node.interval_ms,
        other_draw=other_draw(node.metered_pairs, node.highest_gpu_watts),
    )
