"""What esnode reads from a job's Comment and stores in its AdminComment. No I/O.

Users write options such as ``esnode:migrate`` or ``esnode:power=450W`` into the Comment. While
esnode migrates a job, it keeps a *marker* in the AdminComment, such as
``esnode-migration/1:held:node7:0:1767225600:node7:``.
"""

import re
from collections.abc import Callable
from enum import StrEnum
from typing import Any

from msgspec import Struct, structs

from esnode.base.inputs.errors import BadValue
from esnode.base.inputs.reserve import AUTO, Reserve
from esnode.config import values
from esnode.control.schedulers.model import SchedulerError, parse_power_limit, parse_power_reserve
from esnode.control.schedulers.slurm.signals import NAMES, CheckpointSignal, parse_signal

GRACE_SECONDS_MAX = 900.0
_OPTION = re.compile(r"(?<![^\s,;])esnode:([^\s,;=]*)(?:=([^\s,;]*))?", re.IGNORECASE)
"""Matches ``esnode:NAME`` or ``esnode:NAME=VALUE`` at the start or after a separator."""
_WATTS_OPTION = r"(?<![^\s,;])esnode:{}(?![^\s,;=])=?((?:[^\s,;]|,(?=\d))*(?: +[km]?W\b)?)"
"""Unlike other values, watts may contain a separator: ``1,000W`` and ``1 kW`` are not 1 W."""
_POWER = re.compile(_WATTS_OPTION.format("power"), re.IGNORECASE)
_RESERVE = re.compile(_WATTS_OPTION.format("reserve"), re.IGNORECASE)
_MARKER = re.compile(
    r" ?esnode-migration/1:(claimed|signalled|held|released):"
    r"([\w.-]+):(\d+):(\d+):([\w.-]*):([\w.-]*)"
)


class JobOptions(Struct, frozen=True, kw_only=True):
    """A user's choices, from words such as ``esnode:migrate esnode:grace=2m``."""

    migrate: bool | None
    handles_signal: bool
    signal: CheckpointSignal | None
    """None leaves the choice to the batch script."""
    grace_seconds: float
    requeues_on_exit_0: bool
    """Whether exit code 0 after the signal means a checkpoint, and not the end of the work."""


def _parse_signal(text: str) -> CheckpointSignal | None:
    if (signal := parse_signal(text)) is None and text.lower() != "none":
        raise BadValue(f"must be one of {', '.join(NAMES)} or none; B: selects the shell")
    return signal


def _parse_grace(text: str) -> float:
    if not 0 <= (seconds := values.parse_duration_seconds(text)) <= GRACE_SECONDS_MAX:
        raise BadValue(f"must be at most {GRACE_SECONDS_MAX:g}s")
    return seconds


_PARSERS: dict[str, Callable[[str], object]] = {
    "migrate": values.parse_boolean,
    "signal": _parse_signal,
    "grace": _parse_grace,
    "exit0": values.one_of("requeue", "complete"),
}


def parse_options(comment: str) -> JobOptions:
    """Parse a job's comment, or raise `SchedulerError`."""
    given: dict[str, Any] = {}
    for option in _OPTION.finditer(comment):
        if (name := option[1].lower()) in ("power", "reserve"):
            continue  # bad watts must not block a migration; see `parse_power_option`
        try:
            if name in given:
                raise BadValue("is given twice")
            if name not in _PARSERS:
                raise BadValue(f"is unknown; use {', '.join(_PARSERS)}, power, reserve")
            given[name] = _PARSERS[name]("true" if option[2] is None else option[2])
        except BadValue as error:
            raise SchedulerError(f"{option[0][:40]!r} in the job's comment {error}") from None
    handles_signal = bool(given.get("signal", given.get("migrate")))
    return JobOptions(
        migrate=given.get("migrate"),
        handles_signal=handles_signal,
        signal=given.get("signal"),
        grace_seconds=given.get("grace", 30.0) if handles_signal else 0.0,
        requeues_on_exit_0=given.get("exit0") != "complete",
    )


def parse_power_option(comment: str) -> tuple[int | None, str]:
    """Return the watts of ``esnode:power=450W``, or why the option is invalid."""
    matches = _POWER.findall(comment)
    if len(matches) > 1:
        return None, "esnode:power is given twice in the job's comment; keep one"
    return parse_power_limit(matches[0] if matches else None, "the comment's esnode:power")


def parse_reserve_option(comment: str) -> tuple[Reserve, str]:
    """Return the choice of ``esnode:reserve[=400W]``, or the default and why that is invalid."""
    matches = _RESERVE.findall(comment)
    if len(matches) > 1:
        return AUTO, "esnode:reserve is given twice in the job's comment; keep one"
    text = None
    if matches:
        text = matches[0] or "on"  # the option without a value
    return parse_power_reserve(text, "the comment's esnode:reserve")


class Phase(StrEnum):
    """How far the migration in a marker has come."""

    CLAIMED = "claimed"
    SIGNALLED = "signalled"
    HELD = "held"
    RELEASED = "released"


class Marker(Struct, frozen=True):
    """Records in Slurm what esnode did to a job, so that any agent can undo it.

    Users cannot write AdminComment. The marker is written before each change that it describes.
    """

    phase: Phase
    node: str
    restarts: int
    """The job's restart count before the migration."""
    expires_unix_seconds: int
    excluded: str = ""
    """The node that esnode added to ExcNodeList."""
    required: str = ""
    """The node that esnode set as ReqNodeList."""


def read_marker(admin_comment: str) -> Marker | None:
    """Return the marker in a job's AdminComment."""
    if (match := _MARKER.search(admin_comment)) is None:
        return None
    phase, node, restarts, expires, excluded, required = match.groups()
    return Marker(Phase(phase), node, int(restarts), int(expires), excluded, required)


def with_marker(admin_comment: str, marker: Marker | None) -> str:
    """Replace or remove the marker, keeping the site's own text."""
    text = _MARKER.sub("", admin_comment)
    if marker is None:
        return text
    encoded = ":".join(map(str, ("esnode-migration/1", *structs.astuple(marker))))
    return f"{text} {encoded}" if text else encoded
