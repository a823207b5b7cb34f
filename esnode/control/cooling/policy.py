"""Thermal policy: an I/O-free state machine per GPU. The figures are in `ThermalSettings`.

Each GPU has a *level*: OK, warm, hot, severe or critical. The policy decides from it whether the
GPU gets new jobs, whether its jobs must leave, and its *ceiling*: the power limit that should cool
it.

1. A level is entered when three of the last four samples, or all for ten seconds, reach it. Thermal
  slowdown is severe immediately. A level is left when every sensor has been 5 C below it for two
  minutes.
2. Warm: no new jobs. Hot: starting from the draw, lower the limit by 5% of the maximum every 10 s,
  down to the device minimum. Severe: lower it by 20% every 30 s and checkpoint jobs. Preemptible
  jobs stop when critical, or after a minute at severe if the limit can go no lower.
3. The limit rises by 2% every 30 s, only while the level is OK.
4. Each departure from OK is a flap and doubles a penalty (1 to 30 minutes) that blocks raises and
  new jobs. The count resets after two hours without a flap.
5. A missing or stale sensor freezes the state, but thermal slowdown is still acted on.

Limits are targets: the arbiter applies the lowest claim, and the caller reports the applied limit
with `record_applied_limit`.
"""

from collections import deque
from collections.abc import Iterable
from dataclasses import field

from cluster.base.structs import dataclass
from esnode.model.readings.limits import round_up
from esnode.model.readings.thermal_severity import RISING, ThermalLevel, ThermalSample, worst_of

NEVER = float("-inf")


@dataclass(frozen=True, slots=True, kw_only=True)
class ThermalSettings:
    """Thresholds and timers of the thermal policy."""

    sample_count: int = 4
    agreeing_count: int = 3
    """Samples out of the last `sample_count` that must agree, to filter outliers."""
    confirm_seconds: float = 10.0
    """Unanimous samples for this long also confirm a level, for slow sampling rates."""
    reset_celsius: float = 5.0
    reset_seconds: float = 120.0
    """Longer than a fan's cycle, and several time constants of a heat sink (20 to 30 s)."""
    stale_seconds: float = 15.0
    """Three collection intervals; older samples count as unknown."""
    lower_ratio: float = 0.05
    """The small reduction of a hot GPU's limit, as a part of its maximum limit."""
    lower_seconds: float = 10.0
    cut_ratio: float = 0.2
    """The large reduction at the level severe."""
    cut_seconds: float = 30.0
    """Minimum time between large reductions, so that each can take effect."""
    raise_ratio: float = 0.02
    raise_seconds: float = 30.0
    penalty_min_seconds: float = 60.0
    penalty_max_seconds: float = 1800.0
    flaps_forgotten_seconds: float = 7200.0
    leave_seconds: float = 60.0
    """Time at severe, despite reduced power, before jobs are evicted."""
    evacuated_seconds: float = 900.0
    """Minimum exclusion after a migration for heat: an idle GPU looks cool even with a bad fan."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ThermalDecision:
    """The thermal policy's decision for one GPU."""

    gpu: str
    state_name: str
    """``ok``, ``warm``, ``hot``, ``critical``, or ``unknown`` without a fresh reading."""
    accepts_jobs: bool
    exclusion_reason: str
    """Why the GPU is excluded from scheduling; otherwise empty."""
    ceiling_watts: int | None
    """Target power limit; None if no thermal limit is needed."""
    must_drain: bool
    """Jobs should move off the GPU."""
    must_stop: bool
    """Critical: stop preemptible jobs now and alert the operator."""
    must_evict: bool
    """Stop preemptible jobs: the GPU is critical, or reducing power did not help."""
    is_degraded: bool
    """Thermal slowdown occurred since the level was last OK."""
    level: ThermalLevel
    sample: ThermalSample | None
    """The latest sample, possibly stale."""
    details: tuple[str, ...]
    """Evidence and consequences, for display."""
    is_cooling: bool = False
    """The temperature is already below `level`, which falls with a delay."""
    is_limiting_exhausted: bool = False
    """The GPU has long been severe and is still hot, although its limit can go no lower."""
    is_ignored: bool = False
    """`ignore_conditions` covers the heat, so the GPU is only cooled. The policy never sets it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SavedGpuThermalState:
    """Persisted thermal state of one GPU. Times are relative because clocks reset on reboot."""

    gpu: str
    level: str
    ceiling_watts: int | None
    """The limit that this agent applied."""
    flap_count: int
    left_age_seconds: float
    penalty_seconds: float
    """Remaining time."""


@dataclass(slots=True, eq=False)
class _GpuState:
    level: ThermalLevel = ThermalLevel.OK
    """The confirmed level, which rises and falls with a delay."""
    newest: ThermalLevel = ThermalLevel.OK
    """Level of the latest sample alone."""
    sample: ThermalSample | None = None
    core_at_seconds: float = NEVER
    """Time of the latest sample with a core temperature."""
    levels: deque[tuple[float, ThermalLevel]] = field(default_factory=deque)
    """The time and level of the latest samples."""
    draws: deque[float] = field(default_factory=deque)
    above_since: dict[ThermalLevel, float] = field(default_factory=dict)
    """Since when every sample has reached each level."""
    clear_since: dict[ThermalLevel, float] = field(default_factory=dict)
    """Since when every sensor has been well below each level."""
    ceiling_watts: int | None = None
    lowered_at_seconds: float = NEVER
    cut_at_seconds: float = NEVER
    """Time of the last large reduction."""
    raised_at_seconds: float = NEVER
    flap_count: int = 0
    left_at_seconds: float = NEVER
    """When the GPU last left the level OK."""
    penalty_until_seconds: float = NEVER
    is_degraded: bool = False
    severe_since: float | None = None


class ThermalPolicy:
    """Thermal state machine for all GPUs of a node.

    Each round has three stages: `_record_sample` moves a GPU's level, `_adjust_ceiling` moves its
    power limit, and `_describe` turns its state into a `ThermalDecision`.
    """

    def __init__(self, settings: ThermalSettings | None = None) -> None:
        self._settings = settings or ThermalSettings()
        self._gpus: dict[str, _GpuState] = {}
        self._was_state_lost = False

    def update(self, samples: Iterable[ThermalSample], now: float) -> tuple[ThermalDecision, ...]:
        """Process samples, ignoring repeats, and return a decision per GPU."""
        for sample in samples:
            gpu = self._gpus.setdefault(sample.gpu, _GpuState())
            if gpu.sample is None or sample.at_seconds > gpu.sample.at_seconds:
                self._record_sample(gpu, sample)
        for gpu in self._gpus.values():
            self._adjust_ceiling(gpu, now)
        return tuple(self._describe(uuid, gpu, now) for uuid, gpu in self._gpus.items())

    def saved_states(self, now: float) -> tuple[SavedGpuThermalState, ...]:
        """Return the state to pass to `restore` after a restart."""
        return tuple(
            SavedGpuThermalState(
                gpu=uuid,
                level=gpu.level.name.lower(),
                ceiling_watts=gpu.ceiling_watts,
                flap_count=gpu.flap_count,
                left_age_seconds=max(0.0, now - gpu.left_at_seconds),
                penalty_seconds=max(0.0, gpu.penalty_until_seconds - now),
            )
            for uuid, gpu in self._gpus.items()
            if gpu.flap_count or gpu.ceiling_watts is not None
        )

    def restore(self, states: Iterable[SavedGpuThermalState], now: float) -> None:
        """Restore persisted state."""
        for state in states:
            gpu = self._gpus.setdefault(state.gpu, _GpuState())
            gpu.level = ThermalLevel.__members__.get(state.level.upper(), ThermalLevel.WARM)
            gpu.ceiling_watts = state.ceiling_watts
            gpu.flap_count = state.flap_count
            gpu.left_at_seconds = now - state.left_age_seconds
            gpu.penalty_until_seconds = now + state.penalty_seconds
            gpu.severe_since = now if gpu.level >= ThermalLevel.SEVERE else None

    def record_state_loss(self) -> None:
        """After state loss, exclude each GPU until it reports a temperature."""
        self._was_state_lost = True

    def exclude(self, gpu: str, now: float) -> None:
        """Keep new jobs off an evacuated GPU, even if it cools down."""
        state = self._gpus[gpu]
        until = now + self._settings.evacuated_seconds
        state.penalty_until_seconds = max(state.penalty_until_seconds, until)

    def record_applied_limit(self, gpu: str, ceiling_watts: int | None) -> None:
        """Record the applied limit when the target was not applied."""
        state = self._gpus.get(gpu)
        if state is not None:
            state.ceiling_watts = ceiling_watts

    def _record_sample(self, gpu: _GpuState, sample: ThermalSample) -> None:
        gpu.sample = sample
        at_seconds = sample.at_seconds
        if sample.draw_watts is not None:
            gpu.draws.append(sample.draw_watts)
            if len(gpu.draws) > self._settings.sample_count:
                gpu.draws.popleft()
        if not sample.has_core:
            # Without a temperature, only a slowdown changes the level, and nothing counts towards
            # recovery.
            if sample.is_slowed_by_heat:
                gpu.newest = max(gpu.newest, ThermalLevel.SEVERE)
                self._raise_level(gpu, ThermalLevel.SEVERE, at_seconds)
            gpu.clear_since.clear()
            return
        if at_seconds - gpu.core_at_seconds > self._settings.stale_seconds:
            # A gap in the samples restarts the debounce and recovery timers.
            gpu.levels.clear()
            gpu.above_since.clear()
            gpu.clear_since.clear()
        gpu.core_at_seconds = at_seconds
        worst = worst_of(sample.temperatures)
        gpu.newest = ThermalLevel.OK if worst is None else worst.level
        self._record_level(gpu, at_seconds)
        if sample.is_slowed_by_heat:
            gpu.newest = max(gpu.newest, ThermalLevel.SEVERE)
            gpu.clear_since.clear()
            self._raise_level(gpu, ThermalLevel.SEVERE, at_seconds)
        self._raise_level(gpu, self._confirmed_level(gpu, at_seconds), at_seconds)
        self._lower_level(gpu, sample, at_seconds)

    def _record_level(self, gpu: _GpuState, at_seconds: float) -> None:
        gpu.levels.append((at_seconds, gpu.newest))
        if len(gpu.levels) > self._settings.sample_count:
            gpu.levels.popleft()
        for level in RISING:
            if gpu.newest < level:
                gpu.above_since.pop(level, None)
            else:
                gpu.above_since.setdefault(level, at_seconds)

    def _confirmed_level(self, gpu: _GpuState, at_seconds: float) -> ThermalLevel:
        """Return the highest level that recent samples confirm."""
        for level in reversed(RISING):
            agreeing = sum(seen >= level for _, seen in gpu.levels)
            since = gpu.above_since.get(level, at_seconds)
            if agreeing >= self._settings.agreeing_count:
                return level
            if at_seconds - since >= self._settings.confirm_seconds:
                return level
        return ThermalLevel.OK

    def _raise_level(self, gpu: _GpuState, level: ThermalLevel, at_seconds: float) -> None:
        """Move up to this level, if it is higher. Leaving OK counts as a flap."""
        if level <= gpu.level:
            return
        if gpu.level is ThermalLevel.OK:
            if at_seconds - gpu.left_at_seconds > self._settings.flaps_forgotten_seconds:
                gpu.flap_count = 0
            gpu.flap_count += 1
            gpu.left_at_seconds = at_seconds
        gpu.level = level
        gpu.clear_since.clear()
        if level >= ThermalLevel.SEVERE and gpu.severe_since is None:
            gpu.severe_since = at_seconds

    def _lower_level(self, gpu: _GpuState, sample: ThermalSample, at_seconds: float) -> None:
        """Move down to the highest level that has not been clear for `reset_seconds`."""
        if sample.is_slowed_by_heat or gpu.level is ThermalLevel.OK:
            return

        # `RISING` goes from the lowest level to the highest, so the last level that holds wins.
        new_level = ThermalLevel.OK
        for level in RISING:
            is_clear = all(
                warmth.is_clear_of(level, reset_celsius=self._settings.reset_celsius)
                for warmth in sample.temperatures
            )
            if not is_clear:
                gpu.clear_since.pop(level, None)
                new_level = level
            elif (
                at_seconds - gpu.clear_since.setdefault(level, at_seconds)
                < self._settings.reset_seconds
            ):
                new_level = level
        if new_level >= gpu.level:
            return

        gpu.level = new_level
        if new_level < ThermalLevel.SEVERE:
            gpu.severe_since = None
        if new_level is ThermalLevel.OK:
            # Start the probation, whose length depends on how often the GPU has overheated.
            gpu.is_degraded = False
            until = at_seconds + self._penalty_seconds(gpu.flap_count)
            gpu.penalty_until_seconds = max(gpu.penalty_until_seconds, until)

    def _penalty_seconds(self, flap_count: int) -> float:
        doublings = min(max(0, flap_count - 1), 16)  # bounded, so that the power cannot overflow
        seconds = self._settings.penalty_min_seconds * 2.0**doublings
        return min(seconds, self._settings.penalty_max_seconds)

    def _adjust_ceiling(self, gpu: _GpuState, now: float) -> None:
        """Lower or raise the target limit, if a step is due. A stale sample changes nothing."""
        sample = gpu.sample
        if sample is None or now - sample.at_seconds > self._settings.stale_seconds:
            return
        settings = self._settings
        if sample.is_slowed_by_heat:
            gpu.is_degraded = True
        has_no_temperature = not sample.has_core
        if has_no_temperature and not sample.is_slowed_by_heat:
            return
        # The confirmed level outlasts the heat, so a reduction needs the latest sample to agree.
        level = min(gpu.level, gpu.newest)
        if level >= ThermalLevel.SEVERE and now - gpu.cut_at_seconds >= settings.cut_seconds:
            gpu.cut_at_seconds = now
            self._lower_ceiling(gpu, sample, settings.cut_ratio, now)
        elif level >= ThermalLevel.HOT and now - gpu.lowered_at_seconds >= settings.lower_seconds:
            self._lower_ceiling(gpu, sample, settings.lower_ratio, now)
        elif (
            not has_no_temperature
            and gpu.level is ThermalLevel.OK
            and now >= gpu.penalty_until_seconds
            and now - gpu.raised_at_seconds >= settings.raise_seconds
        ):
            self._raise_ceiling(gpu, sample, now)

    def _lower_ceiling(
        self, gpu: _GpuState, sample: ThermalSample, ratio: float, now: float
    ) -> None:
        """Lower the target by this part of the maximum limit, but not below the minimum."""
        gpu.lowered_at_seconds = now
        maximum = sample.maximum_watts
        minimum = sample.minimum_watts
        if maximum is None or minimum is None:
            return
        start_watts = maximum if gpu.ceiling_watts is None else gpu.ceiling_watts
        draw = round_up(max(gpu.draws, default=None))
        if draw is not None and draw < minimum and not sample.is_slowed_by_heat:
            return  # draw is below the minimum limit, so no limit would cool the GPU
        if draw is not None:
            start_watts = min(start_watts, draw)  # a limit above the draw has no effect
        lower_watts = max(minimum, start_watts - int(ratio * maximum))
        gpu.ceiling_watts = (
            lower_watts if gpu.ceiling_watts is None else min(gpu.ceiling_watts, lower_watts)
        )

    def _raise_ceiling(self, gpu: _GpuState, sample: ThermalSample, now: float) -> None:
        if gpu.ceiling_watts is None or sample.maximum_watts is None:
            return
        gpu.raised_at_seconds = now
        step = max(1, int(self._settings.raise_ratio * sample.maximum_watts))
        higher = gpu.ceiling_watts + step
        gpu.ceiling_watts = None if higher >= sample.maximum_watts else higher

    def _describe(self, uuid: str, gpu: _GpuState, now: float) -> ThermalDecision:
        """Return the decision about a GPU.

        `gpu.level` is the confirmed level, and `gpu.newest` that of the latest sample. Work is
        stopped only if both are critical.
        """
        was_ever_known = gpu.core_at_seconds > NEVER or gpu.flap_count > 0
        is_known = now - gpu.core_at_seconds <= self._settings.stale_seconds
        has_penalty = now < gpu.penalty_until_seconds
        is_recovered = gpu.level is ThermalLevel.OK and not has_penalty
        must_stop = is_known and min(gpu.level, gpu.newest) is ThermalLevel.CRITICAL
        is_limiting_exhausted = self._is_limiting_exhausted(gpu, now)
        # A GPU that has never had a sensor gets jobs, unless lost state may have listed it as hot.
        is_taking_work = is_recovered and (is_known or not (was_ever_known or self._was_state_lost))
        return ThermalDecision(
            gpu=uuid,
            state_name=gpu.level.word if is_known else "unknown",
            accepts_jobs=is_taking_work,
            exclusion_reason=""
            if is_taking_work
            else _exclusion_reason(gpu, now, is_known=is_known),
            ceiling_watts=gpu.ceiling_watts,
            must_drain=gpu.level >= ThermalLevel.SEVERE,
            must_stop=must_stop,
            must_evict=must_stop or is_limiting_exhausted,
            is_limiting_exhausted=is_limiting_exhausted,
            is_degraded=gpu.is_degraded,
            level=gpu.level,
            sample=gpu.sample,
            is_cooling=is_known and gpu.newest < gpu.level,
            details=tuple(self._detail_lines(gpu, now, is_known=is_known)),
        )

    def _is_limiting_exhausted(self, gpu: _GpuState, now: float) -> bool:
        """Whether the GPU has long been severe, is still hot, and its limit can go no lower."""
        since = gpu.severe_since
        sample = gpu.sample
        if since is None or sample is None or gpu.newest < ThermalLevel.HOT:
            return False
        is_fresh = now - sample.at_seconds <= self._settings.stale_seconds
        minimum = sample.minimum_watts
        ceiling = gpu.ceiling_watts
        is_at_minimum = ceiling is None or minimum is None or ceiling <= minimum
        if minimum is not None and gpu.draws and max(gpu.draws) < minimum:
            is_at_minimum = True  # draw is already below the minimum limit
        return is_fresh and is_at_minimum and now - since >= self._settings.leave_seconds

    def _detail_lines(self, gpu: _GpuState, now: float, *, is_known: bool) -> list[str]:
        """Return the temperatures, and each measure that is in force, as lines for the status."""
        sample = gpu.sample
        lines: list[str] = []
        if sample is not None and is_known:
            lines += [warmth.line for warmth in sample.temperatures]
        elif gpu.core_at_seconds > NEVER:
            age = now - gpu.core_at_seconds
            lines.append(
                f"no temperature reading for {age:.0f} s: the power limit will not be raised"
            )
        else:
            lines.append("no temperature reading available")
        if sample is not None and sample.is_slowed_by_heat:
            lines.append("thermal slowdown active")
        if gpu.ceiling_watts is not None:
            lines.append(f"thermal power target {gpu.ceiling_watts} W")
        elif gpu.level >= ThermalLevel.HOT and (sample is None or sample.minimum_watts is None):
            lines.append("power limits are not supported")
        if gpu.newest < gpu.level:
            lines.append("cooling down")
        remaining_seconds = gpu.penalty_until_seconds - now
        if remaining_seconds > 0:
            lines.append(
                f"overheated {_times(gpu.flap_count)}: on probation for {remaining_seconds:.0f} s"
            )
        return lines


def _exclusion_reason(gpu: _GpuState, now: float, *, is_known: bool) -> str:
    """Return why the GPU is excluded from scheduling."""
    if not is_known:
        return "temperature unknown"
    if gpu.level is ThermalLevel.OK:
        return f"recently overheated, excluded for another {gpu.penalty_until_seconds - now:.0f} s"
    if gpu.newest < gpu.level:
        return f"cooling down, was {gpu.level.word}"
    worst = worst_of(gpu.sample.temperatures) if gpu.sample else None
    if worst is not None and worst.sensor == "inlet" and worst.level is gpu.level:
        return worst.line
    return f"thermal state is {gpu.level.word}"


def _times(count: int) -> str:
    return "once" if count == 1 else f"{count} times"
