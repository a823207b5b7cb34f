"""Turns recorded GPU power into the capacity model's input, and lists what had to be assumed.

The capacity model estimates how a rack's recorded work would run under a power budget. It needs
each node's *demand*: the power that its GPUs would draw without a power limit. A recording shows
only part of that, so the rest comes from options or from assumptions. The terms:

- *Rest* watts, also called the node's *reserve*, are the power set aside for everything but GPUs.
- *Inlet* watts are measured at the wall, so they include the losses of the power supplies.
- A node's *floor* is the inlet power that a budget always reserves for that node.
- A *meter* measures a whole node. Its *line* is a linear fit: inlet watts = base + slope * GPU
  watts.
- A *flat top* is a draw that stays at one high value, which reveals a limit that was not recorded.
- An *unread* GPU is known to exist, but has no reading.
- *Instants* are the common times at which all GPUs are resampled.
- A *superchip* is a module with GPUs and a CPU under one power limit, such as the GB200.

The demand of an unread GPU, and of one that a limit held back, is unknown. It counts at the upper
end of its range, and `least_steps` gives the lower end.
"""

import math
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Literal, NamedTuple

from cluster.base.structs import dataclass, replace
from esnode.base.inputs.errors import shortened_list
from esnode.base.text import watts_text
from esnode.model.gpu_models import GPUS_PER_MODULE, find_model, is_workstation_card
from esnode.model.readings.limits import LimitRange
from esnode.power.budgets.proposal import LOWEST_LIMIT_RATIO
from esnode.power.forecast.calibration import OtherDraw, other_draw
from esnode.power.forecast.demand import (
    BUSY_RATIO,
    GpuSample,
    fit_settled_meter,
    is_too_short_to_fit,
    typical_meter,
)
from esnode.power.forecast.model import DemandStep, GpuDemand, MeterLine, NodeDemand
from esnode.power.forecast.sampling import choose_instants, nearest, resample
from esnode.power.forecast.track import NodeTracks, RackDraw, rack_draw
from esnode.power.measure.compliance import floor_share_watts
from esnode.power.measure.reserve import default_reserve_watts
from esnode.power.measure.uncapped_bound import EFFICIENCY, MODULE_CPU_WATTS_PER_GPU
from esnode.power.recordings import RecordingError
from esnode.power.recordings.left_out import missing_gpus, missing_gpus_warning
from esnode.power.recordings.plausibility import require_within_limit
from esnode.power.recordings.series import GPU_WATTS_MAX, RecordedGpu, RecordedNode, SeriesSet
from esnode.power.report.held_demand import demand_steps

JobSize = Literal["gpu", "node", "all"]

# A flat top needs this many readings, and this fraction of the busy readings, within `_FLAT_RATIO`
# of the top.
_FLAT_SAMPLES_MIN = 10
_FLAT_SHARE_MIN = 0.25
_FLAT_RATIO = 0.015
_SLOW_INTERVAL_MS = 60_000
_COVERAGE_RATIO_MIN = 0.8
_INSTANTS_MIN = 5
_SECOND_DIES = {str(index) for index in range(1, 16, 2)}
"""An MI250 appears as two GPUs, of which the first reports the draw of both."""
_SAME_DRAW_RATIO = 1.002
"""A short chart has no buckets, so its maxima repeat its readings."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RackOptions:
    """Figures that replace the assumptions; None keeps an assumption."""

    gpu_lowest_watts: int | None = None
    """The lowest power limit that a GPU accepts (`--gpu-min`)."""
    gpu_highest_watts: int | None = None
    """The highest power limit that a GPU accepts (`--gpu-max`)."""
    recorded_limit_watts: int | None = None
    """The GPU power limit that was in force during the recording (`--recorded-limit`)."""
    rest_watts: int | None = None
    """Each node's non-GPU power (`--rest`)."""
    efficiency_ratio: float | None = None
    """The efficiency of the power supplies (`--efficiency`)."""
    job_size: JobSize | None = None
    """Whether one job spans a GPU, a node or all nodes (`--job-size`)."""


class Assumption(NamedTuple):
    """One assumption, and the option that changes it."""

    subject: str
    text: str
    option: str


class NodeHistory(NamedTuple):
    """One node's demand."""

    demand: NodeDemand
    period_ms: tuple[int, int]
    """The Unix times of the node's first and last sample."""
    capped_ratio: float
    """The fraction of the samples in which a power limit held the GPU back."""
    instants_ms: Sequence[int]


class _Range(NamedTuple):
    lowest_watts: int
    highest_watts: int
    basis: str
    """Where the limits come from, as shown to the user: `recorded`, `given`, `guessed` ..."""


class RecordedRack:
    """The recorded nodes, as one rack.

    The constructor determines each GPU model's limit range, fits each node's meter to its GPUs'
    draw, and resamples all GPUs at common instants. The result is `nodes`, the input of the
    capacity model. `assumptions` and `warnings` tell the user what that input rests on.
    """

    def __init__(self, series: SeriesSet, options: RackOptions) -> None:
        self._series = series
        self._options = options
        given_limit_watts = max(options.gpu_highest_watts or 0, options.recorded_limit_watts or 0)
        self._nodes = series.rack_nodes(given_limit_watts)
        if not self._nodes:
            raise RecordingError(
                f"{series.origin} has no GPU reading between 2 W and 3,000 W. Check that the GPUs "
                "report their draw in watts, and record them under load"
            )
        self._gpus = [gpu for node in self._nodes.values() for gpu in node.gpus.values()]
        self.interval_ms = series.interval_ms
        self.is_from_esnode = series.is_from_esnode

        # `choose_instants` expects each node's series by name. Here each GPU stands alone.
        draws = ({"": gpu.draws} for gpu in self._gpus)
        self._instants = choose_instants(draws, self.interval_ms)
        self._ranges = {model: self._range_of(model) for model in {gpu.model for gpu in self._gpus}}
        self._efficiency_ratio = options.efficiency_ratio or EFFICIENCY.points[0][1]
        self._metered = {name: self._metered_pairs(node) for name, node in self._nodes.items()}
        read = {name: node.gpus for name, node in self._nodes.items()}
        has_two_dies = any("MI250" in model.upper() for model in self._ranges)
        parts = series.partition_indexes | (_SECOND_DIES if has_two_dies else set())
        self.unread_gpus = missing_gpus(read, series.unread_gpus(), series.stated_gpu_count, parts)
        """The positions of the unread GPUs, in each node that has any."""
        for name, positions in self.unread_gpus.items():
            gpus = self._nodes[name].gpus
            largest = max(gpus.values(), key=lambda gpu: self._ranges[gpu.model].highest_watts)
            gpus |= {position: RecordedGpu(model=largest.model) for position in positions}
        self.unread_nodes = series.unread_nodes()
        self._meters = {name: self._fit_meter(name) for name in self._nodes}
        self.nodes = {name: self._history(name, node) for name, node in self._nodes.items()}
        self.flat_tops = {
            name: watts for name, node in self._nodes.items() if (watts := self._flat_top(node))
        }
        """The limit of each node whose draw looks capped although no limit was recorded."""

    def _flat_top(self, node: RecordedNode) -> int | None:
        """Return the limit at which a node's draw looks capped; None if it does not."""
        gpus = node.gpus.values()
        if self._options.recorded_limit_watts or any(gpu.limits for gpu in gpus):
            return None
        lowest, highest, _ = max(self._ranges[gpu.model] for gpu in gpus)
        busy = sorted(
            watts for gpu in gpus for watts in gpu.draws.values() if watts > 0.98 * lowest
        )
        if not busy:
            return None
        # The top is the 98th percentile, which ignores brief overshoots.
        top = busy[len(busy) * 98 // 100]
        flat = [watts for watts in busy if abs(watts / top - 1) <= _FLAT_RATIO]
        just_below_count = sum(_FLAT_RATIO < 1 - watts / top <= 3 * _FLAT_RATIO for watts in busy)
        if len(flat) < max(_FLAT_SAMPLES_MIN, _FLAT_SHARE_MIN * len(busy), 2 * just_below_count):
            return None  # a cap piles readings up at the top; noise does not
        limits = (step * round(top / step) for step in (50, 25, 10))  # sites choose round limits
        limit = next(
            (candidate for candidate in limits if abs(candidate / top - 1) <= _FLAT_RATIO), highest
        )
        return limit if limit < BUSY_RATIO * highest else None

    def limited(self, name: str) -> NodeDemand | None:
        """Return a node's uncapped demand with its newest limits as ceilings; None without any."""
        node = self._nodes[name]
        demand = self.nodes[name].demand
        if flat := self.flat_tops.get(name):
            demand = self._history(name, node, flat).demand
        limits = (
            self._options.recorded_limit_watts or flat or _newest_limit(gpu)
            for gpu in node.gpus.values()
        )
        gpus = tuple(
            replace(gpu, ceiling_watts=limit) if limit and limit < gpu.highest_watts else gpu
            for gpu, limit in zip(demand.gpus, limits, strict=True)
        )
        return replace(demand, gpus=gpus) if gpus != demand.gpus else None

    def least_steps(self, name: str) -> list[Sequence[DemandStep]]:
        """Return each GPU's lowest possible demand; empty if the node's demand is known."""
        history = self.nodes[name]
        if not (history.capped_ratio or name in self.flat_tops or name in self.unread_gpus):
            return []
        least = self._history(name, self._nodes[name], unknown_ratio=0.0)
        return [gpu.steps for gpu in least.demand.gpus]

    def has_meter(self, name: str) -> bool:
        """Whether a node's whole draw was recorded."""
        return self._meters[name] is not None

    def other_draw(self, name: str) -> OtherDraw | None:
        """Return the non-GPU draw that a node's meter has recorded."""
        if name in self.unread_gpus:
            return None
        return other_draw(self._metered[name], sum(self._highest_watts(self._nodes[name])))

    def draw(self) -> RackDraw | None:
        """Return the rack's draw over the whole period, in which unread GPUs count as idle."""
        draw = rack_draw(self._tracks(is_upper_end=False), self.interval_ms)
        has_maxima = any(node.maxima for node in self._nodes.values())
        if draw is None or not (has_maxima or self.unread_gpus or self.unread_nodes):
            return draw
        upper = rack_draw(self._tracks(is_upper_end=True), self.interval_ms)
        if upper is None or max(upper.watts) < _SAME_DRAW_RATIO * max(draw.watts):
            return draw
        return draw._replace(highest_watts_max=max(upper.watts))

    def _tracks(self, *, is_upper_end: bool) -> dict[str, NodeTracks]:
        """Return the nodes' records. The upper end has a chart's maxima, and unread GPUs busy."""
        tracks = {}
        busy_watts = 0.0
        for name, node in self._nodes.items():
            base_watts, slope = self._meter_line(name)
            highest = dict(zip(node.gpus, self._highest_watts(node), strict=True))
            busy_watts = max(busy_watts, base_watts + slope * sum(highest.values()))
            parts = list(node.tracks.values())
            if is_upper_end:
                parts = [[*own, *node.maxima.get(key, ())] for key, own in node.tracks.items()]
                base_watts += slope * sum(highest[key] for key in self.unread_gpus.get(name, ()))
            meters = node.meter_tracks if self._metered[name] else ()
            tracks[name] = NodeTracks(meters, parts, MeterLine(base_watts, slope))
        for name in self.unread_nodes if is_upper_end else ():
            tracks[name] = NodeTracks((), (), MeterLine(0, 1), busy_watts)
        return tracks

    def _meter_line(self, name: str) -> MeterLine:
        """Return the fitted line, or else a typical one that stays within the node's reserve."""
        highest = self._highest_watts(self._nodes[name])
        base, slope = typical_meter(len(highest))
        inlet_watts_max = (self._rest_watts(name) + sum(highest)) / self._efficiency_ratio
        base = min(base, max(0.0, inlet_watts_max - slope * sum(highest)))
        return self._meters[name] or MeterLine(base, min(slope, inlet_watts_max / sum(highest)))

    def _range_of(self, model: str) -> _Range:
        """Return a model's limits: from the options, the recording, the catalogue or a guess."""
        gpus = [gpu for gpu in self._gpus if gpu.model == model]
        options = self._options
        known_model = find_model(model)

        # 0 stands for a limit that was not recorded.
        highest = max(gpu.highest_watts or 0 for gpu in gpus)
        lowest = max(gpu.lowest_watts or 0 for gpu in gpus)
        if highest and lowest:
            basis = "recorded"
        elif known_model:
            basis = "the model's"
        else:
            basis = "guessed"
        if known_model:
            highest = highest or known_model.default_watts
            lowest = lowest or known_model.lowest_watts
        recorded_watts = (
            watts
            for gpu in gpus
            for samples in (gpu.limits, gpu.draws)
            for watts in samples.values()
        )
        highest = options.gpu_highest_watts or highest or max(recorded_watts)
        lowest = options.gpu_lowest_watts or lowest or LOWEST_LIMIT_RATIO * highest
        if options.gpu_lowest_watts and options.gpu_highest_watts:
            basis = "given"
        if lowest >= highest:
            raise RecordingError(
                f"the lowest GPU limit, {watts_text(lowest)}, must be below the highest, "
                f"{watts_text(highest)}; pass --gpu-min and --gpu-max"
            )
        source = "--gpu-max" if options.gpu_highest_watts else model or "recorded"
        for gpu in gpus:
            require_within_limit(self._series.origin, gpu.draws.values(), round(highest), source)
        return _Range(round(lowest), round(highest), basis)

    def _metered_pairs(self, node: RecordedNode) -> dict[int, tuple[float, float]]:
        """Return the draw of all GPUs and of the node, by time; empty without a usable meter."""
        reach_ms = max(self.interval_ms, 5000)
        totals = dict.fromkeys(node.metered, 0.0)
        for gpu in node.gpus.values():
            times = sorted(gpu.draws)
            # Keep only the meter readings near which every GPU has a reading.
            matches = ((at, nearest(times, at)) for at in totals)
            totals = {
                at: totals[at] + gpu.draws[gpu_at]
                for at, gpu_at in matches
                if abs(gpu_at - at) <= reach_ms
            }
        pairs = {at: (total, node.metered[at]) for at, total in totals.items()}
        # A meter below its GPUs' draw measures something else, such as one of two supplies.
        return pairs if sum(metered - total for total, metered in pairs.values()) > 0 else {}

    def _fit_meter(self, name: str) -> MeterLine | None:
        """Fit the node's metered draw to the sum of its GPUs' draws."""
        # The draw of an unread GPU would pass for that of fans, and then count twice.
        if not (pairs := self._metered[name]) or name in self.unread_gpus:
            return None
        if is_too_short_to_fit(pairs):
            rest_watts = self._options.rest_watts or self._default_rest_watts(name)
            return MeterLine(rest_watts / self._efficiency_ratio, 1 / self._efficiency_ratio)
        return fit_settled_meter(pairs, sum(self._highest_watts(self._nodes[name])))

    def _highest_watts(self, node: RecordedNode) -> list[int]:
        return [self._ranges[gpu.model].highest_watts for gpu in node.gpus.values()]

    def _metered_rest_watts(self, name: str) -> int:
        """Return the non-GPU draw at full load according to the node's meter; 0 without one."""
        meter = self._meters[name]
        gpu_watts = sum(self._highest_watts(self._nodes[name]))
        inlet_watts = meter.base_watts + meter.slope * gpu_watts if meter else 0
        return max(0, math.ceil(inlet_watts * self._efficiency_ratio - gpu_watts))

    def _rest_watts(self, name: str) -> int:
        """Return a node's non-GPU power: the option, or else what an agent would reserve.

        As in the agent, a meter can raise the default reserve but cannot lower it.
        """
        if self._options.rest_watts is not None:
            return self._options.rest_watts
        return max(self._default_rest_watts(name), self._metered_rest_watts(name))

    def _default_rest_watts(self, name: str) -> int:
        gpus = self._nodes[name].gpus
        devices = [
            LimitRange(
                device=key,
                kind="gpu",
                minimum_watts=self._ranges[gpu.model].lowest_watts,
                maximum_watts=self._ranges[gpu.model].highest_watts,
                is_workstation_card=is_workstation_card(gpu.model),
            )
            for key, gpu in gpus.items()
        ]
        superchips = {key for key, gpu in gpus.items() if _module_watts(gpu)}
        return default_reserve_watts(devices, superchips)

    def _inlet_watts(self, name: str, devices_watts: float) -> int:
        return math.ceil((self._rest_watts(name) + devices_watts) / self._efficiency_ratio)

    def _floor_watts(self, name: str) -> int:
        """Return a node's floor, allowing for GPUs whose idle draw is above their lowest limit."""
        watts = 0
        for gpu in self._nodes[name].gpus.values():
            model = find_model(gpu.model)
            lowest = self._ranges[gpu.model].lowest_watts
            watts += floor_share_watts(lowest, model.idle_watts if model else 0)
        return self._inlet_watts(name, watts)

    def _unthrottled_watts(self, name: str) -> float:
        """Return the cap that covers the limits of the node's superchips, if it has only those."""
        modules = [_module_watts(gpu) for gpu in self._nodes[name].gpus.values()]
        if not all(modules):
            return math.inf
        cpus = MODULE_CPU_WATTS_PER_GPU * len(modules) if self._options.rest_watts is None else 0
        return self._inlet_watts(name, sum(modules) / GPUS_PER_MODULE - cpus)

    def _history(
        self, name: str, node: RecordedNode, limit_watts: int = 0, unknown_ratio: float = 1.0
    ) -> NodeHistory:
        """Resample a node's GPUs into its demand.

        `limit_watts`, if set, is the assumed past limit. Unknown demand counts as `unknown_ratio`
        of the GPU's maximum.
        """
        gpus = []
        capped = 0
        for gpu in node.gpus.values():
            lowest, highest, _ = self._ranges[gpu.model]
            recorded = self._samples(name, gpu, highest, limit_watts)
            unread = {0: GpuSample(unknown_ratio * highest, highest)}
            samples = resample(recorded or unread, self._instants, self.interval_ms)
            capped += sum(sample.is_capped(highest) for sample in samples)
            steps = demand_steps(
                samples,
                self._instants,
                highest,
                interval_ms=self.interval_ms,
                unknown_ratio=unknown_ratio,
            )
            gpus.append(GpuDemand(lowest_watts=lowest, highest_watts=highest, steps=steps))
        lowest_watts = self._inlet_watts(name, sum(gpu.lowest_watts for gpu in gpus))
        highest_watts = self._inlet_watts(name, sum(gpu.highest_watts for gpu in gpus))
        times = [at for gpu in node.gpus.values() for at in gpu.draws]
        demand = NodeDemand(
            floor_watts=self._floor_watts(name),
            lowest_watts=lowest_watts,
            highest_watts=highest_watts,
            gpus=tuple(gpus),
            meter=self._meter_line(name),
            unthrottled_watts=self._unthrottled_watts(name),
        )
        capped_ratio = capped / len(gpus) / len(self._instants)
        return NodeHistory(demand, (min(times), max(times)), capped_ratio, self._instants)

    def _samples(
        self, node: str, gpu: RecordedGpu, highest_watts: int, limit_watts: int
    ) -> dict[int, GpuSample]:
        size = self._options.job_size
        limit_times = sorted(gpu.limits)
        samples = {}
        for at, watts in gpu.draws.items():
            limit = limit_watts or self._options.recorded_limit_watts
            if limit is None and limit_times:
                limit = round(gpu.limits[nearest(limit_times, at)])
            job = {"gpu": "", "node": node, "all": "all"}[size] if size else gpu.jobs.get(at, "")
            samples[at] = GpuSample(min(watts, highest_watts), limit or highest_watts, job=job)
        return samples

    def assumptions(self) -> list[Assumption]:
        """Return what the recording does not show, or what an option has replaced."""
        options = self._options
        names = list(self._nodes)
        counts = Counter(gpu.model for gpu in self._gpus)
        ranges = (
            f"{counts[model]} x {model or 'unknown model'}: {lowest:,} to {watts_text(highest)} "
            f"({basis})"
            for model, (lowest, highest, basis) in sorted(self._ranges.items())
        )

        # Build the text of each assumption. The list at the end pairs it with the options that
        # change it.
        non_gpu_text = f"{_span([self._rest_watts(name) for name in names])} W per node"
        metered_non_gpu_watts = [
            self._metered_rest_watts(name) for name in names if self._meters[name]
        ]
        if options.rest_watts is None:
            non_gpu_text += ", as an uncalibrated agent reserves"
        if metered_non_gpu_watts and not any(
            is_too_short_to_fit(pairs) for pairs in self._metered.values() if pairs
        ):
            non_gpu_text += f"; the meters suggest {_span(metered_non_gpu_watts)} W"
        meters_text = f"recorded for {len(metered_non_gpu_watts)}/{len(names)} nodes"
        if len(metered_non_gpu_watts) < len(names):
            meters_text += "; otherwise that of a typical 8 x H100 server"
        limits_text = "none recorded, so the draw counts as uncapped demand"
        if options.recorded_limit_watts:
            limits_text = f"{watts_text(options.recorded_limit_watts)}, to be lifted"
        elif recorded := [round(watts) for gpu in self._gpus for watts in gpu.limits.values()]:
            is_capped = any(node.capped_ratio for node in self.nodes.values())
            limits_text = f"{_span(recorded)} W (recorded)"
            if is_capped:
                limits_text += ", to be lifted"
        elif self.flat_tops:
            limits_text = (
                f"{_span(list(self.flat_tops.values()))} W (from the flat draw), to be lifted"
            )
        sizes = list(self._series.round_sizes)
        gpu_count_texts = (
            [f"{_span(sizes)} GPU(s) per node, from the order of the rows"] if sizes else []
        )
        has_job_labels = any(gpu.jobs for gpu in self._gpus)
        jobs_text = {
            None: "from labels" if has_job_labels else "no labels, so one per GPU",
            "gpu": "one per GPU",
            "node": "one per node",
            "all": "one on all nodes",
        }[options.job_size]
        return [
            Assumption(
                "nodes",
                f"{shortened_list(names)} "
                f"{'share' if len(names) > 1 else 'is the only node under'} the budget",
                "--select, --node-label",
            ),
            *(Assumption("GPUs", text, "--gpus") for text in gpu_count_texts),
            *(Assumption("GPU limits", text, "--gpu-min, --gpu-max") for text in ranges),
            Assumption("past limits", limits_text, "--recorded-limit"),
            Assumption("non-GPU draw", non_gpu_text, "--rest"),
            Assumption("supplies", f"{100 * self._efficiency_ratio:g}% efficient", "--efficiency"),
            Assumption("node power", meters_text, "--node-power"),
            Assumption("jobs", jobs_text, "--job-size"),
        ]

    def warnings(self) -> Iterator[str]:
        """Yield the defects of the recording that may bias the result."""
        yield from self._series.warnings
        guessed = [
            model or "unknown"
            for model, limits in self._ranges.items()
            if limits.basis == "guessed"
        ]
        if guessed:
            yield (
                f"The limits of GPU model {shortened_list(sorted(guessed))} are guessed from the "
                "highest reading. Pass --gpu-min and --gpu-max, from `nvidia-smi -q -d POWER` or "
                "`amd-smi static --limit`."
            )
        if self.flat_tops:
            highest = max(limits.highest_watts for limits in self._ranges.values())
            yield (
                f"The draw of {shortened_list(list(self.flat_tops))} is flat at "
                f"{_span(list(self.flat_tops.values()))} W, so a cap is assumed there. If the GPUs "
                f"were not capped, pass --recorded-limit {highest}."
            )
        if self.interval_ms > _SLOW_INTERVAL_MS:
            yield f"Samples are {self.interval_ms / 1000:.0f} s apart, which hides bursts."
        if len(self._instants) < _INSTANTS_MIN:
            yield (
                f"The estimate uses only {len(self._instants)} reading(s) of each GPU; "
                "record a typical day."
            )
        if self.unread_nodes:
            yield f"Full load assumed for {shortened_list(self.unread_nodes)}: no usable reading."
        if self.unread_gpus:
            yield missing_gpus_warning(self.unread_gpus)
        if count := self._series.dropped_count:
            yield f"{count:,} missing or implausible GPU reading(s) were ignored."
        if (highest_reading := self._series.highest_watts) > GPU_WATTS_MAX:
            yield (
                f"Rare readings of up to {watts_text(highest_reading)} for one GPU were taken for "
                "sensor faults. If they are true, the highest draw is above this estimate."
            )
        readings_min = _COVERAGE_RATIO_MIN * len(self._instants) - 1
        sparse = [
            name
            for name, node in self._nodes.items()
            if min(len(gpu.draws) for gpu in node.gpus.values() if gpu.draws) < readings_min
        ]
        if sparse:
            names = shortened_list(sparse)
            yield f"Gaps in the data of {names} were filled with readings from other times."
        sizes: Mapping[int, int] = Counter(len(node.gpus) for node in self._nodes.values())
        if len(sizes) > 1:
            yield f"The nodes have {_span(list(sizes))} GPUs. Check that no GPU is missing."


def _newest_limit(gpu: RecordedGpu) -> float | None:
    return gpu.limits[max(gpu.limits)] if gpu.limits else None


def _module_watts(gpu: RecordedGpu) -> int:
    """Return the limit of the GPU's superchip; 0 for other models."""
    model = find_model(gpu.model)
    return (model.module_watts or 0) if model else 0


def _span(values: Sequence[int]) -> str:
    low = min(values)
    high = max(values)
    return f"{low:,}" if low == high else f"{low:,} to {high:,}"
