"""Explains a low GPU clock: heat, and how far it extends, or a power limit, and who set it."""

from collections.abc import Iterator, Mapping, Sequence

from esnode.insights.aiops.dips import fell
from esnode.insights.aiops.model import Cause, Finding, GpuSample, Observation, Temperature
from esnode.model.codes import ReasonCode
from esnode.model.readings.gpu import SW_POWER_CAP
from esnode.model.readings.thermal_severity import FIXED, SLOWDOWN_BITS

WARMING_CELSIUS = 8.0
"""A rise of this much without more power draw means worse cooling."""
_LIMIT_SOURCES = {
    "calibration": (
        ReasonCode.LIMITED_BY_CALIBRATION,
        "`esnode power calibrate`",
        "Wait for the calibration to end.",
    ),
    "rack": (
        ReasonCode.LIMITED_BY_BUDGET,
        "a power budget",
        "Run `esnode power explain`, which names the budget or peak; raise that or the power "
        "priority, or migrate the job.",
    ),
    "temporary": (
        ReasonCode.LIMITED_BY_BUDGET,
        "a temporary power limit",
        "Run `esnode power limit list`; if the limit has ended, run `esnode power explain`.",
    ),
    "fallback": (
        ReasonCode.LIMITED_BY_BUDGET,
        "the fallback budget for a lost feed",
        "Check the feed and its meter; see `esnode cluster alerts`.",
    ),
    "emergency": (
        ReasonCode.LIMITED_BY_THROTTLE,
        "the rack's emergency throttle",
        "The throttle ends by itself after the overload; `esnode cluster alerts` names the cause.",
    ),
    "gate": (
        ReasonCode.LIMITED_BY_GATE,
        "the agent, which keeps the lowest limits while its power gate is closed",
        "Run `esnode power status` on the node; it names the cause and the remedy.",
    ),
    "job": (
        ReasonCode.LIMITED_BY_JOB,
        "the job's own request",
        "Raise or remove the job's power limit if it is too slow.",
    ),
    "policy": (ReasonCode.LIMITED_BY_POLICY, "an efficiency policy", "Run `esnode policy status`."),
    "other": (
        ReasonCode.LIMITED_EXTERNALLY,
        "a program other than esnode",
        "Look for `nvidia-smi -pl`, DCGM or a BMC power cap.",
    ),
}
"""For each source of a power limit: the reason code, its name in a sentence, and the next step."""
_UNKNOWN_SOURCE = (
    None,
    "an unknown source",
    "Run `esnode power status` and `nvidia-smi -q -d POWER`.",
)


def is_thermally_throttled(sample: GpuSample) -> bool:
    """Whether heat limits the clock. Goes by the temperature if the driver gives no reasons."""
    if sample.throttle_reasons is None:
        return (sample.temperature_celsius or 0.0) >= FIXED.warm_celsius
    return any(reason in sample.throttle_reasons for reason in SLOWDOWN_BITS)


def is_at_limit(sample: GpuSample) -> bool:
    """Whether the power limit holds the GPU back."""
    if SW_POWER_CAP in (sample.throttle_reasons or ()):
        return True
    draw = sample.draw_watts
    limit = sample.limit_watts
    return draw is not None and limit is not None and draw >= 0.95 * limit


def clock_findings(
    uuid: str, before: GpuSample, history: Sequence[Observation]
) -> Iterator[Finding]:
    """Yield the reasons why a GPU's clock is now lower than `before`."""
    now = history[-1].gpus[uuid]
    gpu = f"GPU {uuid if now.index is None else now.index}"
    reasons = now.throttle_reasons or ()
    # The limit has fallen by about 2% or more, and the GPU draws up to the new limit.
    is_lowered = fell(before.limit_watts, now.limit_watts, 0.02) and is_at_limit(now)
    is_thermal_cap = is_lowered and now.limit_source == "thermal"
    if is_thermal_cap or is_thermally_throttled(now):
        state = (
            f"is capped to {now.limit_watts:.0f} W by thermal management"
            if is_thermal_cap
            else "is throttled by heat"
        )
        temperature = (
            "" if now.temperature_celsius is None else f" at {now.temperature_celsius:.0f} °C"
        )
        extent, next_step = _extent_of_heat(uuid, history)
        # Without throttle reasons from the driver, heat is only inferred, and so less certain.
        is_reported = is_thermal_cap or now.throttle_reasons is not None
        yield Finding(
            cause=Cause.THERMAL,
            confidence=1.0 if is_reported else 0.7,
            evidence=f"{gpu} {state}{temperature}; {extent}",
            next_step=next_step,
        )
    if is_lowered and not is_thermal_cap:
        code, source, next_step = _LIMIT_SOURCES.get(lowered_by(uuid, history), _UNKNOWN_SOURCE)
        change = f"from {before.limit_watts:.0f} to {now.limit_watts:.0f} W"
        yield _power(code, f"the power limit of {gpu} was lowered {change} by {source}", next_step)
    if "hw_power_brake_slowdown" in reasons:
        yield _power(
            ReasonCode.POWER_BRAKE,
            f"the chassis asserts the power brake of {gpu}",
            "Check the power supplies and the BMC's event log.",
        )
    if "applications_clocks_setting" in reasons:
        yield _power(
            ReasonCode.CLOCK_LOCKED,
            f"the clock of {gpu} is locked",
            "Run `esnode policy status`; `nvidia-smi -rgc` removes a manual lock.",
            0.8,
        )


def lowered_by(uuid: str, history: Sequence[Observation]) -> str:
    """Return what set a GPU's limit. After a claim ends, its limit stays until the next write."""
    now = history[-1].gpus[uuid]
    if now.limit_source != "rack":
        return now.limit_source
    for observation in reversed(history):
        sample = observation.gpus.get(uuid)
        if sample is None or sample.limit_watts != now.limit_watts:
            break
        # A restarted agent reports its own limit as "other" until it has written one.
        if sample.limit_source in _LIMIT_SOURCES.keys() - {"rack", "other"}:
            return sample.limit_source
    return now.limit_source


def _power(
    code: ReasonCode | None, evidence: str, next_step: str, confidence: float = 1.0
) -> Finding:
    """Return a finding with the cause `Cause.POWER`."""
    return Finding(
        cause=Cause.POWER,
        confidence=confidence,
        evidence=evidence,
        next_step=next_step,
        code=code and code.value,
    )


def _extent_of_heat(uuid: str, history: Sequence[Observation]) -> tuple[str, str]:
    """Return evidence and a next step that distinguish a hot rack, a hot node and one bad fan."""
    hot_peers, peers = _count_warming([observation.rack or {} for observation in history])
    hot_gpus, gpus = _count_warming([_other_gpus(uuid, observation) for observation in history])
    rack = f"{hot_peers} of {peers} rack peers" if peers else "no rack peers to compare"
    evidence = f"also heating up: {hot_gpus} of {gpus} other GPUs, {rack}"
    if 2 * hot_gpus < gpus:
        return evidence, "Check this GPU's fan, heat sink or cold plate."
    if peers and 2 * hot_peers >= peers:
        return evidence, "Check the rack's cooling and inlet temperature."
    return evidence, f"Check this node's fans and {'airflow' if peers else 'inlet temperature'}."


def _other_gpus(uuid: str, observation: Observation) -> dict[str, Temperature]:
    return {
        other: Temperature(
            celsius=sample.temperature_celsius,
            draw_watts=sample.draw_watts,
            is_overheating=is_thermally_throttled(sample) or sample.limit_source == "thermal",
        )
        for other, sample in observation.gpus.items()
        if other != uuid and sample.temperature_celsius is not None
    }


def _count_warming(history: Sequence[Mapping[str, Temperature]]) -> tuple[int, int]:
    """Return how many are overheating or warmer than their load explains, and the total."""
    count = 0
    for name, now in history[-1].items():
        first = next(earlier[name] for earlier in history if name in earlier)
        # A GPU is busier if its earlier draw was more than 20% below its present one.
        is_busier = fell(now.draw_watts, first.draw_watts, 0.2)
        is_warming = now.celsius - first.celsius >= WARMING_CELSIUS and not is_busier
        if now.is_overheating or is_warming:
            count += 1
    return count, len(history[-1])
