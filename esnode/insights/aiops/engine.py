"""Feeds snapshots and events to root-cause analysis and risk scoring. No I/O."""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence

from cluster.base.structs import dataclass
from esnode.base.expiry_clock import ExpiryClock
from esnode.insights.aiops import signals
from esnode.insights.aiops.analyzer import Analyzer, OpenDip
from esnode.insights.aiops.model import Cause, GpuSample, Incident, Observation, Signal, Temperature
from esnode.insights.aiops.ranking import LEAD_SECONDS
from esnode.insights.aiops.rates import CounterRates
from esnode.insights.aiops.risk import GpuRecord
from esnode.insights.aiops.risk_tracker import Assessment, RiskTracker
from esnode.insights.aiops.sampling import sample_gpus
from esnode.jobs.inventory.workloads import Workload
from esnode.jobs.model.job import Job
from esnode.model.readings.pods import PodEvent
from esnode.model.readings.snapshot import Snapshot
from esnode.telemetry.events.state import HardwareEvent


@dataclass(frozen=True, slots=True, kw_only=True)
class Context:
    """What the agent knows beyond telemetry."""

    unix_seconds: float
    jobs: Sequence[Job] = ()
    """The jobs that have processes on this node."""
    workloads: Sequence[Workload] | None = None
    """The node's list; None to derive it from `jobs` and the snapshot."""
    stopped_jobs: Sequence[Job] = ()
    """The jobs that were asked to stop since the previous update."""
    hardware_events: Sequence[HardwareEvent] = ()
    """All retained events, not only the new ones."""
    pod_events: Sequence[PodEvent] = ()
    rack: Mapping[str, Temperature] | None = None
    """The temperatures of the rack's other nodes, by node name."""
    limit_source: Callable[[str], str]
    """Returns what set a GPU's power limit, given its UUID."""


class Engine:
    """The analysis state of one node."""

    def __init__(
        self,
        records: dict[str, GpuRecord],
        incidents: Iterable[Incident] = (),
        open_dips: Iterable[OpenDip] = (),
    ) -> None:
        self.analyzer = Analyzer(incidents, open_dips)
        self.risk = RiskTracker(records)
        self.assessments: list[Assessment] = []
        self.detections: Counter[Cause] = Counter()
        """Incident counts, by top cause."""
        self._rates = CounterRates()
        self._expiry = ExpiryClock()
        self._event_counts: dict[int, int] = {}
        """The repeat count of each hardware event at the previous update, by event ID."""
        self._previous: Mapping[str, GpuSample] = {}
        """The GPU samples of the previous update."""

    def update(self, snapshot: Snapshot, context: Context) -> list[Incident]:
        """Analyse a snapshot and return the new incidents."""
        self._rates.next_round()
        gpus = sample_gpus(
            snapshot, context.jobs, context.limit_source, self._rates, context.workloads
        )
        incidents = self.analyzer.observe(
            Observation(
                at_seconds=snapshot.taken_at_seconds,
                unix_seconds=context.unix_seconds,
                gpus=gpus,
                signals=(
                    *signals.telemetry_signals(snapshot, self._rates),
                    *self._event_signals(context),
                ),
                rack=context.rack,
            )
        )
        self._previous = gpus
        self.detections.update(incident.causes[0].cause for incident in incidents)
        elapsed = self._expiry.advance(snapshot.taken_at_seconds, context.unix_seconds)
        self.assessments = self.risk.update(
            snapshot, context.hardware_events, context.unix_seconds, elapsed
        )
        return incidents

    def _event_signals(self, context: Context) -> list[Signal]:
        """Attribute new events by the previous samples: an evicted pod has left its GPUs by now."""
        event_signals = [
            signal for job in context.stopped_jobs for signal in signals.stop_signals(job)
        ]
        for pod_event in context.pod_events:
            event_signals += signals.pod_signals(pod_event, self._previous)
        for event in context.hardware_events:
            is_recent = context.unix_seconds - event.last_at_unix_seconds < 2 * LEAD_SECONDS
            if is_recent and self._event_counts.get(event.id) != event.events_total:
                event_signals += signals.hardware_signals(event, self._previous)
        self._event_counts = {event.id: event.events_total for event in context.hardware_events}
        return event_signals
