"""`CoolingController` carries out the policy's decisions. State changes are reported in every mode,
also while thermal control only observes. Keeping new jobs off a GPU needs no authorization by the
guardrails, because it affects no running job.
"""

from collections.abc import Callable, Iterable, Mapping

import structlog

from esnode.control.cooling.ignored_heat import without_ignored_heat
from esnode.control.cooling.policy import (
    SavedGpuThermalState,
    ThermalDecision,
    ThermalPolicy,
    ThermalSettings,
)
from esnode.model.codes import EventCode, EventMessage
from esnode.model.readings.snapshot import Snapshot
from esnode.model.readings.thermal_severity import thermal_sample
from esnode.telemetry.derive.inlet import inlet_celsius

log = structlog.get_logger("esnode.heat")


class ThermalMonitor:
    """Tracks the thermal state of this node's GPUs.

    `tick` turns each snapshot into `decisions`, which the cooling controller carries out and the
    migration policy reads. The scheduler asks this class which GPUs get no new jobs.
    """

    def __init__(
        self,
        why_cannot_act: Callable[[str], str],
        notify: Callable[[str], None],
        settings: ThermalSettings | None = None,
    ) -> None:
        """`why_cannot_act` returns why a controller cannot act; `notify` receives state changes."""
        self._policy = ThermalPolicy(settings)
        self._why_cannot_act = why_cannot_act
        self._notify = notify
        self._reported_states: dict[str, str] = {}
        """The last reported state of each GPU, such as ``hot``."""
        self.decisions: tuple[ThermalDecision, ...] = ()
        """One per GPU seen or restored from disk."""
        self.now: float | None = None
        """When `decisions` was computed; None before the first tick."""
        self._saved_states: tuple[SavedGpuThermalState, ...] = ()
        """Restored state that the first tick passes to the policy."""
        self._evacuated: set[str] = set()
        """GPUs that became hot enough to evacuate and have not recovered since."""

    def restore(self, states: Iterable[SavedGpuThermalState] | None) -> None:
        """Restore persisted state. None means that the state was lost."""
        if states is None:
            self._policy.record_state_loss()
        else:
            self._saved_states = tuple(states)
            self._evacuated = {state.gpu for state in self._saved_states}

    def tick(self, snapshot: Snapshot, now: float) -> None:
        """Update the thermal state from a snapshot."""
        self.now = now
        if self._saved_states:
            self._policy.restore(self._saved_states, now)
            self._saved_states = ()
        inlet = inlet_celsius(snapshot.ipmi)
        samples = [
            thermal_sample(
                gpu.reading, at_seconds=now - (gpu.age_seconds or 0.0), inlet_celsius=inlet
            )
            for gpu in snapshot.gpus
            if gpu.is_up and gpu.reading is not None
        ]
        self.decisions = tuple(
            without_ignored_heat(decision, snapshot.ignored)
            for decision in self._policy.update(samples, now)
        )
        # A GPU counts as evacuated from its drain until it accepts jobs again.
        self._evacuated = {
            decision.gpu
            for decision in self.decisions
            if decision.must_drain
            or (decision.gpu in self._evacuated and not decision.accepts_jobs)
        }

        # Report each change of a GPU's state.
        reason = self._why_cannot_act("thermal")
        for decision in self.decisions:
            before = self._reported_states.get(decision.gpu, "ok")
            self._reported_states[decision.gpu] = decision.state_name
            # A healthy GPU that loses or regains its reading is no thermal event.
            if decision.state_name != before and {decision.state_name, before} != {"ok", "unknown"}:
                suffix = f" (no action taken: {reason})" if reason else ""
                details = "; ".join(decision.details)
                log.warning(
                    "gpu_heat",
                    gpu=decision.gpu,
                    word=decision.state_name,
                    before=before,
                    detail=details,
                )
                state = "cooling down" if decision.is_cooling else decision.state_name
                text = f"GPU {decision.gpu} is {state}, was {before}: {details}{suffix}"
                is_ok = decision.state_name == "ok"
                code = EventCode.THERMAL_RECOVERED if is_ok else EventCode.THERMAL_CHANGED
                self._notify(EventMessage(text, code))

    def record_applied_limit(self, gpu: str, ceiling_watts: int | None) -> None:
        """Record the applied limit when it differs from the policy's target."""
        self._policy.record_applied_limit(gpu, ceiling_watts)

    def saved_states(self) -> tuple[SavedGpuThermalState, ...]:
        """Return the state to persist."""
        if self._saved_states or self.now is None:
            return self._saved_states  # the policy has not received them yet
        return self._policy.saved_states(self.now)

    def exclude(self, gpus: Iterable[str]) -> None:
        """A job is migrating off these GPUs: keep new jobs off the overheated ones for a while."""
        for gpu in self._evacuated.intersection(gpus):
            self._policy.exclude(gpu, self.now or 0.0)

    def excluded_gpus(self) -> Mapping[str, str]:
        """GPUs that get no new jobs, with the reason.

        The thermal controller excludes every warm GPU. The migration controller alone excludes
        only the GPUs that it evacuates.
        """
        reasons = {
            state.gpu: f"heat level was {state.level} before the restart"
            for state in self._saved_states
        }
        for decision in self.decisions:
            if not decision.accepts_jobs:
                reasons[decision.gpu] = decision.exclusion_reason
        if not self._why_cannot_act("thermal"):
            return reasons
        if not self._why_cannot_act("migration"):
            return {gpu: reason for gpu, reason in reasons.items() if gpu in self._evacuated}
        return {}
