"""Ranks the candidate causes of a dip.

A signal counts to the extent that it is new, lasts through the dip, and can produce the symptom:
heat and power limits lower the clock, while everything else starves the GPU of work.
"""

import math
from collections.abc import Iterator, Sequence
from itertools import chain

import msgspec

from cluster.base.structs import dataclass
from esnode.aiops.dips import Symptom, fell, typical
from esnode.aiops.model import CONFIDENCE, Cause, Finding, GpuSample, Observation, Signal
from esnode.aiops.throttling import clock_findings

LEAD_SECONDS = 30.0
"""A cause can precede its dip by this long."""
CONFIDENCE_MIN = 0.15
UNKNOWN = Finding(
    cause=Cause.UNKNOWN,
    confidence=CONFIDENCE[Cause.UNKNOWN],
    evidence="no measurement on this node clearly explains the slowdown",
    next_step="Check the job's log and input pipeline, and its other nodes: "
    "`esnode aiops rca --cluster`.",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Dip:
    """A sustained drop on one GPU."""

    uuid: str
    start: Observation
    baseline: GpuSample
    level: GpuSample
    """Typical of the dip's first samples."""
    symptoms: set[Symptom]


def rank(dip: Dip, history: Sequence[Observation], *, events_only: bool = False) -> list[Finding]:
    """Return the best finding per cause, most likely first; `UNKNOWN` leads if none convinces.

    `events_only` leaves out ongoing conditions, which slow a workload but do not end it.
    """
    # The GPUs of one job wait for each other.
    gpus = {dip.uuid: 1.0} | {
        uuid: 0.9
        for uuid, sample in dip.start.gpus.items()
        if uuid != dip.uuid and set(sample.jobs) & set(dip.baseline.jobs)
    }
    findings = chain(
        () if events_only else _throttling(dip, history, gpus),
        _signals(dip, history, gpus | {"": 1.0}, events_only),
    )
    best: dict[Cause, Finding] = {}
    for finding in sorted(findings, key=lambda finding: -finding.confidence):
        is_possible = Symptom.LOST not in dip.symptoms or finding.cause is Cause.GPU_FAULT
        if is_possible and finding.confidence >= CONFIDENCE_MIN:
            best.setdefault(finding.cause, finding)
    ranked = list(best.values())
    return ranked if ranked and ranked[0].confidence > UNKNOWN.confidence else [UNKNOWN, *ranked]


def _throttling(
    dip: Dip, history: Sequence[Observation], gpus: dict[str, float]
) -> Iterator[Finding]:
    earlier = [past for past in history if past.at_seconds < dip.start.at_seconds]
    for uuid, weight in gpus.items():
        samples = [past.gpus[uuid] for past in earlier if uuid in past.gpus]
        now = history[-1].gpus.get(uuid)
        if now is None or not samples:
            continue
        before = dip.baseline if uuid == dip.uuid else typical(samples)
        is_slower = now.clock_hertz is None or fell(before.clock_hertz, now.clock_hertz, 0.05)
        for finding in clock_findings(uuid, before, history):
            confidence = finding.confidence * weight * (1.0 if is_slower else 0.35)
            yield msgspec.structs.replace(finding, confidence=round(confidence, 2))


def _signals(
    dip: Dip, history: Sequence[Observation], gpus: dict[str, float], events_only: bool
) -> Iterator[Finding]:
    offsets = [past.at_seconds - dip.start.at_seconds for past in history]
    series: dict[tuple[str, str], dict[float, Signal]] = {}
    for offset, past in zip(offsets, history, strict=True):
        for signal in past.signals:
            if signal.gpu in gpus and (signal.level is None or not events_only):
                series.setdefault((signal.gpu, signal.key), {})[offset] = signal
    is_clock_bound = Symptom.CLOCK in dip.symptoms and Symptom.UTILIZATION not in dip.symptoms
    for signals in series.values():
        signal = signals[max(signals)]
        match = (
            _event_match(signals) if signal.level is None else _condition_match(signals, offsets)
        )
        confidence = CONFIDENCE[signal.cause] * signal.relevance * gpus[signal.gpu] * match
        yield Finding(
            cause=signal.cause,
            confidence=round(confidence * (0.35 if is_clock_bound else 1.0), 2),
            evidence=signal.evidence,
            next_step=signal.next_step,
        )


def _event_match(signals: dict[float, Signal]) -> float:
    """Return 1 for an event at the dip's start; less if it recurred earlier without harm."""
    distance = min(map(abs, signals))
    if distance > LEAD_SECONDS:
        return 0.0
    harmless_count = sum(offset < -2 * LEAD_SECONDS for offset in signals)
    return (1 - 0.2 * distance / LEAD_SECONDS) / (1 + 0.5 * harmless_count)


def _condition_match(signals: dict[float, Signal], offsets: Sequence[float]) -> float:
    """Return 1 for a severe condition that began with the dip and has lasted since."""
    levels = {
        offset: signals[offset].level or 0.0 if offset in signals else 0.0 for offset in offsets
    }
    during = [level for offset, level in levels.items() if offset >= 0]
    before = [level for offset, level in levels.items() if -2 * LEAD_SECONDS <= offset < -10]
    if not any(during):
        return 0.0
    mean = sum(during) / len(during)
    novelty = max(0.3, 1 - sum(before) / max(1, len(before)) / mean)
    coverage = sum(map(bool, during)) / len(during)
    severity = min(1.0, 0.7 + 0.1 * math.log2(max(1.0, mean)))
    return novelty * math.sqrt(coverage) * severity * (1.0 if during[-1] else 0.6)
