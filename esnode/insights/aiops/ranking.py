"""Ranks the candidate causes of a dip.

A signal counts to the extent that it is new, lasts through the dip, and can produce the symptom:
heat and power limits lower the clock, while everything else starves the GPU of work.

A finding's confidence is its cause's `CONFIDENCE` times several weights from 0 to 1. An *offset* is
a time in seconds after the dip's start, and is negative before it.
"""

import math
from collections.abc import Iterator, Sequence
from itertools import chain

import msgspec

from cluster.base.structs import dataclass
from esnode.insights.aiops.dips import Symptom, fell, typical
from esnode.insights.aiops.model import CONFIDENCE, Cause, Finding, GpuSample, Observation, Signal
from esnode.insights.aiops.throttling import clock_findings

LEAD_SECONDS = 30.0
"""A cause can precede its dip by this long."""
CONFIDENCE_MIN = 0.15
"""Findings with a lower confidence are dropped."""
_SAME_JOB_WEIGHT = 0.9
"""For a cause on another GPU of the same job. The GPUs of one job wait for each other."""
_MISMATCH_WEIGHT = 0.35
"""For a cause that does not produce the observed symptom."""
_CLOCK_DROP_MIN = 0.05
"""A clock counts as lower once it has fallen by this fraction."""
_WHOLE_NODE = ""
"""The `Signal.gpu` of a signal that affects every GPU."""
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
    """The first observation of the dip."""
    baseline: GpuSample
    level: GpuSample
    """Typical of the dip's first samples."""
    symptoms: set[Symptom]


def rank(dip: Dip, history: Sequence[Observation], *, events_only: bool = False) -> list[Finding]:
    """Return the best finding per cause, most likely first; `UNKNOWN` leads if none convinces.

    `events_only` leaves out ongoing conditions, which slow a workload but do not end it.
    """
    # Evidence on the job's other GPUs counts too, with less weight.
    weights = {dip.uuid: 1.0}
    for uuid, sample in dip.start.gpus.items():
        if uuid != dip.uuid and set(sample.jobs) & set(dip.baseline.jobs):
            weights[uuid] = _SAME_JOB_WEIGHT
    findings = chain(
        () if events_only else _throttling(dip, history, weights),
        _signals(dip, history, weights | {_WHOLE_NODE: 1.0}, events_only),
    )

    # A lost GPU can be explained only by a GPU fault.
    best: dict[Cause, Finding] = {}
    for finding in sorted(findings, key=lambda finding: -finding.confidence):
        is_possible = Symptom.LOST not in dip.symptoms or finding.cause is Cause.GPU_FAULT
        if is_possible and finding.confidence >= CONFIDENCE_MIN:
            best.setdefault(finding.cause, finding)
    ranked = list(best.values())
    return ranked if ranked and ranked[0].confidence > UNKNOWN.confidence else [UNKNOWN, *ranked]


def _throttling(
    dip: Dip, history: Sequence[Observation], weights: dict[str, float]
) -> Iterator[Finding]:
    """Yield the findings about heat and power limits on each GPU in `weights`."""
    earlier = [past for past in history if past.at_seconds < dip.start.at_seconds]
    for uuid, weight in weights.items():
        samples = [past.gpus[uuid] for past in earlier if uuid in past.gpus]
        now = history[-1].gpus.get(uuid)
        if now is None or not samples:
            continue
        before = dip.baseline if uuid == dip.uuid else typical(samples)
        # Throttling explains little if the clock has not fallen. An unknown clock may have fallen.
        is_slower = now.clock_hertz is None or fell(
            before.clock_hertz, now.clock_hertz, _CLOCK_DROP_MIN
        )
        for finding in clock_findings(uuid, before, history):
            confidence = finding.confidence * weight * (1.0 if is_slower else _MISMATCH_WEIGHT)
            yield msgspec.structs.replace(finding, confidence=round(confidence, 2))


def _signals(
    dip: Dip, history: Sequence[Observation], weights: dict[str, float], events_only: bool
) -> Iterator[Finding]:
    """Yield a finding for each distinct signal on the GPUs in `weights`."""
    offsets = [past.at_seconds - dip.start.at_seconds for past in history]
    # The occurrences of each signal, by their time relative to the dip's start.
    series: dict[tuple[str, str], dict[float, Signal]] = {}
    for offset, past in zip(offsets, history, strict=True):
        for signal in past.signals:
            if signal.gpu in weights and (signal.level is None or not events_only):
                series.setdefault((signal.gpu, signal.key), {})[offset] = signal
    is_clock_bound = Symptom.CLOCK in dip.symptoms and Symptom.UTILIZATION not in dip.symptoms
    for signals in series.values():
        # The latest occurrence supplies the evidence.
        signal = signals[max(signals)]
        match = (
            _event_match(signals) if signal.level is None else _condition_match(signals, offsets)
        )
        confidence = CONFIDENCE[signal.cause] * signal.relevance * weights[signal.gpu] * match
        yield Finding(
            cause=signal.cause,
            confidence=round(confidence * (_MISMATCH_WEIGHT if is_clock_bound else 1.0), 2),
            evidence=signal.evidence,
            next_step=signal.next_step,
        )


def _event_match(signals: dict[float, Signal]) -> float:
    """Return 1 for an event at the dip's start; less if it recurred earlier without harm."""
    # The keys of `signals` are offsets, so this is the occurrence closest to the dip's start.
    distance = min(map(abs, signals))
    if distance > LEAD_SECONDS:
        return 0.0
    harmless_count = sum(offset < -2 * LEAD_SECONDS for offset in signals)
    # The match falls to 0.8 at `LEAD_SECONDS` away. Two harmless occurrences halve it.
    return (1 - 0.2 * distance / LEAD_SECONDS) / (1 + 0.5 * harmless_count)


def _condition_match(signals: dict[float, Signal], offsets: Sequence[float]) -> float:
    """Return 1 for a severe condition that began with the dip and has lasted since."""
    levels = dict.fromkeys(offsets, 0.0)
    for offset, signal in signals.items():
        levels[offset] = signal.level or 0.0
    during = [level for offset, level in levels.items() if offset >= 0]
    # The last 10 s before the dip are left out, so that the cause may start slightly earlier.
    before = [level for offset, level in levels.items() if -2 * LEAD_SECONDS <= offset < -10]
    if not any(during):
        return 0.0
    mean = sum(during) / len(during)
    mean_before = sum(before) / max(1, len(before))
    # Novelty is low if the condition was already present. Coverage is the part of the dip in which
    # it was present. Severity is 0.7 at the threshold, and 1 from eight times that.
    novelty = max(0.3, 1 - mean_before / mean)
    coverage = sum(map(bool, during)) / len(during)
    severity = min(1.0, 0.7 + 0.1 * math.log2(max(1.0, mean)))
    persistence = 1.0 if during[-1] else 0.6
    return novelty * math.sqrt(coverage) * severity * persistence
