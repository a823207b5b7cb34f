"""Runs one calibration at a time, and restores the limits however it ends.

A *calibration* steps the GPUs of a drained node between their highest and lowest limits, to measure
the figures that power capping needs. The *arbiter* sets each GPU to the lowest of the upper bounds,
or *claims*, that the agent's controllers have put on it.

The client runs the load and renews a lease. Limits are claims on the arbiter, so they never exceed
the node's cap or the limits found at the start. Those are persisted before the first write.
"""

import secrets
from collections.abc import Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import structlog
import trio

from cluster.base.structs import dataclass, replace
from esnode.base.state_file import StateFile
from esnode.control.claimed_limits import ClaimedLimits
from esnode.control.executor import ActionExecutor
from esnode.control.guardrails.rules import EVERYTHING
from esnode.control.polling import wait_for
from esnode.federation.peers import PeerAccess
from esnode.jobs.cluster.service import why_closed
from esnode.jobs.manager import WorkloadManager
from esnode.model.job_states import LIVE_PHASES
from esnode.power.calibration import CalibrationError
from esnode.power.enforce.cap_writer import CapWriter
from esnode.power.node.controller import PowerController
from esnode.power.plan.arbiter import ClaimSource

if TYPE_CHECKING:  # imported on first use, because most agents never calibrate
    from esnode.power.calibration.analysis import Result
    from esnode.power.calibration.experiment import Experiment
    from esnode.power.calibration.self_test import SelfTest

log = structlog.get_logger("esnode.control")

PAUSED = "control is paused; run `esnode control resume`"
LEASE_SECONDS = 10.0
"""A run ends if its client has not renewed it for this long."""
POLL_SECONDS = 0.25
FIRST_READINGS_SECONDS = 3.0
"""How long a request waits for the GPUs' first readings. The client gives up after 5 s."""
BUSY_RATIO = 0.1
"""A GPU above this utilization is in use, and blocks the start of a calibration."""


@dataclass(slots=True, kw_only=True, eq=False)
class Run:
    """One calibration. It has ended once `result` or `error` is set."""

    id: str
    user: str
    experiment: Experiment
    margin_ratio: float
    renewed_seconds: float
    result: Result | None = None
    error: str = ""
    self_test: SelfTest | None = None
    """The experiment, if it is a self-test."""


class Calibrator:
    """The calibration controller of an agent.

    The API calls `start` and `renew`. `run` carries out each request: it persists the original
    limits, runs the experiment while it watches for reasons to stop, and restores the limits.
    """

    def __init__(
        self,
        power: PowerController,
        work: WorkloadManager,
        peers: PeerAccess,
        executor: ActionExecutor,
        state_folder: Path,
    ) -> None:
        self._power = power
        self._work = work
        self._peers = peers
        self._executor = executor
        self._clock = power.now
        self._limits = ClaimedLimits(power, ClaimSource.CALIBRATION, "power calibration")
        self._file = StateFile(state_folder / "calibration.json", dict[str, int])
        self._state_folder = state_folder
        self._run: Run | None = None
        self._requested = trio.Event()
        self.is_active = False
        """A calibration is running, or its limits are not restored yet."""
        self.restore_blocker = ""
        """Why the limits cannot be restored now."""

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Undo a calibration that a crash interrupted, then serve requests."""
        if self._run is not None and self._run.result is None:  # restarted after an exception
            self._run.error = self._run.error or "internal error; see `esnode status`"
        for gpu, original_watts in (await self._file.load()).items():
            self._limits.resume(gpu, original_watts, original_watts)
            self.is_active = True
        self._limits.report_damaged_file(self._file.damaged_copy)
        task_status.started()
        while True:
            await self._restore()
            await self._requested.wait()
            self._requested = trio.Event()
            assert self._run is not None
            await self._calibrate(self._run)

    @property
    def has_node_meter(self) -> bool:
        """Whether anything measures the whole node's draw."""
        snapshot = self._work.snapshot
        meter = snapshot and (snapshot.power.lagging or snapshot.power.node)
        return bool(meter and not meter.is_estimated)

    async def wait_for_gpus(self) -> None:
        """Wait briefly for the first readings, because a calibration often follows a restart."""
        await wait_for(self._has_read_gpus, FIRST_READINGS_SECONDS)

    def check(self) -> CapWriter:
        """Return the cap writer if a calibration can start; otherwise raise `CalibrationError`."""
        if blocker := self.restore_blocker:
            raise CalibrationError(f"the last calibration's limits are not restored: {blocker}")
        if self.is_active:
            raise CalibrationError("another calibration is running or restoring limits; wait")
        for reason in (*self._stop_reasons(), *self._busy_gpus(), *self._limited_gpus()):
            raise CalibrationError(reason)
        assert isinstance(self._power.hardware, CapWriter)
        return self._power.hardware

    def start(
        self, user: str, *, hold_seconds: float, margin_ratio: float, is_self_test: bool = False
    ) -> Run:
        """Start a calibration, or raise `CalibrationError`."""
        from esnode.power.calibration.experiment import Experiment
        from esnode.power.calibration.self_test import SelfTest, sync_file

        sync = partial(sync_file, self._state_folder)
        make_experiment = partial(SelfTest, sync=sync) if is_self_test else Experiment
        experiment = make_experiment(
            self.check(),
            set_limits=self._set_limits,
            snapshot=lambda: self._work.snapshot,
            clock=self._clock,
            hold_seconds=hold_seconds,
        )
        self_test = experiment if isinstance(experiment, SelfTest) else None
        if self_test:
            self_test.readings.speed_curve = self._power.settings.speed_curve
        self._run = Run(
            self_test=self_test,
            id=secrets.token_hex(8),
            user=user,
            experiment=experiment,
            margin_ratio=margin_ratio,
            renewed_seconds=self._clock(),
        )
        self.is_active = True
        self._requested.set()
        return self._run

    def renew(self, run_id: str, *, cancels: bool) -> Run:
        """Renew a run's lease, or cancel the run."""
        run = self._run
        if run is None or run.id != run_id:
            raise CalibrationError("the agent restarted; run the calibration again")
        run.renewed_seconds = self._clock()
        if cancels and run.result is None:
            run.error = run.error or "cancelled"
        return run

    async def _calibrate(self, run: Run) -> None:
        """Measure until there is a result, the lease expires, or a reason to stop appears."""
        await self._executor.audit_event(f"power calibration started by {run.user}")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._measure, run)
            while run.result is None and not run.error:
                is_abandoned = self._clock() - run.renewed_seconds > LEASE_SECONDS
                expired = "the command stopped responding" if is_abandoned else ""
                run.error = next(self._stop_reasons(), expired)
                await trio.sleep(POLL_SECONDS)
            nursery.cancel_scope.cancel()
        self._power.uncapped_draws.forget_when_idle()
        await self._executor.audit_event(f"power calibration ended: {run.error or 'complete'}")

    async def _measure(self, run: Run) -> None:
        from esnode.power.calibration.analysis import analyze, lowest_limits

        experiment = run.experiment
        try:
            await self._save_originals(lowest_limits(experiment.parts))
            steps = await experiment.run()
            tracker = self._power.demand_estimator.tracker
            meter = experiment.allow_for_meter_delay(steps, tracker)
            if await experiment.repeat_for_late_meter(steps):
                meter = experiment.allow_for_meter_delay(steps, tracker)
            analyze_steps = partial(
                analyze, steps, experiment.parts, experiment.efficiency, run.margin_ratio
            )
            result = await trio.to_thread.run_sync(analyze_steps)
            if full_load := await experiment.hold_full_load(result):
                result = await trio.to_thread.run_sync(analyze_steps, full_load)
            if run.self_test:
                await run.self_test.run_phases(result.measured.settle_seconds)
            run.result = replace(result, node_meter=meter)
            self._replace_learned_reserve(result)
        except CalibrationError as error:
            run.error = str(error)
        except Exception:  # odd readings must not stop the agent while the limits are lowered
            log.exception("calibration_failed")
            run.error = "internal error; see the agent's log, and report this as a bug"

    def _replace_learned_reserve(self, result: Result) -> None:
        """Let a measurement under full load overrule a higher learned reserve."""
        writer = self._power.limits.writer
        rest_watts = result.measured.rest_watts
        if writer and rest_watts is not None and not result.is_rest_understated:
            writer.devices.node_chassis.limit_learned_reserve(rest_watts)

    async def _save_originals(self, gpus: Mapping[str, int]) -> None:
        """Claim each GPU at its present limit, and persist that before any limit is lowered."""
        try:
            for gpu in gpus:
                if (watts := await self._limits.poll(gpu)) is None:
                    raise CalibrationError(f"cannot read the power limit of {gpu}")
                self._limits.claim(gpu, watts, watts)
            if not await self._file.save(dict(self._limits.original_watts)):
                raise CalibrationError(self._file.error)
        except BaseException:
            for gpu in gpus:
                self._limits.forget(gpu)
            raise

    async def _set_limits(self, limits: Mapping[str, int]) -> None:
        for gpu, watts in limits.items():
            self._limits.claim(gpu, watts, self._limits.original_watts[gpu])
        with trio.CancelScope(shield=True):  # an abandoned write could land after the restore
            await self._limits.write()

    async def _restore(self) -> None:
        """Return to the original limits. A pause never raises a limit, so it delays this."""
        while self._limits.claims:
            self._forget_removed_gpus()
            if self._executor.guardrails.pause_of(EVERYTHING):
                self.restore_blocker = PAUSED
                for gpu in self._limits.claims:
                    self._limits.freeze(gpu)
            else:
                for gpu in self._limits.claims:
                    self._limits.update_target(gpu, None)
                await self._limits.write()
                self.restore_blocker = next(self._restore_failures(), "")
            await trio.sleep(POLL_SECONDS)
        self.restore_blocker = ""
        await self._limits.write()  # withdraws the claims
        await self._file.save({})
        self.is_active = self._requested.is_set()

    def _forget_removed_gpus(self) -> None:
        """Give up on GPUs that were replaced while the agent was down."""
        writer = self._power.hardware
        if not isinstance(writer, CapWriter) or self._limits.node_error() or writer.is_any_missing:
            return  # a GPU that is not listed now may still be there
        for gpu in self._limits.claims:
            if self._limits.gpu_error(gpu):
                self._limits.forget(gpu)

    def _restore_failures(self) -> Iterator[str]:
        for gpu in self._limits.claims:
            if reason := self._limits.node_error() or self._limits.refusal(gpu):
                yield f"{gpu}: {reason}; the agent keeps trying"

    def _stop_reasons(self) -> Iterator[str]:
        """Yield the reasons why a calibration may neither start nor continue."""
        power = self._power
        local_node = self._peers.own()
        # Without a way to write limits, none of the other reasons matters.
        if (reason := self._limits.node_error()) or not isinstance(power.hardware, CapWriter):
            if power.settings.is_observing:
                reason += '; set power_control = "enforce" and restart the agent'
            yield reason
            return
        if power.are_gpus_released():
            yield "the GPUs are released; run `esnode release --resume`"
        if self._executor.guardrails.pause_of(EVERYTHING):
            yield PAUSED
        if not power.gate.is_open:
            yield f"the power gate is closed: {power.gate.reason}"
        # `why_closed` is empty while the node accepts jobs.
        if local_node is not None and not why_closed(self._peers):
            yield f"this node is not drained; run `esnode cluster drain {local_node.name}`"
        for job in self._work.job_table.held(*LIVE_PHASES):
            yield f"job {job.name or job.id} is running; stop or migrate it"
        yield from power.hardware.devices.unbounded
        for source in sorted(power.hardware.devices.claim_sources - {ClaimSource.CALIBRATION}):
            yield f"a {source.text} power limit is in force; see `esnode power status --gpus`"

    def _has_read_gpus(self) -> bool:
        """Whether the first read of every GPU has ended, with a reading or with an error."""
        gpus = self._work.snapshot.gpus if self._work.snapshot else ()
        return bool(gpus) and all(gpu.is_up is not None for gpu in gpus)

    def _busy_gpus(self) -> Iterator[str]:
        snapshot = self._work.snapshot
        if snapshot is None or not self._has_read_gpus():
            yield "the agent has not read its GPUs yet; retry"
            return
        for gpu in snapshot.gpus:
            if gpu.reading is None:
                yield f"{gpu.uuid} cannot be read: {gpu.reason}"
            elif (gpu.reading.utilization_ratio or 0.0) > BUSY_RATIO or gpu.reading.work_processes:
                yield f"GPU {gpu.index} is in use; stop its workload, then retry"

    def _limited_gpus(self) -> Iterator[str]:
        """Yield the GPUs with no room to step down. Only under a cap do limits rise with load."""
        from esnode.power.calibration.analysis import lowest_limits
        from esnode.power.calibration.experiment import LOADED_RATIO

        writer = self._power.hardware
        snapshot = self._work.snapshot
        if not (snapshot and isinstance(writer, CapWriter)) or writer.devices.cap_watts is not None:
            return
        lowest = lowest_limits(writer.devices.parts())
        for gpu in snapshot.gpus:
            needed = LOADED_RATIO * lowest.get(gpu.uuid, 0)
            watts = gpu.reading.power_limit_enforced_watts if gpu.reading else None
            if watts is not None and watts < needed:
                yield (
                    f"GPU {gpu.index} is limited to {watts:.0f} W, and calibration never raises "
                    f"a limit; raise it above {needed:.0f} W, ideally to its default"
                )
