"""Turns a stream of observations into incidents. No I/O; replays drive this same code.

Terms:

- A GPU's *baseline* is the median of its earlier samples under the same workload.
- A *dip* is a drop below the baseline, in utilization, clock or throughput, that lasts for
  `SUSTAIN_SECONDS`.
- An *incident* is a reported dip with its ranked causes. The GPUs of one workload share it.
"""

import math
from bisect import insort
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field

import msgspec

from esnode.insights.aiops import dips
from esnode.insights.aiops.dips import Symptom
from esnode.insights.aiops.model import Cause, Finding, GpuSample, Incident, Observation
from esnode.insights.aiops.ranking import Dip, rank
from esnode.insights.aiops.throttling import is_at_limit, lowered_by
from esnode.model.codes import ReasonCode

HISTORY_SECONDS = 300.0
BASELINE_SECONDS_MIN = 20.0
SUSTAIN_SECONDS = 14.5
"""15 s, less timer jitter."""
SAMPLES_MIN = 3
EVIDENCE_SECONDS = 45.0
"""An unexplained dip waits this long for slowly polled counters, or for its job to end."""
REPEAT_SECONDS = 600.0
"""Unexplained dips that recur within this time are phases of the workload."""
INCIDENTS_MAX = 100
_HISTORY_COUNT_MIN = 4 * SAMPLES_MIN
"""So many observations are retained whatever their age."""
_RECOVERED_SCALE = 0.5
"""A dip ends at this part of the thresholds that started it, so that it does not flap."""
_BUDGETS = ("rack", "temporary", "fallback")
"""The values of `GpuSample.limit_source` that stand for a power budget."""
_SUCCESSORS: dict[str, tuple[str, ...]] = {
    "rack": ("job", "policy"),
    **{
        source: tuple(other for other in (*_BUDGETS, "job", "policy") if other != source)
        for source in ("temporary", "fallback", "emergency", "gate", "calibration", "job", "policy")
    },
}
"""The limit sources that end an incident by taking over from the source that it blames.

A rack's budget still applies under a temporary limit or a fallback, so its incident continues.
"""


class OpenDip(msgspec.Struct, frozen=True):
    """One GPU's part in an ongoing incident, with the values needed to tell when it is over.

    Open dips are persisted, so the field names are part of a stored format.
    """

    uuid: str
    baseline: GpuSample
    symptoms: set[Symptom]
    incident_ms: int
    """The `timestamp_ms` of the incident."""
    limit_source: str = ""
    """What set the power limit, if the incident is blamed on power."""


@dataclass(slots=True)
class _Track:
    """The state of one GPU."""

    since_seconds: float
    """Only samples from this time on count towards the baseline. Earlier ones belong to another
    workload or performance level.
    """
    pending: Dip | None = None
    """Detected, but neither reported nor dismissed yet."""
    reported: list[OpenDip] = field(default_factory=list)
    """The dips that belong to ongoing incidents."""
    unexplained_at_seconds: float = -math.inf
    """When the last unexplained dip began."""


class Analyzer:
    """Detects dips, explains them, and tracks them until they end."""

    def __init__(
        self, incidents: Iterable[Incident] = (), open_dips: Iterable[OpenDip] = ()
    ) -> None:
        self.incidents = deque(incidents, maxlen=INCIDENTS_MAX)
        """Oldest first."""
        self._history: list[Observation] = []
        self._tracks: dict[str, _Track] = {}
        self._new: list[Incident] = []
        """The incidents that the current observation has started."""
        for dip in open_dips:
            self._tracks.setdefault(dip.uuid, _Track(-math.inf)).reported.append(dip)

    @property
    def open_dips(self) -> list[OpenDip]:
        """The state that lets ongoing incidents outlast a restart."""
        return [dip for track in self._tracks.values() for dip in track.reported]

    def observe(self, now: Observation) -> list[Incident]:
        """Process the next observation and return the incidents that it starts."""
        # After a gap in the observations, the old ones are no baseline for the new.
        history = self._history
        if history and now.at_seconds - history[-1].at_seconds > HISTORY_SECONDS:
            history.clear()
        history.append(now)
        while len(history) > _HISTORY_COUNT_MIN and self._age(history[0]) > HISTORY_SECONDS:
            del history[0]

        self._new = []
        older_count = sum(self._age(past) >= SUSTAIN_SECONDS for past in history)
        if not older_count:
            return []

        # Forget the GPUs that are gone, and start tracking new ones.
        self._tracks = {uuid: self._tracks.get(uuid) or _Track(-math.inf) for uuid in now.gpus}
        # The recent observations start here. They span `SUSTAIN_SECONDS` and `SAMPLES_MIN` samples.
        split = max(0, min(older_count - 1, len(history) - SAMPLES_MIN))
        for uuid, track in self._tracks.items():
            if all(uuid in past.gpus for past in history[split:]):
                self._update(uuid, track, split)

        # An incident ends when none of its GPUs has an open dip for it.
        open_dip_keys = {(dip.uuid, dip.incident_ms) for dip in self.open_dips}
        for incident in self.incidents:
            dip_keys = ((uuid, incident.timestamp_ms) for uuid in incident.gpus)
            if incident.ended_ms is None and open_dip_keys.isdisjoint(dip_keys):
                incident.ended_ms = max(
                    incident.timestamp_ms, int(history[split].unix_seconds * 1000)
                )
        return self._new

    def _age(self, past: Observation) -> float:
        return self._history[-1].at_seconds - past.at_seconds

    def _update(self, uuid: str, track: _Track, split: int) -> None:
        """Compare the observations from `split` on with those before."""
        start = self._history[split]
        recent = [past.gpus[uuid] for past in self._history[split:]]

        # Close the dips that are over. The level after a dip starts a new baseline.
        ongoing = [
            dip
            for dip in track.reported
            if not (_is_dip_over(dip, recent) or _has_new_limit_source(dip, recent))
        ]
        if len(ongoing) < len(track.reported):
            track.reported = ongoing
            track.since_seconds = start.at_seconds

        if track.pending is None:
            track.pending = self._detect(uuid, track, split, recent)
        if track.pending is not None and self._try_to_classify(track, track.pending, recent):
            track.pending = None
            track.since_seconds = start.at_seconds

    def _detect(self, uuid: str, track: _Track, split: int, recent: list[GpuSample]) -> Dip | None:
        """Return the dip that the recent samples show, and restart the baseline for new work."""
        start = self._history[split]
        earlier = [
            past
            for past in self._history[:split]
            if past.at_seconds >= track.since_seconds and uuid in past.gpus
        ]
        if not earlier:
            return None
        previous = earlier[-1].gpus[uuid]
        dip = None
        spans_baseline = start.at_seconds - earlier[0].at_seconds >= BASELINE_SECONDS_MIN
        if spans_baseline and len(earlier) >= SAMPLES_MIN:
            baseline = dips.typical([past.gpus[uuid] for past in earlier])
            if detected := dips.sustained(baseline, recent):
                level = dips.typical(recent)
                dip = Dip(uuid=uuid, start=start, baseline=baseline, level=level, symptoms=detected)

        # The baseline restarts only now, so that this call still compared with the old one.
        was_idle = all(dips.is_idle(past.gpus[uuid]) for past in earlier[-SAMPLES_MIN:])
        if was_idle or not dips.is_same_work(previous, recent[0]):
            track.since_seconds = start.at_seconds
        return dip

    def _try_to_classify(self, track: _Track, dip: Dip, recent: list[GpuSample]) -> bool:
        """Report or dismiss a dip and return True, or return False to wait for more evidence.

        A dip with a known cause is reported at once. An unexplained dip is dismissed if the
        workload has ended or changed its load, or if another one began within `REPEAT_SECONDS`.
        Otherwise it is reported when it is over, or after `EVIDENCE_SECONDS`.
        """
        has_workload_ended = _has_workload_ended(dip, recent[-1])
        causes = rank(dip, self._history, events_only=has_workload_ended)
        if causes[0].cause is Cause.UNKNOWN:
            if has_workload_ended or _is_load_change(dip):
                return True
            if self._age(dip.start) < EVIDENCE_SECONDS and not _is_dip_over(dip, recent):
                return False
            last_unexplained_at_seconds = track.unexplained_at_seconds
            track.unexplained_at_seconds = dip.start.at_seconds
            if dip.start.at_seconds - last_unexplained_at_seconds < REPEAT_SECONDS:
                return True

        incident = self._report(dip, causes)
        source = _blamed_source(dip, causes, self._history)
        track.reported.append(
            OpenDip(dip.uuid, dip.baseline, dip.symptoms, incident.timestamp_ms, source)
        )
        return True

    def _report(self, dip: Dip, causes: list[Finding]) -> Incident:
        """Start an incident, or add the GPU to that of its workload's other GPUs."""
        at_ms = int(dip.start.unix_seconds * 1000)
        incident = self._ongoing_incident(dip.baseline.jobs, causes[0].cause, at_ms)
        if incident is None:
            incident = Incident(
                timestamp_ms=at_ms,
                gpus=[],
                gpu_indices=[],
                jobs=dip.baseline.jobs,
                causes=causes,
                symptom=dips.describe(dip.symptoms, dip.baseline, dip.level),
            )
            self._supersede(incident, dip.uuid, _blamed_source(dip, causes, self._history))
            self.incidents.append(incident)
            self._new.append(incident)
        _add_gpu(incident, dip)
        return incident

    def _ongoing_incident(self, jobs: tuple[str, ...], cause: Cause, at_ms: int) -> Incident | None:
        """Return the incident of these workloads with this cause that started at about `at_ms`."""
        for incident in self.incidents:
            is_simultaneous = abs(incident.timestamp_ms - at_ms) <= EVIDENCE_SECONDS * 1000
            if is_simultaneous and _is_ongoing_with(incident, jobs, cause):
                return incident
        return None

    def _supersede(self, new: Incident, uuid: str, limit_source: str) -> None:
        """End a workload's ongoing incident with the same cause; the new one takes its GPUs."""
        for old in self.incidents:
            if not _is_ongoing_with(old, new.jobs, new.causes[0].cause):
                continue
            if not old.jobs and uuid not in old.gpus:
                continue  # without a known workload, nothing connects two GPUs
            old.ended_ms = max(old.timestamp_ms, new.timestamp_ms)
            for track in (self._tracks[gpu] for gpu in old.gpus if gpu in self._tracks):
                for index, dip in enumerate(track.reported):
                    if dip.incident_ms == old.timestamp_ms:
                        track.reported[index] = msgspec.structs.replace(
                            dip, incident_ms=new.timestamp_ms, limit_source=limit_source
                        )
                        _add_gpu(new, dip)


def _is_ongoing_with(incident: Incident, jobs: tuple[str, ...], cause: Cause) -> bool:
    return incident.ended_ms is None and incident.jobs == jobs and incident.causes[0].cause == cause


def _add_gpu(incident: Incident, dip: Dip | OpenDip) -> None:
    if dip.uuid not in incident.gpus:
        incident.gpus.append(dip.uuid)
        if dip.baseline.index is not None:
            insort(incident.gpu_indices, dip.baseline.index)


def _blamed_source(dip: Dip, causes: list[Finding], history: list[Observation]) -> str:
    """Return the source that the evidence names if a power limit is the top cause; otherwise ""."""
    top = causes[0]
    if top.cause is not Cause.POWER or top.code in (
        ReasonCode.POWER_BRAKE,
        ReasonCode.CLOCK_LOCKED,
    ):
        return ""
    return lowered_by(dip.uuid, history)


def _has_new_limit_source(dip: OpenDip, recent: list[GpuSample]) -> bool:
    """Whether, in every recent sample, one of `_SUCCESSORS` has replaced the blamed source."""
    return all(sample.limit_source in _SUCCESSORS.get(dip.limit_source, ()) for sample in recent)


def _has_workload_ended(dip: Dip | OpenDip, now: GpuSample) -> bool:
    """Whether the workload is gone, or is idle without a sign that it has work to do."""
    if now.is_lost:
        return False
    has_work = now.is_batch or bool(now.requests)
    return not dips.is_same_work(dip.baseline, now) or (dips.is_idle(now) and not has_work)


def _is_load_change(dip: Dip) -> bool:
    """Whether an unexplained dip is probably a change of the workload, and not a fault.

    Heavier kernels lower the clock of a GPU at its power limit. A server that does not report its
    requests may produce fewer tokens because it gets fewer requests. Fewer training steps per
    second never count as a change of load.
    """
    if dips.fell(dip.baseline.steps_per_second, dip.level.steps_per_second, dips.SPEED_DROP):
        return False
    if dip.symptoms == {Symptom.CLOCK}:
        return is_at_limit(dip.level)
    return Symptom.TOKENS in dip.symptoms and dip.level.requests is None


def _is_dip_over(dip: Dip | OpenDip, recent: list[GpuSample]) -> bool:
    """Whether, in every recent sample, the workload has ended or the GPU has recovered."""
    return all(
        _has_workload_ended(dip, sample)
        or not dip.symptoms & dips.symptoms(dip.baseline, sample, _RECOVERED_SCALE)
        for sample in recent
    )
