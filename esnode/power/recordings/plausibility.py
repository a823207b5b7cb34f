"""Refuses recordings that are not the draw of single GPUs in watts.

The estimate of a rack's capacity reads recorded GPU power. A user may pass the wrong data by
mistake: the draw of whole nodes, or milliwatts. The checks here detect that from the size of the
readings and from the names of the columns.

Dropping the readings that no GPU can have would drop the busy ones, and the estimate would then
promise too much. Only a rare glitch is dropped.
"""

import re
from collections import Counter
from collections.abc import Collection
from math import ceil

from esnode.base.inputs.errors import BadDocument, shortened, shortened_list
from esnode.base.text import watts_text
from esnode.model.gpu_models import find_model
from esnode.power.recordings import RecordingError
from esnode.power.recordings.log_columns import RECORD_COMMAND

_GPU_WATTS_MAX = 3000
_UNKNOWN_MODEL_WATTS_MAX = 1800
"""Above the limit of most GPUs, with room for brief peaks. A known limit can raise this bound."""
_COMMON_GPU_WATTS_MAX = 800
"""Above the limit of the common GPUs. Higher readings may as well be those of a small server."""
_ABOVE_LIMIT_RATIO = 1.25
_ABOVE_LIMIT_SHARE_MAX = 0.05
"""A GPU overshoots its highest limit only briefly."""
_PEAK_RATIO = 2.0
"""A reading above this multiple of a model's default power limit is too high for that model. Brief
peaks and raised limits stay below it.
"""
_BUSY_WATTS_MIN = 15
"""If no reading of any GPU reaches this, the unit is probably kilowatts."""
_MILLIWATTS_MIN = 20_000
# High readings are glitches if they are at most `_GLITCH_RATIO_MAX` of a series. A short series may
# have `_GLITCH_COUNT_MAX` of them, unless that is more than `_MANY_RATIO` of its readings.
_GLITCH_COUNT_MAX = 2
_GLITCH_RATIO_MAX = 0.005
_MANY_RATIO = 0.2
_PLACEHOLDERS = frozenset({9999.0, 32767.0, 65535.0, 99999.0, 655.35e3})
_PLACEHOLDER_WATTS_MIN = 4e6
"""Exporters write such constants for a missing value. The lowest is 2**32 mW."""
_NEEDS_GPUS = f"The estimate needs each GPU's draw, as from {RECORD_COMMAND} or dcgm-exporter"
# A word in a column's name that points to something other than a GPU: `n1_watts`, `PSU 2`.
_OTHER_LOAD = re.compile(
    r"(?<![a-z])(n(?=[0-9])|node|host|server|srv|sys|system|chassis|rack|total|psu?|pdu|ups|outlet"
    r"|phase|bmc|ipmi|dcmi|inlet|wall|cpu)(?![a-z])",
    re.IGNORECASE,
)
_GPU = re.compile(r"gpu|card|board|graphics|dcgm|accel", re.IGNORECASE)
_GPU_TOOL_COLUMN = re.compile(r"power[._]draw|\bpwr\b|socket_power", re.IGNORECASE)
"""The draw as nvidia-smi and amd-smi name it."""
_GPU_MODEL = re.compile(
    r"nvidia|tesla|geforce|rtx|instinct|radeon|gaudi|\b(g?[abhv][1-3]00|mi[0-9]{3}x?)\b",
    re.IGNORECASE,
)


class DrawCheck:
    """Counts the readings of one series that are too high for a single GPU."""

    def __init__(self, model: str = "", *, is_named_gpu: bool = True) -> None:
        self.is_gpu = is_named_gpu or bool(_GPU.search(model) or _GPU_MODEL.search(model))
        """Whether anything in the recording says that the series is a GPU's."""
        known_model = find_model(model)
        self._model = model if known_model else ""
        self._bound_watts = _UNKNOWN_MODEL_WATTS_MAX
        if known_model:
            self._bound_watts = min(_GPU_WATTS_MAX, round(_PEAK_RATIO * known_model.default_watts))
        elif not self.is_gpu:
            self._bound_watts = _COMMON_GPU_WATTS_MAX
        self._count = 0
        self._high_counts: Counter[int] = Counter()
        """The readings above the bound, by their watts."""
        self.highest_watts = 0.0

    def add(self, watts: float) -> None:
        """Count a reading, unless it stands for a missing one."""
        if not 0 < watts <= self._bound_watts:
            if not _is_reading(watts):
                return
            self._high_counts[ceil(min(watts, _GPU_WATTS_MAX + 1))] += 1
        self._count += 1
        if watts > self.highest_watts:
            self.highest_watts = watts

    def require_plausible(self, origin: str, limit_watts: float = 0.0) -> None:
        """Raise `RecordingError` if the high readings are more than glitches.

        `limit_watts` is the highest power limit that was recorded or given, if any.
        """
        bound_watts = self._bound_watts
        if self.is_gpu and not self._model:
            limit_bound_watts = min(_GPU_WATTS_MAX, round(_ABOVE_LIMIT_RATIO * limit_watts))
            bound_watts = max(bound_watts, limit_bound_watts)
        high_count = sum(count for watts, count in self._high_counts.items() if watts > bound_watts)
        ratio = high_count / max(1, self._count)
        is_glitch = ratio <= _GLITCH_RATIO_MAX or (
            high_count <= _GLITCH_COUNT_MAX and ratio <= _MANY_RATIO
        )
        if is_glitch:
            return
        cause = f"These look like whole nodes or racks. {_NEEDS_GPUS}"
        if self.highest_watts >= _MILLIWATTS_MIN:
            cause = (
                f"{_unit_advice('milliwatts', 'mW')}. If these are whole nodes or racks, they "
                f"cannot be used. {_NEEDS_GPUS}"
            )
        subject = "a GPU's readings"
        excess = f"too much for one {self._model or 'GPU'}"
        if not self.is_gpu:
            subject = "a series' readings"
            excess = "too much for most GPUs, and nothing in the log says that they are a GPU's"
            if self.highest_watts <= _UNKNOWN_MODEL_WATTS_MAX:
                cause += ". Only if each reading is of a single GPU, put `gpu` in the column's name"
        raise RecordingError(
            f"{origin}: {ratio:.0%} of {subject} are above {watts_text(bound_watts)}, up to "
            f"{watts_text(self.highest_watts)}, {excess}. {cause}"
        )


def _is_reading(watts: float) -> bool:
    return 0 < watts < _PLACEHOLDER_WATTS_MIN and watts not in _PLACEHOLDERS


def _unit_advice(unit: str, symbol: str) -> str:
    return f"If the unit is {unit}, end the column's name in [{symbol}], in place of any other unit"


def require_within_limit(
    origin: str, draws: Collection[float], highest_watts: int, source: str
) -> None:
    """Raise `RecordingError` if many of a GPU's readings are well above its highest limit.

    The estimate cuts readings off at that limit, so it would promise too much.
    """
    count = sum(watts > _ABOVE_LIMIT_RATIO * highest_watts for watts in draws)
    if count > max(_GLITCH_COUNT_MAX, _ABOVE_LIMIT_SHARE_MAX * len(draws)):
        raise RecordingError(
            f"{origin}: {count / len(draws):.0%} of a GPU's readings are well above its highest "
            f"limit, {watts_text(highest_watts)} ({source}), up to {watts_text(max(draws))}. "
            f"Either these are whole nodes, or that limit is wrong. {_NEEDS_GPUS}. Take --gpu-max "
            "from `nvidia-smi -q -d POWER` or `amd-smi static --limit`, never from the readings"
        )


def ignored_limits_warning(ignored: Collection[float]) -> str:
    """Explain a series of limits that has no usable value; empty if it has only placeholders."""
    if not (highest := max(filter(_is_reading, ignored), default=0)):
        return ""
    if highest > _GPU_WATTS_MAX:
        size = "high"
        advice = _unit_advice("milliwatts", "mW")
    else:
        size = "low"
        advice = _unit_advice("kilowatts", "kW")
    return f"Recorded power limits that are too {size} for a GPU were ignored. {advice}."


def require_watts(origin: str, highest_watts: float) -> None:
    """Raise `RecordingError` if GPUs of an unknown model never draw as much as a working GPU."""
    if 0 < highest_watts < _BUSY_WATTS_MIN:
        raise RecordingError(
            f"{origin}: the highest reading is {highest_watts:g}, which is too low for a GPU in "
            f"watts. {_unit_advice('kilowatts', 'kW')}. If the name wrongly says mW, change it to "
            "power_w. If the GPUs were idle, record a typical day"
        )


def names_gpu(column: str) -> bool:
    """Whether a column's name says that it measures a GPU."""
    return bool(_GPU.search(column) or _GPU_TOOL_COLUMN.search(column))


def names_other_load(column: str) -> bool:
    """Whether a column's name says that it measures a node, a supply or a CPU."""
    return bool(_OTHER_LOAD.search(column)) and not _GPU.search(column)


def other_loads_error(columns: list[str]) -> BadDocument:
    """Return the error for a log whose only draws are such columns."""
    names = shortened_list([shortened(column, 30) for column in columns])
    return BadDocument(
        f"the draw in {names} looks like that of whole nodes or their parts, not of GPUs. "
        f"{_NEEDS_GPUS}. If a column is a GPU's, put `gpu` in its name"
    )
