"""Why a job is slow, and which of its GPUs are unused, as sentences."""

from esnode.base.text import duration, watts_text
from esnode.model.documents.jobs import JobPowerCap, ListedJobRow
from esnode.views.text.text import one_line

CLOCK_CAUSES = {
    "power": "throttled by its power limit",
    "heat": "throttled by heat, so more power would not help; check its cooling",
    "brake": "throttled by a power brake, so more power would not help; check the power supplies",
    "hardware": "throttled by a hardware slowdown; check the node's cooling and power supplies",
    "lock": "limited by a clock setting, so more power would not help",
}


def unused_gpus_text(job: ListedJobRow) -> str:
    """Complete "JOB ..." for a row of `esnode jobs`; empty if it uses its GPUs."""
    if not (seconds := job.get("unused_seconds")):
        return ""
    count = job.get("unused_gpu_count") or 1
    total = job.get("gpu_count") or 1
    gpus = "its GPU" if total == 1 else f"{count} of its {total} GPUs"
    return f"has left {gpus} unused for {'up to ' if count > 1 else ''}{duration(seconds)}"


def power_cap_line(cap: JobPowerCap) -> str:
    """Describe the power shortfall of a job's node."""
    domain = cap.get("domain")
    bound = "peak" if cap.get("is_peak_binding") else "budget"
    budget = f"the {bound} of {domain}" if domain else f"the rack {bound}"
    budget = one_line(cap.get("limit") or budget)
    if throttle := cap.get("throttle_watts"):
        throttle_name = (
            f"the emergency throttle of {domain}" if domain else "the rack's emergency throttle"
        )
        other_watts = cap["missing_watts"] - throttle
        rest = (
            f" The other {watts_text(other_watts)} are withheld by {budget}."
            if other_watts > 0
            else ""
        )
        return (
            f"Power-capped by {throttle_name}, which withholds {watts_text(throttle)}: the node's "
            f"cap is {watts_text(cap['cap_watts'])}, its demand {watts_text(cap['demand_watts'])} "
            f"({watts_text(cap['missing_watts'])} short). The throttle ends by itself after the "
            f"overload; `esnode cluster alerts` names the cause.{rest}"
        )
    return (
        f"Power-capped by {budget}: the node's cap is {watts_text(cap['cap_watts'])}, its demand "
        f"{watts_text(cap['demand_watts'])} ({watts_text(cap['missing_watts'])} short). See "
        "`esnode power status`."
    )
