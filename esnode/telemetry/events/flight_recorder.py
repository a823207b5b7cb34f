"""Record GPU telemetry for one minute before and after a fault.

Samples are buffered in memory. A serious event yields the earlier samples immediately, so they can
be saved before the machine crashes; the rest follow a minute later. Each GPU has at most one open
recording, which also covers its further events.
"""

from collections import deque
from collections.abc import Iterable
from dataclasses import fields
from typing import TYPE_CHECKING

from cluster.base.structs import dataclass, replace
from esnode.model.readings.clock_causes import core_clock_hertz
from esnode.model.readings.snapshot import GpuState, NodePower, Snapshot

if TYPE_CHECKING:
    from esnode.model.readings.gpu import GpuReading

BEFORE_SECONDS = 60.0
AFTER_SECONDS = 60.0
SAMPLES_MAX = 600
"""Per GPU: one minute at ten readings per second."""
GPUS_MAX = 64


@dataclass(frozen=True, slots=True, kw_only=True)
class FlightSample:
    """One reading of the GPU, and the node's draw at that time; ``None`` is unknown."""

    at_unix_seconds: float
    is_up: bool
    """Whether the GPU responded."""
    node_power_watts: float | None = None
    power_watts: float | None = None
    power_limit_watts: float | None = None
    temperature_celsius: float | None = None
    memory_temperature_celsius: float | None = None
    utilization_ratio: float | None = None
    memory_used_bytes: int | None = None
    clock_sm_hertz: float | None = None
    pcie_replays_total: int | None = None
    throttle_reasons: tuple[str, ...] = ()


SAMPLE_FIELDS = tuple(definition.name for definition in fields(FlightSample))


@dataclass(frozen=True, slots=True, kw_only=True)
class FlightRecording:
    """The GPU telemetry recorded around one fault."""

    event_id: int
    """The triggering event."""
    gpu: str
    began_at_unix_seconds: float
    samples: tuple[FlightSample, ...] = ()
    also: tuple[int, ...] = ()
    """IDs of further events on this GPU during the recording."""
    is_over: bool = False


class FlightRecorder:
    """Buffers the last minute of each GPU's samples and tracks open recordings."""

    def __init__(self) -> None:
        self._samples: dict[str, deque[FlightSample]] = {}
        self._last: dict[str, GpuReading | None] = {}
        self._open: dict[str, FlightRecording] = {}

    def tick(self, snapshot: Snapshot, now: float) -> tuple[FlightRecording, ...]:
        """Buffer new readings and return completed recordings. `now` is Unix time."""
        for state in snapshot.gpus[:GPUS_MAX]:
            is_known = state.uuid in self._last
            if state.is_up is None or (is_known and self._last[state.uuid] is state.reading):
                continue
            self._last[state.uuid] = state.reading
            samples = self._samples.setdefault(state.uuid, deque(maxlen=2 * SAMPLES_MAX))
            samples.append(_sample(state, snapshot.power.node, now))

        # Keep the samples from `BEFORE_SECONDS` before now, or before the fault if a recording is
        # open.
        for uuid, samples in self._samples.items():
            flight = self._open.get(uuid)
            start = now if flight is None else flight.began_at_unix_seconds
            while samples and samples[0].at_unix_seconds < start - BEFORE_SECONDS:
                samples.popleft()
        completed = [
            recording
            for recording in self._open.values()
            if now - recording.began_at_unix_seconds >= AFTER_SECONDS
        ]
        return tuple(self._end(recording) for recording in completed)

    def begin(self, event_id: int, gpu: str, now: float) -> FlightRecording | None:
        """Start a recording; ``None`` if the GPU is unknown or is already being recorded."""
        flight = self._open.get(gpu)
        if flight is not None:
            if len(flight.also) < SAMPLES_MAX:
                self._open[gpu] = replace(flight, also=(*flight.also, event_id))
            return None
        if gpu not in self._samples:
            return None
        flight = FlightRecording(event_id=event_id, gpu=gpu, began_at_unix_seconds=now)
        self._open[gpu] = flight
        return replace(flight, samples=tuple(self._samples[gpu]))

    def end_all(self) -> tuple[FlightRecording, ...]:
        """Close and return all open recordings, marked incomplete, at shutdown."""
        return tuple(
            replace(self._end(recording), is_over=False) for recording in list(self._open.values())
        )

    def _end(self, flight: FlightRecording) -> FlightRecording:
        del self._open[flight.gpu]
        return replace(flight, samples=tuple(self._samples.get(flight.gpu, ())), is_over=True)


def _sample(state: GpuState, node: NodePower | None, now: float) -> FlightSample:
    watts = None if node is None else node.power_watts
    reading = state.reading
    if reading is None:
        return FlightSample(at_unix_seconds=now, is_up=False, node_power_watts=watts)
    return FlightSample(
        at_unix_seconds=round(now - (state.age_seconds or 0.0), 3),
        is_up=True,
        node_power_watts=watts,
        power_watts=reading.power_watts,
        power_limit_watts=reading.power_limit_enforced_watts,
        temperature_celsius=reading.temperature_celsius,
        memory_temperature_celsius=reading.memory_temperature_celsius,
        utilization_ratio=reading.utilization_ratio,
        memory_used_bytes=reading.memory_used_bytes,
        clock_sm_hertz=core_clock_hertz(reading),
        pcie_replays_total=reading.pcie_replays_total,
        throttle_reasons=reading.throttle_reasons or (),
    )


def peak_watts(samples: Iterable[FlightSample]) -> float | None:
    """The highest draw of the GPU."""
    return max(
        (sample.power_watts for sample in samples if sample.power_watts is not None), default=None
    )
