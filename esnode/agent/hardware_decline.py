"""Reports hardware that works worse than it should, or whose errors keep rising.

Where the hardware tells what to expect, a fault shows from the first reading. Any other part is
compared with its own best in this boot, so a narrow slot or an unused port raises nothing.
A GPU's links are also compared with earlier boots, as long as the same GPUs are in the same slots.

Some BMCs rate an empty fan header like a dead fan (netdata/netdata, pull request 4141). So a fan is
a fault only if it has been seen to turn, in any boot.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from dataclasses import field
from pathlib import Path

import trio

from cluster.base.structs import dataclass
from cluster.status.conditions import Condition, ConditionKind
from esnode.base.state_file import StateFile
from esnode.model.readings.snapshot import Snapshot
from esnode.telemetry.part_health import ROTATION, ErrorCount, Level, Part, gpu_layout, part_figures

LASTING_SECONDS = 60.0
_CHECK_SECONDS = 5.0
_STEP_SECONDS_MAX = 15.0
"""One reading after a pause of the agent does not show that a fault has lasted."""
_MINUTE_SECONDS = 60.0
_WINDOW_MINUTES = 10
_BAD_MINUTES_MIN = 3
_RETRY_SECONDS = 30.0
_LAYOUTS_MAX = 24
"""A driver that starts slowly shows several partial layouts, which must not displace the whole."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _StoredLevels:
    boot_id: str = ""
    best: dict[str, float] = field(default_factory=dict)
    turned_fans: tuple[str, ...] = ()
    """The keys of the fans that have turned, in this boot or an earlier one."""
    gpu_best: dict[str, dict[str, float]] = field(default_factory=dict)
    """By `gpu_layout`, the most recent last: the best levels of the GPUs' links in any boot."""


@dataclass(slots=True, kw_only=True)
class _Decline:
    part: Part
    seen_at_seconds: float
    text: str = ""
    """Empty until the decline has lasted."""
    seconds: float = 0.0
    """For how long the part has been seen to be worse."""


@dataclass(slots=True, kw_only=True)
class _ErrorHistory:
    total: int
    at_seconds: float
    bad_minutes: deque[bool] = field(default_factory=lambda: deque(maxlen=_WINDOW_MINUTES))


def _is_fan(key: str) -> bool:
    return key.endswith(f" {ROTATION}")


class DeclineMonitor:
    """Keeps the best level of each part in this boot, also across restarts of the agent."""

    def __init__(self, state_folder: Path, read_boot_id: Callable[[], str]) -> None:
        self._file = StateFile(state_folder / "hardware-levels.json", _StoredLevels)
        self._read_boot_id = read_boot_id
        self._best: dict[str, float] = {}
        self._gpu_best: dict[str, dict[str, float]] = {}
        self._layout: str | None = None
        self._turned_fans: set[str] = set()
        self._declines: dict[str, _Decline] = {}
        self._errors: dict[str, _ErrorHistory] = {}
        self._checked_at_seconds = -_CHECK_SECONDS
        self._changed = trio.Event()

    async def run(self) -> None:
        """Restore the best levels, and store each change until cancelled."""
        stored = await self._file.load()
        boot_id = await trio.to_thread.run_sync(self._read_boot_id)
        # Agents before 0.11.0 store only the levels.
        self._turned_fans.update(stored.turned_fans, filter(_is_fan, stored.best))
        self._gpu_best = stored.gpu_best | {
            layout: best | stored.gpu_best.get(layout, {})
            for layout, best in self._gpu_best.items()
        }
        if stored.boot_id == boot_id:
            for key, value in stored.best.items():
                self._best[key] = max(value, self._best.get(key, value))
        while True:
            await self._changed.wait()
            self._changed = trio.Event()
            levels = _StoredLevels(
                boot_id=boot_id,
                best=dict(self._best),
                turned_fans=tuple(sorted(self._turned_fans)),
                gpu_best={layout: dict(best) for layout, best in self._gpu_best.items()},
            )
            if not await self._file.save(levels):
                await trio.sleep(_RETRY_SECONDS)
                self._changed.set()

    def observe(self, snapshot: Snapshot) -> None:
        """Compare each part with its past."""
        now = snapshot.taken_at_seconds
        elapsed_seconds = now - self._checked_at_seconds
        if elapsed_seconds < _CHECK_SECONDS:
            return
        self._checked_at_seconds = now
        # A missed reading of one GPU must not end the condition of another.
        self._layout = gpu_layout(snapshot) or self._layout
        for figure in part_figures(snapshot):
            key = f"{figure.part.subject} {figure.what}"
            if decline := self._declines.get(key):
                decline.seen_at_seconds = now
            if isinstance(figure, Level):
                self._compare(key, figure, now, min(elapsed_seconds, _STEP_SECONDS_MAX))
            else:
                self._count(key, figure, now)
        # A missed reading ends no condition, but a part's removal does.
        self._declines = {
            key: decline
            for key, decline in self._declines.items()
            if now - decline.seen_at_seconds < LASTING_SECONDS
        }

    def conditions(self) -> Iterator[Condition]:
        """Yield one condition for each degraded part."""
        texts: dict[Part, list[str]] = defaultdict(list)
        for key, decline in self._declines.items():
            if not decline.text:
                continue
            part = decline.part
            if _is_fan(key) and key not in self._turned_fans:
                message = f"{part.name}: the fan has never been seen to turn; it is dead or absent"
                yield Condition.of(ConditionKind.FAN_ABSENT, message, part.subject)
            else:
                texts[part].append(decline.text)
        for part, findings in texts.items():
            message = f"{part.name}: {', '.join(findings)}"
            yield Condition.of(ConditionKind.HARDWARE_DEGRADED, message, part.subject)

    def _compare(self, key: str, level: Level, now: float, elapsed_seconds: float) -> None:
        value = level.value or 0.0
        if value and _is_fan(key):
            self._turned_fans.add(key)
        best = self._best.get(key, 0.0)
        if value != best and (level.value is None or value > best):
            best = self._best[key] = value
            self._changed.set()
        earlier = self._best_of_all_boots(key, value) if level.earlier_template else 0.0
        expected = max(best, level.expected, earlier)
        if level.value is None or value >= expected:
            self._declines.pop(key, None)
        elif level.is_conclusive:
            decline = self._declines.setdefault(key, _Decline(part=level.part, seen_at_seconds=now))
            decline.seconds += elapsed_seconds
            if decline.seconds > LASTING_SECONDS:
                template = level.template
                if earlier > max(best, level.expected):
                    template = level.earlier_template
                elif expected > best and level.expected_template:
                    template = level.expected_template
                decline.text = template.format(what=level.what, value=value, best=expected)

    def _best_of_all_boots(self, key: str, value: float) -> float:
        """Record a level of a GPU's link, and return its best under the present layout."""
        if self._layout is None:
            return 0.0
        best = self._gpu_best[self._layout] = self._gpu_best.pop(self._layout, {})
        if value > best.get(key, 0.0):
            best[key] = value
            self._gpu_best = dict(list(self._gpu_best.items())[-_LAYOUTS_MAX:])
            self._changed.set()
        return best.get(key, 0.0)

    def _count(self, key: str, errors: ErrorCount, now: float) -> None:
        if errors.total is None:
            self._declines.pop(key, None)
            return
        if key not in self._errors:
            self._errors[key] = _ErrorHistory(total=errors.total, at_seconds=now)
        history = self._errors[key]
        if now - history.at_seconds < _MINUTE_SECONDS:
            return
        history.bad_minutes.append(errors.total - history.total >= errors.per_minute_min)
        history.total = errors.total
        history.at_seconds = now
        if sum(history.bad_minutes) >= _BAD_MINUTES_MIN:
            text = f"{errors.what} keep occurring"
            self._declines[key] = _Decline(part=errors.part, seen_at_seconds=now, text=text)
        elif not any(history.bad_minutes):
            self._declines.pop(key, None)
