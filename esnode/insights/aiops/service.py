"""Runs the analysis in the agent: gathers its context, announces results and persists them."""

import math
from pathlib import Path
from typing import TYPE_CHECKING

import structlog
import trio

from cluster.base.structs import dataclass
from cluster.node.member_state import state_of
from cluster.status.conditions import ConditionKind
from esnode.base.clock import unix_seconds
from esnode.base.documents import Document
from esnode.federation.cluster_peers import ClusterPeers
from esnode.federation.events import ClusterEvents
from esnode.federation.status.condition_flags import OVERHEATING, THERMAL_SLOWDOWN
from esnode.insights.aiops.engine import Context, Engine
from esnode.insights.aiops.model import CONFIDENCE, Incident, Temperature
from esnode.insights.aiops.reports import Report, describe_risk
from esnode.insights.aiops.risk_tracker import Assessment
from esnode.insights.aiops.state_file import AiopsFile, State
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.model.job import Job
from esnode.model.codes import INTENDED_LIMITS, EventCode, EventMessage
from esnode.model.readings.snapshot import Snapshot
from esnode.power.node.controller import PowerController
from esnode.power.node.dependencies import NoPowerHardware
from esnode.power.node.held_back import is_failing_closed, recent_limit_source
from esnode.power.node.view import throttle_watts_of
from esnode.telemetry.event_watch import EventWatch
from esnode.telemetry.metrics.model import AiopsStats

if TYPE_CHECKING:
    from esnode.control.schedulers.kubernetes.pods import PodWatch

log = structlog.get_logger("esnode.aiops")

INTERVAL_SECONDS_MIN = 2.0
SAVE_SECONDS = 300.0
"""New incidents and changed scores are saved at once."""
SUMMARY_INCIDENTS = 20
"""Incidents in `/status` and in replies to peers."""
_JITTER_SECONDS = 0.5
"""A snapshot that is this much too early is still analysed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AiopsDependencies:
    """The parts of the agent that the analysis reads."""

    state_folder: Path
    interval_seconds: float
    work: WorkloadManager
    power: PowerController
    hardware_events: EventWatch
    timeline: ClusterEvents
    peers: ClusterPeers
    pods: PodWatch | None


class AiopsService:
    """The AIOps controller."""

    def __init__(self, deps: AiopsDependencies) -> None:
        self._deps = deps
        self._file = AiopsFile(deps.state_folder)
        self._engine = Engine({})
        self._due_seconds = math.inf
        """When the next analysis is due. None is due until `run` has restored the state."""
        self._stopped_jobs: dict[str, Job] = {}
        """The jobs that were asked to stop since the last analysis, by GPU."""
        self._changed = trio.Event()

    async def run(self) -> None:
        """Restore the state, start the analysis, and save the state when it changes."""
        state = await self._file.load()
        if self._file.error:
            log.warning("aiops_state_not_loaded", detail=self._file.error)
        engine = Engine(state.gpus, state.incidents, state.open_dips)
        self._engine = engine
        await self._deps.hardware_events.restored.wait()  # else open faults would look repaired
        self._due_seconds = -math.inf
        while True:
            with trio.move_on_after(SAVE_SECONDS):
                await self._changed.wait()
            self._changed = trio.Event()
            state = State(
                gpus=engine.risk.records,
                incidents=list(engine.analyzer.incidents),
                open_dips=engine.analyzer.open_dips,
            )
            await self._file.save(state)

    def observe(self, snapshot: Snapshot) -> None:
        """Analyse a snapshot if one is due."""
        engine = self._engine
        if snapshot.taken_at_seconds < self._due_seconds:
            return
        if not snapshot.gpus and not engine.assessments:
            return
        interval = max(INTERVAL_SECONDS_MIN, self._deps.interval_seconds)
        self._due_seconds = snapshot.taken_at_seconds + interval - _JITTER_SECONDS
        assessments = engine.assessments
        ongoing = self._ongoing_count()
        incidents = engine.update(snapshot, self._context(snapshot))
        self._announce(incidents, assessments, snapshot)
        if incidents or assessments != engine.assessments or ongoing != self._ongoing_count():
            self._changed.set()

    def job_changed(self, job: Job) -> None:
        """Note a stop request, which may be over before the next analysis."""
        if job.stop is not None and job.is_live:
            self._stopped_jobs |= dict.fromkeys(job.gpus, job)

    def risk_scores(self) -> dict[str, int]:
        """Return the known scores by GPU UUID."""
        return {
            gpu.gpu_id: gpu.risk_score
            for gpu in self._engine.assessments
            if gpu.risk_score is not None
        }

    def stats(self) -> AiopsStats:
        """Return the figures for `/metrics`."""
        detections = self._engine.detections
        return AiopsStats(
            detections_total=tuple(
                ((str(cause), f"{confidence:.1f}"), detections[cause])
                for cause, confidence in CONFIDENCE.items()
            ),
            risk_scores=tuple(((uuid,), score) for uuid, score in self.risk_scores().items()),
        )

    def report(self, *, is_summary: bool = False) -> Report:
        """Return this node's results, newest incident first."""
        pods = self._deps.pods
        problems = {
            "Kubernetes pod events are unavailable": pods.error if pods else "",
            "Risk history is not persisted": self._file.error,
        }
        incidents = list(reversed(self._engine.analyzer.incidents))
        return Report(
            incidents=incidents[:SUMMARY_INCIDENTS] if is_summary else incidents,
            assessments=self._engine.assessments,
            warnings=[f"{what}: {reason}" for what, reason in problems.items() if reason],
        )

    def status(self) -> Document:
        """Return the fields of `/status`."""
        report = self.report(is_summary=True)
        return {
            "rca_events": [incident.describe() for incident in report.incidents],
            "risk_assessments": list(map(describe_risk, report.assessments)),
        }

    def _ongoing_count(self) -> int:
        return len(self._engine.analyzer.open_dips)

    def _context(self, snapshot: Snapshot) -> Context:
        deps = self._deps
        jobs = deps.work.live_jobs()
        stopped = self._stopped_jobs
        self._stopped_jobs = {}
        return Context(
            unix_seconds=unix_seconds(),
            jobs=jobs,
            workloads=deps.work.inventory.workloads(snapshot),
            stopped_jobs=(*stopped.values(), *(job for job in jobs if job.stop is not None)),
            hardware_events=deps.hardware_events.after(0),
            pod_events=deps.pods.drain_events() if deps.pods else (),
            rack=self._rack_temperatures(),
            limit_source=self._limit_source,
        )

    def _limit_source(self, uuid: str) -> str:
        """Return what set a GPU's power limit, with the source "rack" split into its causes."""
        hardware = self._deps.power.hardware
        if isinstance(hardware, NoPowerHardware):
            return "other"
        source = hardware.devices.limit_source(uuid)
        if source != "rack":
            return source
        if is_failing_closed(self._deps.power):
            return "gate"
        if throttle_watts_of(self._deps.power):
            return "emergency"
        return recent_limit_source(self._deps.power, unix_seconds())

    def _rack_temperatures(self) -> dict[str, Temperature]:
        host = self._deps.power.host
        return {
            peer.name: Temperature(
                celsius=state.temperature_max_celsius,
                draw_watts=state.gpu_draw_watts,
                is_overheating=OVERHEATING in state.flags or THERMAL_SLOWDOWN in state.flags,
            )
            for peer in (host.rack_peers() if host else ())
            if peer.is_live
            and (state := state_of(peer))
            and state.temperature_max_celsius is not None
        }

    def _announce(
        self, incidents: list[Incident], previous: list[Assessment], snapshot: Snapshot
    ) -> None:
        """Add the new incidents and the changes of risk level to the cluster's events."""
        timeline = self._deps.timeline
        for incident in incidents:
            gpus = ",".join(map(str, incident.gpu_indices))
            top = incident.causes[0]
            text = f"GPU {gpus} {incident.symptom}: {top.evidence}"
            log.warning("gpu_slowdown", cause=str(top.cause), detail=text)
            code = EventCode.GPU_CAPPED if top.code in INTENDED_LIMITS else EventCode.GPU_SLOWED
            reason = EventMessage(text, code)
            timeline.add("rca", "rca", after=str(top.cause), reason=reason, jobs=incident.jobs)
        levels = {gpu.gpu_id: gpu.level for gpu in previous}
        for gpu in self._engine.assessments:
            before = levels.get(gpu.gpu_id, "unknown")
            if before != gpu.level and "unknown" not in (before, gpu.level):
                text = "; ".join([f"GPU {gpu.index} scores {gpu.risk_score}", *gpu.factors])
                if snapshot.ignored.covers(ConditionKind.GPU_FAULT, gpu.gpu_id):
                    text += "; its faults do not count, because ignore_conditions covers them"
                timeline.add("risk", gpu.gpu_id, before=before, after=gpu.level, reason=text)
