"""A rack's verdict as text. The CLI, the console and the web view all use these sentences."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping

from esnode.base.text import counted, duration, percent
from esnode.model.documents.cluster import DomainSummary
from esnode.model.documents.verdict import RackVerdict, VerdictCause, VerdictJob
from esnode.model.hidden_names import HIDDEN
from esnode.model.readings.clock_causes import HARDWARE_CAUSES
from esnode.views.text.cluster_text import Painter, Units, cell_text, long_watts, plain
from esnode.views.text.power.cause import cause_remedy, cause_text, down_text, limit_source_text
from esnode.views.text.power.draw import marked_draw
from esnode.views.text.power.states import usable_prefix

LEVELS = ("critical", "warning", "ok", "info")
"""In the order in which views list racks."""
_PROTECTIONS = {
    "enforced": ("enforced", "ok"),
    "partly_enforced": ("partly enforced", "warning"),
    "above_rating": ("ABOVE RATING", "warning"),
    "not_enforced": ("NOT enforced", "critical"),
    "overloaded": ("OVERLOADED", "critical"),
    "shadow": ("shadow mode", "info"),
    "no_budget": ("no budget", "info"),
    "unknown": ("unknown", "warning"),
}
"""The words and the severity of each value of a verdict's `protection`."""
_AFTER_COUNT = {"no budget": "without a budget", "shadow mode": "in shadow mode"}


def protection_text(verdict: RackVerdict) -> str:
    """Return one or two words. A newer agent's value is shown as it is."""
    if verdict["protection"] not in _PROTECTIONS:
        return cell_text(verdict["protection"])
    text, _ = _PROTECTIONS[verdict["protection"]]
    return text


def protection_level(verdict: RackVerdict) -> str:
    """Return ``ok``, ``info``, ``warning`` or ``critical``."""
    _, level = _PROTECTIONS.get(verdict["protection"], ("", "warning"))
    return level


def draw_text(verdict: RackVerdict | DomainSummary, units: Units = Units.AUTO) -> str:
    """Format the draw, marked if it is estimated or partial."""
    return marked_draw(
        verdict["draw_watts"],
        units,
        is_complete=verdict["is_draw_complete"],
        is_estimated=verdict.get("is_draw_estimated", False),
    )


def power_text(verdict: RackVerdict, units: Units = Units.AUTO, paint: Painter = plain) -> str:
    """Return the draw against its bounds, and whether they are enforced."""
    draw = verdict["draw_watts"]
    budget = verdict["budget_watts"]
    limit = verdict["limit_watts"]
    parts = ["draw unknown" if draw is None else draw_text(verdict, units)]
    if budget and draw is not None:
        parts[0] += f" of {long_watts(budget, units)} budget"
        if not limit:  # the share of the budget would suggest room that the rack does not have
            parts[0] += f" ({percent(draw / budget)}%)"
    elif budget:
        parts.append(f"{long_watts(budget, units)} budget")
    if verdict["peak_watts"]:
        parts.append(f"peak {long_watts(verdict['peak_watts'], units)}")
    if limit:
        cause = " by its fallback" if verdict.get("is_fallback") else ""
        parts.append(f"limited to {long_watts(limit, units)}{cause}")
    protection = protection_text(verdict)
    if verdict["protection"] == "unknown":
        protection = "enforcement unknown"
    elif verdict["protection"] == "above_rating":
        protection = "breaker NOT protected"
    elif verdict["protection"] == "shadow":
        protection += ", not enforced"
    parts.append(paint(protection, protection_level(verdict)))
    return ", ".join(parts)


def caps_text(verdict: RackVerdict, units: Units = Units.AUTO) -> str:
    """Return the caps and the usable watts; empty if neither is known."""
    parts = []
    if (caps := verdict["caps_watts"]) is not None:
        is_borrowed = (verdict["budget_watts"] or 0) < caps <= (verdict["peak_watts"] or 0)
        parts.append(f"caps {long_watts(caps, units)}{' (within the peak)' if is_borrowed else ''}")
    if verdict["usable_watts"] is not None:
        usable = long_watts(verdict["usable_watts"], units)
        parts.append(f"{usable_prefix(verdict)}{usable} usable")
    return ", ".join(parts)


def slowdown_text(verdict: RackVerdict) -> str:
    """Count the slowed jobs, and name the slowest with its cause; empty if there are none."""
    capped = throttled = ""
    if count := verdict["capped_job_count"]:
        capped = f"{_counted(verdict, count, 'job')} capped"
        if not is_slowest_throttled(verdict):
            capped += _slowest_text(verdict, count)
    if count := verdict["throttled_job_count"]:
        throttled = f"{_counted(verdict, count, 'job')} throttled"
        if is_slowest_throttled(verdict):
            return "; ".join(filter(None, (throttled + _slowest_text(verdict, count), capped)))
        throttled += " by heat or a hardware slowdown"
    return "; ".join(filter(None, (capped, throttled)))


def is_slowest_throttled(verdict: RackVerdict) -> bool:
    """Whether heat or the hardware slows the slowest job, and not a power limit."""
    return verdict["limited_by"] in HARDWARE_CAUSES


def _slowest_text(verdict: RackVerdict, count: int) -> str:
    text = ""
    if (ratio := verdict["worst_slowdown_ratio"]) is not None:
        text += f", {'worst ' if count > 1 else ''}{percent(ratio)}% slower"
        if not verdict["is_slowdown_measured"]:
            text += " (estimated)"
    if job := verdict["slowest_job"]:
        text += f": {_job_text(job)}"
    if cause := capping_text(verdict):
        text += f", {cause}"
    return text


def _slowing_fault(verdict: RackVerdict) -> VerdictCause | None:
    """Return the fault that an operator can repair, if a budget caps the slowest job."""
    return verdict.get("cause") if verdict["limited_by"] == "rack" else None


def capping_text(verdict: RackVerdict, binding: DomainSummary | None = None) -> str:
    """Complete "the slowest job is capped ..."; empty if that is unknown.

    `binding` is a circuit, row or feed that holds the rack's nodes back.
    """
    if not (source := verdict["limited_by"]):
        return ""
    fault = _slowing_fault(verdict)
    meanwhile = [f"while {cause_text(fault)}"] if fault else []
    if (
        source == "rack"
        and binding
        and (binding["limit_watts"] or not (fault or verdict["limit_watts"]))
    ):
        bound = "a temporary limit on" if binding["limit_watts"] else "the budget of"
        if binding.get("is_fallback"):
            bound = "the fallback of"
        return ", ".join([f"by {bound} {cell_text(binding['id'])}", *meanwhile])
    # A temporary limit goes on capping the job after the fault is repaired, so name both.
    if source == "rack" and verdict["limit_watts"]:
        limit = "its fallback" if verdict.get("is_fallback") else "a temporary limit"
        return ", ".join([f"by {limit_source_text(source)} under {limit}", *meanwhile])
    return meanwhile[0] if meanwhile else f"by {limit_source_text(source)}"


def prediction_text(verdict: RackVerdict) -> str:
    """Say what enforcing the budget would do in shadow mode; empty if that is unknown."""
    if (prediction := verdict.get("prediction")) is None:
        return ""
    caps = long_watts(prediction["highest_cap_watts"])
    if prediction["lowest_cap_watts"] < prediction["highest_cap_watts"]:
        caps = f"{long_watts(prediction['lowest_cap_watts'])} to {caps}"
    text = f"enforcing it would cap the nodes at {caps}"
    if (ratio := prediction["slowdown_ratio"]) is None:
        return text
    return f"{text}, and slow the present work by about {percent(ratio)}%"


def unused_text(verdict: RackVerdict) -> str:
    """Count the GPUs that jobs hold but do not use, and name a job; empty if there are none."""
    if not (count := verdict["unused_gpu_count"]):
        return ""
    text = f"{_counted(verdict, count, 'GPU')} held but unused"
    text += f", {'longest ' if count > 1 else ''}for {duration(verdict['longest_unused_seconds'])}"
    job = verdict["longest_unused_job"]
    return f"{text}: {_job_text(job)}" if job else text


def coverage_lines(verdict: RackVerdict) -> list[str]:
    """Return which breakers an enforced budget protects, on which assumptions, and how."""
    covered, *assumptions = verdict.get("coverage_parts") or [verdict.get("coverage", "")]
    lines = [cell_text(line) for line in (covered, "; ".join(assumptions)) if line]
    if verdict["protection"] == "enforced" and (absent := verdict.get("absent_nodes")):
        # Only a node's own agent can see and undo another program's raise.
        lines.append(f"assumes that no program raises GPU limits while {down_text(absent)}")
    return [*lines, cell_text(verdict["relies_on"])] if "relies_on" in verdict else lines


def work_lines(verdict: RackVerdict) -> list[str]:
    """Return the sentences about slowed jobs, their remedy, and unused GPUs."""
    fault = _slowing_fault(verdict) if verdict["capped_job_count"] else None
    remedy = cause_remedy(fault) if fault else ""
    return list(filter(None, (slowdown_text(verdict), remedy, unused_text(verdict))))


def verdict_lines(
    verdict: RackVerdict,
    units: Units = Units.AUTO,
    paint: Painter = plain,
    *,
    with_work: bool = True,
) -> Iterator[str]:
    """Yield the whole verdict, the most important line first."""
    yield power_text(verdict, units, paint)
    if verdict["reason"]:
        yield cell_text(verdict["reason"])
    if caps := caps_text(verdict, units):
        yield caps
    if with_work:
        yield from work_lines(verdict)
    if unmet := verdict["unmet_conditions"]:
        kinds = dict.fromkeys(cell_text(condition["kind"]) for condition in unmet)
        yield f"unmet conditions: {', '.join(kinds)} (see `esnode power status`)"


def protection_counts(verdicts: Iterable[RackVerdict], paint: Painter = plain) -> str:
    """Count racks by their protection, the most severe first."""
    counts = Counter((protection_level(verdict), protection_text(verdict)) for verdict in verdicts)
    ordered = sorted(counts, key=lambda key: (LEVELS.index(key[0]), key[1]))
    return ", ".join(
        paint(f"{counts[level, text]:,} {_AFTER_COUNT.get(text, text)}", level)
        for level, text in ordered
    )


def worst_work(verdicts: Mapping[str, RackVerdict]) -> Iterator[tuple[str, str]]:
    """Yield the rack with the slowest job and the one with the longest unused GPU, with texts."""

    def slowness(rack: str) -> tuple[float, int]:
        verdict = verdicts[rack]
        return verdict["worst_slowdown_ratio"] or 0.0, verdict["throttled_job_count"] or 0

    slowest = max(verdicts, key=slowness)
    if text := slowdown_text(verdicts[slowest]):
        yield slowest, text
    longest = max(verdicts, key=lambda rack: verdicts[rack]["longest_unused_seconds"] or 0)
    if text := unused_text(verdicts[longest]):
        yield longest, text


def _counted(verdict: RackVerdict, count: int, noun: str) -> str:
    partial = "" if verdict["is_work_complete"] else "at least "
    return partial + counted(count, noun)


def _job_text(job: VerdictJob) -> str:
    if job["name"] == HIDDEN:
        return f"a job on {cell_text(job['node'])}"
    user = f" ({cell_text(job['user'])})" if job["user"] else ""
    return f"{cell_text(job['name'])}{user} on {cell_text(job['node'])}"
