"""Per-GPU derived counters: throttled time, energy and new ECC errors.

A GPU's energy comes from its own counter if it has one (``counter``), and otherwise from the
integral of its draw (``integrated``). A *superchip* combines a GPU and a CPU in one module; its
counter is not used. A *secondary die* is the second half of a two-die card, whose draw the first
half reports.
"""

from collections.abc import Collection
from dataclasses import field

from cluster.base.structs import dataclass, replace
from esnode.model.readings.busy_driver import BusyDriverCheck
from esnode.model.readings.gpu import GpuIdentity, GpuReading
from esnode.model.readings.gpu_detail import GpuDetail
from esnode.model.readings.sample import Reading, Sample, SourceStatus
from esnode.model.readings.snapshot import GpuState
from esnode.model.totals import sum_if_complete
from esnode.telemetry.derive.counters import Integral
from esnode.telemetry.derive.gpu_detail import GpuDetailDeriver
from esnode.telemetry.derive.gpu_energy import CheckedEnergy

ECC_MEMORY_SECONDS = 600.0
"""How long new uncorrected errors keep a GPU flagged: long enough to be seen by an alert rule."""
_DISPLAY_CARD_WATTS = 30.0
"""The rating of a GeForce GT 1030 or a Quadro P400, which have no power sensor."""
_BUSY = "the driver is busy"


@dataclass(slots=True)
class _Device:
    """Accumulated state of one GPU."""

    identity: GpuIdentity | None = None
    last: Sample[GpuReading] | None = None
    throttle_seconds: dict[str, float] = field(default_factory=dict)
    energy: Integral = field(default_factory=Integral)
    energy_source: str = ""
    """Fixed by the first usable reading; switching would make the total jump."""
    counter: CheckedEnergy | None = None
    last_uncorrected: int | None = None
    uncorrected_at: float | None = None
    are_earlier_errors_checked: bool = False
    detail: GpuDetailDeriver = field(default_factory=GpuDetailDeriver)


class GpuDeriver:
    """Derives GPU states from successive readings."""

    def __init__(self) -> None:
        self._devices: dict[str, _Device] = {}
        """Includes removed GPUs, so that their totals continue if they return."""
        self._busy_check = BusyDriverCheck()

    def derive(self, reading: Reading, *, now: float) -> tuple[GpuState, ...]:
        """Return the state of each GPU that is a collection target."""
        statuses = {
            source.target: source
            for source in reading.sources
            if source.collector == "gpu" and source.target
        }
        inventory = reading.gpu.fresh(now) if reading.gpu else None
        identities = {gpu.uuid: gpu for gpu in inventory.gpus} if inventory else {}
        states = []
        for uuid, status in statuses.items():
            device = self._devices.setdefault(uuid, _Device())
            device.identity = identities.get(uuid, device.identity)
            detail = device.detail.derive(reading.gpu_details.get(uuid), now=now)
            sample = reading.gpus.get(uuid)
            if sample is not None and (expectations := reading.gpu_expectations) is not None:
                _check_earlier_errors(device, sample, expectations.reported_errors.get(uuid, 0))
            states.append(self._state(uuid, device, sample, detail, status, now=now))
        is_driver_busy = self._busy_check.update(
            are_all_stalled=_have_stalled_together(statuses.values()),
            is_any_stalled=any(
                status.stalled_since_seconds is not None for status in statuses.values()
            ),
            now=now,
        )
        if is_driver_busy:
            states = [
                state
                if state.is_up or statuses[state.uuid].state == "failed"
                else replace(state, is_driver_busy=True, reason=f"{state.reason}; {_BUSY}")
                for state in states
            ]
        # GPUs with an unknown index sort last.
        states.sort(key=lambda state: (state.index is None, state.index or 0, state.uuid))
        return tuple(states)

    def _state(
        self,
        uuid: str,
        device: _Device,
        sample: Sample[GpuReading] | None,
        detail: GpuDetail | None,
        status: SourceStatus,
        *,
        now: float,
    ) -> GpuState:
        """Account a new sample, and return the GPU's state. A GPU that is not up has no reading."""
        if sample is not None and sample is not device.last:
            _accumulate(device, sample)
        value = sample.fresh(now) if sample is not None else None

        # `is_up` is None, meaning unknown, until the first query has finished.
        if sample is None or value is None or status.state != "ok":
            identity = device.identity if sample is None else sample.value.identity
            return GpuState(
                uuid=uuid,
                is_up=None if sample is None and status.state == "pending" else False,
                reason=status.reason or _stale_reason(sample, now),
                index=None if identity is None else identity.index,
                last_identity=identity,
            )
        joules = device.energy.total
        source = device.energy_source

        # An energy counter that has proved untrustworthy is reported as integrated.
        if source == "counter" and (counter := device.counter):
            joules = counter.total_joules if counter.is_known else None
            source = "counter" if counter.is_trusted else "integrated"
        return GpuState(
            uuid=uuid,
            is_up=True,
            index=value.identity.index,
            reading=value,
            detail=detail,
            age_seconds=now - sample.taken_at_seconds,
            throttle_seconds_total=tuple(sorted(device.throttle_seconds.items())),
            energy_joules_total=joules,
            energy_source=source,
            pcie_transmit_bytes_total=device.detail.transmit.total,
            pcie_receive_bytes_total=device.detail.receive.total,
            unready_fabric=device.detail.unready_fabric,
            unready_fabric_seconds=device.detail.unready_seconds(now),
            has_new_ecc_errors=(
                device.uncorrected_at is not None
                and now - device.uncorrected_at <= ECC_MEMORY_SECONDS
            ),
        )


def _stale_reason(sample: Sample[GpuReading] | None, now: float) -> str:
    if sample is None:
        return "not read yet"
    return f"last responded {now - sample.taken_at_seconds:.0f} s ago"


def _accumulate(device: _Device, sample: Sample[GpuReading]) -> None:
    """Add a new sample to a GPU's throttled time, energy and ECC state."""
    last = device.last
    device.last = sample
    reading = sample.value
    for reason in reading.throttle_reasons or ():
        device.throttle_seconds.setdefault(reason, 0.0)
    if last is not None:
        seconds = sample.taken_at_seconds - last.taken_at_seconds
        if 0 < seconds <= sample.stale_after_seconds:
            # Half of the interval for each end at which the reason was seen (trapezoid rule).
            for end in (last.value, reading):
                for reason in end.throttle_reasons or ():
                    device.throttle_seconds[reason] += seconds / 2
    device.energy.add(
        reading.power_watts, sample.taken_at_seconds, gap_seconds=sample.stale_after_seconds
    )
    if reading.identity.is_superchip and device.energy_source == "counter":
        device.energy_source = ""  # the first query did not detect the superchip
    if device.counter is not None:
        device.counter.add(
            reading.energy_joules_total,
            reading.power_watts,
            sample.taken_at_seconds,
            gap_seconds=sample.stale_after_seconds,
            # `plausible_watts_max` includes a margin of a factor of two.
            highest_watts=reading.plausible_watts_max / 2,
        )

    # Choose the energy source once: the driver's counter if it has one, or else the integral of the
    # draw. A superchip's counter is not used.
    if not device.energy_source:
        if reading.energy_joules_total is not None and not reading.identity.is_superchip:
            device.energy_source = "counter"
            device.counter = CheckedEnergy(
                reading.energy_joules_total, reading.power_watts, sample.taken_at_seconds
            )
        elif device.energy.total is not None:
            device.energy_source = "integrated"

    # Only an increase is a new ECC error, so the first count is just a baseline here.
    errors = uncorrected_errors(reading)
    before = device.last_uncorrected
    if errors is not None:
        if before is not None and errors > before:
            device.uncorrected_at = sample.taken_at_seconds
        device.last_uncorrected = errors


def _check_earlier_errors(device: _Device, sample: Sample[GpuReading], reported_count: int) -> None:
    """Count the errors from before the agent's start as new, unless an agent has reported them."""
    if device.are_earlier_errors_checked or (errors := uncorrected_errors(sample.value)) is None:
        return
    device.are_earlier_errors_checked = True
    # A lower count than the reported one has grown since a reset of the GPU.
    if errors not in (0, reported_count):
        device.uncorrected_at = sample.taken_at_seconds


def uncorrected_errors(reading: GpuReading) -> int | None:
    """Return uncorrected ECC errors since driver load; ``None`` if unsupported."""
    counts = [
        count.errors_total
        for count in reading.ecc
        if count.error == "uncorrected" and count.scope == "volatile" and count.location == "total"
    ]
    return counts[0] if counts else None


def total_draw_watts(reading: Reading, states: tuple[GpuState, ...], *, now: float) -> float | None:
    """Return the total GPU power draw; 0 if there are no GPUs or collection is disabled.

    Returns ``None`` instead of a partial sum if the inventory is unknown or any GPU is down,
    unmonitored or reports no draw.
    """
    # The GPU source without a target is the one that lists the GPUs.
    listing = next(
        (source for source in reading.sources if source.collector == "gpu" and not source.target),
        None,
    )
    if listing is None or listing.state == "unavailable":
        return 0.0
    inventory = reading.gpu.fresh(now) if reading.gpu else None
    if inventory is None:
        return None

    # A secondary die need not report a draw of its own.
    draws = [
        gpu.power_watts or 0.0
        for state in states
        if (gpu := state.reading) and (gpu.power_watts is not None or gpu.is_secondary_die)
    ]
    return sum(draws) if len(draws) == max(inventory.found_count, len(states)) else None


def estimated_draw_watts(
    reading: Reading, states: tuple[GpuState, ...], *, now: float
) -> float | None:
    """Like `total_draw_watts`, but a card without a sensor does not void the measured ones."""
    gpus = [state.reading for state in states if state.reading]
    inventory = reading.gpu.fresh(now) if reading.gpu else None
    if inventory is None or len(gpus) != max(inventory.found_count, len(states)):
        return None
    may_assume = any(gpu.capabilities.has_draw for gpu in gpus)
    return sum_if_complete(_likely_draw_watts(gpu, may_assume=may_assume) for gpu in gpus)


def _likely_draw_watts(gpu: GpuReading, *, may_assume: bool) -> float | None:
    if gpu.is_secondary_die or gpu.is_suspended:
        return gpu.power_watts or 0.0
    if may_assume and gpu.capabilities.has_draw is False:
        return gpu.power_limit_enforced_watts or _DISPLAY_CARD_WATTS
    return gpu.power_watts


def _have_stalled_together(statuses: Collection[SourceStatus]) -> bool:
    """Whether several reads have stalled, and no GPU has answered or failed since."""
    stalls = [at for status in statuses if (at := status.stalled_since_seconds) is not None]
    return len(stalls) > 1 and all(
        status.state != "failed" and (status.last_success_at_seconds or 0.0) <= min(stalls)
        for status in statuses
    )
