"""Records the rack's draw during temporary limits, so that compliance can be shown afterwards.

Every node of the rack records what it sees, in `STATE_DIR/power/limits/ID-START.json`. A row or
other domain has a recorder of its own; its limits name nothing else, so file names do not collide.

A *temporary limit* lowers a power budget for a period, and the caps *ramp* down before it starts.
The *baseline* is the draw in the minutes before that, against which the shed energy is measured.
"""

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
import structlog
import trio

from cluster.base.files import atomic_write
from cluster.power.domain_ids import domain_argument, domain_kind, is_rack_domain
from cluster.power.feeds import FALLBACK_ID
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.limit_schedule import RackLimit, Window, current_window
from cluster.power.units import PowerDomainId
from cluster.status.conditions import Condition, ConditionKind
from esnode.base.beat import next_snapshot
from esnode.base.text import watts_text
from esnode.base.thread_pools import thread_pool
from esnode.base.times import utc_text
from esnode.model.codes import EventCode, EventMessage
from esnode.model.domain_draw import complete_watts
from esnode.power.curtailment.occurrence import MinuteMean, Occurrence, Point
from esnode.power.node.controller import PowerController
from esnode.power.node.view import observable_configs, power_status_of, rack_draw_of
from esnode.power.report.domain.members import scoped_to
from esnode.power.report.status_limits import (
    check_caps_within_limit,
    check_draw_within_limit,
    describe_limit,
)
from esnode.power.report.status_rack import describe_domain, draw_of

if TYPE_CHECKING:
    from esnode.model.documents.limits import LimitInForce

_log = structlog.get_logger("esnode.power")

_BASELINE_STEP_SECONDS = 5
_BASELINE_SAMPLES = 60
_MARGIN_SECONDS = 30
"""The record begins before the caps are lowered, and ends after they have recovered."""
_CONTEXT_SAMPLES = 6
"""The baseline samples that begin an occurrence's chart."""
_WRITE_SECONDS = 10.0
_UNMET_SECONDS = 10.0
"""An immediate limit takes a few seconds to settle."""
_FILES_MAX = 200
_SOURCES = ("", "rack meter", "node meters", "estimate")
"""The sources of a draw, weakest last."""


class LimitRecorder:
    """Samples the rack once a second during a limit, and keeps a baseline between limits.

    Each occurrence of a limit has one `Occurrence` record, which is *open* from shortly before its
    ramp until shortly after its end. The rack's recorder also drives one nested recorder for each
    domain above the rack, and writes their records too.
    """

    def __init__(
        self,
        power: PowerController,
        emit: Callable[[str], None],
        domain_id: PowerDomainId | None = None,
    ) -> None:
        """Record one domain above the rack or, by default, the rack and all those domains."""
        self._domain_id = domain_id
        self._nested: dict[PowerDomainId, LimitRecorder] = {}
        self._power = power
        self._emit = emit
        self._folder = power.deps.ledger_store.folder / "limits"
        self._baseline: deque[Point] = deque(maxlen=_BASELINE_SAMPLES)
        self._open: dict[str, Occurrence] = {}
        """By file name, without the suffix."""
        self._means: dict[str, MinuteMean] = {}
        self._phases: dict[str, str] = {}
        """The last announced phase of each limit, by ID."""
        self._in_force: LimitInForce | None = None
        self._met_seconds = 0.0
        """When the limit in force was last not known to be unmet."""

    async def run(self) -> None:
        """Sample and persist until cancelled."""
        clock = self._power.deps.clock
        written_seconds = 0.0
        unwritten: dict[str, Occurrence] = {}
        while True:
            await next_snapshot(1.0)
            before = self._all_open()
            milestones = _milestones(before)
            for domain_id in self._power.deps.rack_state.domain_configs:
                if not is_rack_domain(domain_id) and domain_id not in self._nested:
                    self._nested[domain_id] = LimitRecorder(self._power, self._emit, domain_id)
            for recorder in (self, *self._nested.values()):
                await recorder._sample(self.unix_seconds())
            after = self._all_open()
            # Persist at once when a record opens, closes or first meets its limit, and otherwise
            # periodically. `before` contributes the records that have just closed.
            is_due = milestones != _milestones(after) or clock() - written_seconds >= _WRITE_SECONDS
            if is_due and (changed := unwritten | before | after):
                written_seconds = clock()
                files = {name: msgspec.json.encode(record) for name, record in changed.items()}
                try:
                    await trio.to_thread.run_sync(
                        self._write, files, abandon_on_cancel=True, limiter=thread_pool(__name__)
                    )
                except OSError as error:  # sampling goes on, and the next write catches up
                    if not unwritten:
                        _log.warning("limit_record_not_written", detail=str(error))
                    unwritten = dict(list(changed.items())[-_FILES_MAX:])
                else:
                    unwritten = {}

    def unix_seconds(self) -> float:
        """Return the time by which this node judges limits."""
        return self._power.deps.rack_state.limit_clock.unix_seconds()

    def _all_open(self) -> dict[str, Occurrence]:
        recorders = (self, *self._nested.values())
        return {name: record for recorder in recorders for name, record in recorder._open.items()}

    def conditions(self) -> Iterator[Condition]:
        """Yield each limit in force, and whether its domain fails to meet it."""
        for recorder in self._nested.values():
            yield from recorder.conditions()
        if (limit := self._in_force) is None or limit["id"] == FALLBACK_ID:
            return
        noun = domain_kind(self._domain_id) if self._domain_id else "rack"
        text = f"temporary limit {limit['id']} of {watts_text(limit['watts'])}"
        if self._power.deps.clock() - self._met_seconds > _UNMET_SECONDS:
            message = f"The {noun} does not meet {text}: {limit['cause']}"
            yield Condition.of(ConditionKind.POWER_LIMIT_UNMET, message, limit["id"])
        yield Condition.of(
            ConditionKind.POWER_LIMIT, f"The {noun} has {text} in force", limit["id"]
        )

    async def occurrences(self, limit_id: str) -> list[Occurrence]:
        """Return the records of a limit, oldest first."""
        stored = await trio.to_thread.run_sync(
            self._read, f"{limit_id}-*", abandon_on_cancel=True, limiter=thread_pool(__name__)
        )
        records = (stored | self._all_open()).items()
        return [record for _, record in sorted(records) if record.id == limit_id]

    async def _sample(self, now: float) -> None:
        """Take one sample: for the open records during a limit, or else for the baseline."""
        deps = self._power.deps
        config = deps.rack_state.rack_config
        limits = deps.rack_state.limits
        if self._domain_id is not None:
            config = observable_configs(self._power).get(self._domain_id)
            limits = deps.rack_state.domain_limits.get(self._domain_id, ())
        due = [] if config is None else list(_due_limits(limits, now))

        # `_met_seconds` is the last time at which no limit was known to be unmet.
        if self._in_force is None or self._in_force["is_met"] is not False:
            self._met_seconds = deps.clock()
        previous = self._open
        self._in_force = None
        if not due:
            self._open = {}
        if config is not None:
            # A limit that was lifted ends now.
            limit_ids = {rack_limit.limit.id for rack_limit in limits}
            for record in previous.values():
                if record.id not in limit_ids:
                    record.end_unix_seconds = min(record.end_unix_seconds, int(now))

        # Outside a limit, only the baseline is sampled, and less often.
        if config is None or not (due or int(now) % _BASELINE_STEP_SECONDS == 0):
            return
        draw, source = self._draw(config)
        if not due:
            self._phases = {}
            if draw is not None:
                self._baseline.append(Point(int(now), config.budget_watts, draw))
            return

        # Add the sample to the record of each limit that is due.
        status = scoped_to(power_status_of(self._power), config)
        domain = describe_domain(status, config.domain_id)
        self._in_force = domain.get("limit")
        current = {}
        for rack_limit, window in due:
            name = f"{rack_limit.limit.id}-{window.start}"
            record = previous.get(name) or await self._open_record(name, rack_limit, window, config)
            record.end_unix_seconds = window.end
            # A record names the weakest source that any of its samples had.
            record.draw_source = max(record.draw_source, source, key=_SOURCES.index)
            level = rack_limit.level_watts(config.budget_watts, now, now)
            _, cause = check_caps_within_limit(
                record.limit_watts, config, domain, status.limit_compliance
            )
            mean = None
            if record.is_mean:
                if cause:  # high caps break a limit on the mean only if the draw does too
                    _, cause = check_draw_within_limit(record.limit_watts, domain, draw)
                mean = self._means.setdefault(name, MinuteMean()).add(record, now, draw)
            record.add(now, config.budget_watts if level is None else level, draw, cause, mean)
            current[name] = record
            self._announce(rack_limit, record, now)

        # Drop the state of the occurrences that are over.
        self._open = current
        self._means = {name: mean for name, mean in self._means.items() if name in current}
        self._phases = {
            limit_id: self._phases[limit_id]
            for limit_id in (rack_limit.limit.id for rack_limit, _ in due)
        }

    def _draw(self, config: DomainConfig) -> tuple[int | None, str]:
        """Return the domain's draw and its source."""
        if self._domain_id is not None:
            status = scoped_to(power_status_of(self._power), config)
            draw = draw_of(status, config)
        else:
            draw = rack_draw_of(self._power, config)
        watts = complete_watts(draw)
        return watts, "" if watts is None else draw["source"] or ""

    async def _open_record(
        self, name: str, rack_limit: RackLimit, window: Window, config: DomainConfig
    ) -> Occurrence:
        """Continue the record from before a restart, or start one."""
        stored = await trio.to_thread.run_sync(
            self._read, name, abandon_on_cancel=True, limiter=thread_pool(__name__)
        )
        if name in stored:
            described = describe_limit(rack_limit.limit, self.unix_seconds())
            self._phases[rack_limit.limit.id] = described["state"]
            return stored[name]
        draws = [point.draw_watts or 0 for point in self._baseline]
        record = Occurrence(
            id=rack_limit.limit.id,
            rack=domain_argument(config.domain_id),
            start_unix_seconds=window.start,
            end_unix_seconds=window.end,
            limit_watts=min(rack_limit.watts, config.budget_watts),
            is_announced=window.start > rack_limit.limit.written_unix_seconds,
            is_mean=rack_limit.limit.terms.is_mean,
            baseline_watts=sum(draws) // len(draws) if draws else None,
        )
        since = self.unix_seconds() - _CONTEXT_SAMPLES * _BASELINE_STEP_SECONDS
        record.prepend([point for point in self._baseline if point.unix_seconds >= since])
        return record

    def _announce(self, rack_limit: RackLimit, record: Occurrence, now: float) -> None:
        """Put the start and end of an occurrence on the timeline."""
        is_active = record.start_unix_seconds <= now <= record.end_unix_seconds
        phase = "active" if is_active else ""
        before = self._phases.get(record.id)
        self._phases[record.id] = phase
        domain = self._domain_id or f"rack {record.rack}"
        name = f"temporary limit {record.id} of {domain}"
        change = f"{record.id} {record.rack}"
        if is_active and before != phase:
            until = utc_text(record.end_unix_seconds)
            text = (
                f"{name} began: {watts_text(rack_limit.watts)} until {until} "
                f"({rack_limit.limit.terms.reason})"
            )
            self._emit(EventMessage(text, EventCode.LIMIT_BEGAN, change))
        elif before == "active" and not is_active:
            self._emit(EventMessage(f"{name} ended", EventCode.LIMIT_ENDED, change))

    def _read(self, pattern: str) -> dict[str, Occurrence]:
        """Read the matching records, skipping damaged ones: peers have their own."""
        records = {}
        for path in self._folder.glob(f"{pattern}.json"):
            with suppress(OSError, msgspec.DecodeError):
                records[path.stem] = msgspec.json.decode(path.read_bytes(), type=Occurrence)
        return records

    def _write(self, files: dict[str, bytes]) -> None:
        """Write these records, and delete the oldest of the others."""
        self._folder.mkdir(mode=0o700, exist_ok=True)
        for name, content in files.items():
            atomic_write(self._folder / f"{name}.json", content)
        others = [path for path in self._folder.glob("*.json") if path.stem not in files]
        for path in sorted(others, key=_start_of, reverse=True)[_FILES_MAX:]:
            path.unlink()


def _milestones(records: dict[str, Occurrence]) -> dict[str, tuple[float | None, float | None]]:
    """Return when each limit was first met. A restart that lost this would record a later time."""
    return {
        name: (record.enforced_after_seconds, record.complied_after_seconds)
        for name, record in records.items()
    }


def _start_of(path: Path) -> str:
    _, _, start = path.stem.partition("-")
    return start


def _due_limits(limits: tuple[RackLimit, ...], now: float) -> Iterator[tuple[RackLimit, Window]]:
    """Yield the signed limits that must be recorded now, each with its occurrence."""
    for rack_limit in limits:
        limit = rack_limit.limit
        if limit.id == FALLBACK_ID:
            continue
        window = current_window(limit, now - _MARGIN_SECONDS)
        if window and now >= window.start - limit.terms.ramp_seconds - _MARGIN_SECONDS:
            yield rack_limit, window
