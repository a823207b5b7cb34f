"""Bounds how often a job is started again after a crash. No I/O.

A *crash* is the end of an attempt through an unclean reboot, the death of its node, or a killed
supervisor. Nothing shows whether the job has caused it, so every job that was running counts it.
"""

from esnode.jobs.model.spec import JobSpec

CRASHES_MAX = 3
"""A job is held after this many crashes without progress in between."""
_SERVICE_PROGRESS_SECONDS = 24 * 3600.0
HELD_AFTER_CRASHES = (
    f"held after {CRASHES_MAX} crashes without progress, in case it causes them: check the "
    "node's log, then run `esnode job resume`"
)


def has_progressed(spec: JobSpec, *, has_saved: bool, run_seconds: float | None) -> bool:
    """Whether an attempt achieved something that the next one need not repeat.

    A service has nothing to save, so a long run counts instead.
    """
    is_service = spec.adapter == "engine" or spec.restart_policy != "never"
    return has_saved or (is_service and (run_seconds or 0.0) >= _SERVICE_PROGRESS_SECONDS)
