"""The demand record: the few series from which `power capacity` and `report` predict.

*Demand* is the power that a node's work draws or would draw. Each GPU's draw, power limit and job
are recorded, so that those commands can estimate the effect of a power budget. In *shadow mode*
(`power_control = "observe"`) the agent sets no limits, and the record shows what the budget would
have cost.

The record is a second metrics history, kept in the state directory. It shares the format, the size
and age limits, and the recovery of `Recorder`.
"""

from collections.abc import Callable, Iterator
from pathlib import Path

from cluster.base.structs import replace
from cluster.power.limit_schedule import levels
from esnode.config import Config
from esnode.insights.history.recorder import Recorder
from esnode.insights.history.series import series_key
from esnode.model.documents.verdict import RackVerdict
from esnode.model.readings.clock_causes import is_power_throttled
from esnode.model.readings.gpu import SW_POWER_CAP
from esnode.model.readings.snapshot import Snapshot
from esnode.power.forecast import record
from esnode.power.node.controller import PowerController

FOLDER = "demand"
_INTERVAL_SECONDS_MIN = 5.0
_DISK_MIB_MAX = 128


class DemandRecorder(Recorder):
    """Records while the node is in shadow mode, or its rack has a budget."""

    def __init__(
        self,
        state_folder: Path,
        config: Config,
        power: PowerController,
        latest: Callable[[], tuple[float, Snapshot]],
        verdict: Callable[[], RackVerdict | None] = lambda: None,
        cap_watts: Callable[[], float | None] = lambda: None,
    ) -> None:
        """`latest` returns the Unix time and snapshot of the newest tick.

        `verdict` returns the rack's present draw, caps and peak limit, if they are known.
        `cap_watts` returns the node's confirmed cap.
        """
        limits = replace(
            config,
            scrape_interval=max(_INTERVAL_SECONDS_MIN, config.scrape_interval),
            local_tsdb_retention_hours=24 * config.power_demand_retention_days,
            local_tsdb_max_disk_mb=_DISK_MIB_MAX,
        )
        super().__init__(state_folder / FOLDER, limits, lambda: self._exposition(*latest()))
        self._verdict = verdict
        self._cap_watts = cap_watts
        self._power = power
        self._is_observing = config.power_control == "observe"

    def observe(self, snapshot: Snapshot) -> None:
        """Wake the writer if a sample is due. In shadow mode, a failed write is an alarm."""
        if self._is_observing or self._power.rack_state.rack_config is not None:
            super().observe(snapshot)
        if self._is_observing and (error := self.stats().error):
            self._power.raise_ongoing_alarm(f"demand is not being recorded: {error}")

    def _exposition(self, unix_seconds: float, snapshot: Snapshot) -> tuple[float, bytes]:
        samples = (*self._rack_samples(unix_seconds), *_node_samples(snapshot))
        samples += ((record.NODE_CAP, self._cap_watts()),)
        # Whole watts compress far better.
        lines = (f"{key} {value:.0f}\n" for key, value in samples if value is not None)
        return unix_seconds, "".join(lines).encode()

    def _rack_samples(self, now: float) -> Iterator[tuple[str, float | None]]:
        yield record.OBSERVING, self._is_observing
        if (config := self._power.rack_state.rack_config) is not None:
            limits = levels(self._power.rack_state.limits, config.budget_watts, now, now)
            yield record.BUDGET, min([config.budget_watts, *limits.values()])
        if verdict := self._verdict():
            draw_watts = verdict["draw_watts"] if verdict["is_draw_complete"] else None
            yield record.RACK_DRAW, draw_watts
            yield record.RACK_ESTIMATED, verdict["is_draw_estimated"] or None
            yield record.RACK_CAPS, verdict["caps_watts"]
            yield record.RACK_PEAK, verdict["peak_watts"]


def _node_samples(snapshot: Snapshot) -> Iterator[tuple[str, float | None]]:
    if (node := snapshot.power.node) is not None:
        name = record.NODE_ESTIMATE if node.is_estimated else record.NODE_DRAW
        yield name, node.power_watts
    node_key = min((gpu.uuid for gpu in snapshot.gpus), default="")
    jobs = {
        job.uuid: checksum
        for job in snapshot.gpu_jobs.jobs
        if (checksum := record.job_checksum(node_key, job.kind, job.job_id, job.pod))
    }
    for gpu in snapshot.gpus:
        if (reading := gpu.reading) is None:
            continue
        labels = {"uuid": gpu.uuid}
        yield series_key(record.DRAW, labels), reading.power_watts
        yield series_key(record.LIMIT, labels), reading.power_limit_enforced_watts
        if (is_throttled := is_power_throttled(reading)) is not None:
            key = series_key(record.THROTTLE, {**labels, "reason": SW_POWER_CAP})
            yield key, is_throttled
        yield series_key(record.JOB, labels), jobs.get(gpu.uuid)
