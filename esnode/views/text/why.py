"""Words the answer of `esnode why`.

In the audit log, an entry's phase is `before` if the action was about to run, and `would` if it was
only proposed.
"""

from collections.abc import Iterator

from esnode.model.codes import ReasonCode
from esnode.model.documents.aiops import NodeIncident
from esnode.model.documents.control import ControlPause
from esnode.model.documents.jobs import JobPowerCap
from esnode.model.uncoded_text import cause_code
from esnode.sdk.why.answer import Answer
from esnode.views.text.decisions import evidence_text, format_entry, verdict_line
from esnode.views.text.gpu_names import named_gpus
from esnode.views.text.incidents import format_incident
from esnode.views.text.jobs.causes import power_cap_line, unused_gpus_text
from esnode.views.text.jobs.training import training_lines
from esnode.views.text.jobs.why import (
    job_line,
    latency_line,
    run_line,
    slowest_line,
    speed_line,
    waiting_lines,
)
from esnode.views.text.text import at_width, one_line

_LIMIT_FIRST = "Wait for the temporary limit to end; see `esnode power limit list`."
"""With `_FEED_FIRST` and `_THROTTLE_FIRST`, advice that replaces that about the budget."""
_NODE_SHORTFALL = (
    "That demand is the whole node's recent peak. At their last reading, this job's GPUs had "
    "nearly all the power that they could use."
)
_FEED_FIRST = "Restore the feed or its meter; see `esnode cluster alerts`."
_THROTTLE_FIRST = "Wait for the emergency throttle to end."


def answer_lines(answer: Answer, budget_advice: str, width: int | None) -> Iterator[str]:
    """Describe the subject's state, its speed, its incidents and the decisions about it.

    The lines are wrapped to `width`, unless that is None.
    """
    now = answer.now
    for line in (*_state_lines(answer), *_speed_lines(answer, budget_advice), *_hold_lines(answer)):
        yield at_width(line, width)
    for incident in reversed(now.incidents):
        yield format_incident(_with_present_advice(incident, now.power_cap), width)
    for line in (*map(run_line, now.subject.scheduler_runs), *_decision_lines(answer)):
        yield at_width(named_gpus(line, now.control.gpu_indices), width)


def nothing_found_text(answer: Answer) -> str:
    """Say where nothing was found, and what else to try."""
    subject = answer.now.subject
    term = subject.term
    hint = f"; `esnode job explain {term}` explains its placement" if subject.is_job else ""
    return f"no decisions about {term} are active or recorded in {answer.past.source}{hint}"


def _state_lines(answer: Answer) -> Iterator[str]:
    """Describe problems, unusable and unused GPUs, training progress, and why a job waits."""
    now = answer.now
    for problem in now.job_problems:
        yield one_line(f"{now.subject.term} has a problem: {problem}")
    for uuid, reason in now.gpu.unusable.items():
        index = now.control.gpu_indices.get(uuid)
        name = uuid if index is None else f"GPU {index}"
        yield one_line(f"{name} gets no new jobs: {reason}")
    yield from map(one_line, now.gpu.degraded)
    for job in now.job.with_unused_gpus:
        yield one_line(f"{job['name']} on {job['node_name']} {unused_gpus_text(job)}.")
    for job in now.job.training:
        yield from map(one_line, training_lines(job))
    for job in answer.listed_jobs:
        yield job_line(job)
        yield from waiting_lines(job)


def _speed_lines(answer: Answer, budget_advice: str) -> Iterator[str]:
    """Describe what power limits cost the subject, and the cap that applies now."""
    now = answer.now
    rows = now.usage.rows
    is_self_limited = any(job.get("has_own_limit") for job in answer.listed_jobs) or any(
        entry.fields.get("own_limit_watts") for entry in answer.past.entries
    )
    limits = "Other power limits" if is_self_limited else "Power limits"
    for row in rows:
        yield speed_line(row, limits)
        if line := latency_line(row):
            yield line
    if rows and is_self_limited:
        yield "That does not count the power limit that the job asked for."
    if gpu := now.job.slowest_gpu:
        yield slowest_line(gpu)
    if cap := now.power_cap:
        yield power_cap_line(cap)
        # If the subject loses less than 1%, its node's shortage needs no remedy for its sake.
        present = (row["present_slowdown_ratio"] for row in rows)
        if any(ratio is not None and ratio < 0.01 for ratio in present):
            yield _NODE_SHORTFALL
        elif budget_advice:
            yield budget_advice


def _hold_lines(answer: Answer) -> Iterator[str]:
    """Describe refused moves and a freeze."""
    now = answer.now
    for refusal in now.move_refusals:
        line = one_line(f"{now.subject.term} is not moved: {refusal}")
        yield named_gpus(line, now.control.gpu_indices)
    if now.control.freeze:
        yield _freeze_line(now.control.freeze)


def _freeze_line(freeze: ControlPause) -> str:
    return one_line(
        f"Since {freeze['at']}, {freeze['reason']}, by operator '{freeze['by']}': no power is "
        "traded, and no job migrates automatically, until `esnode cluster unfreeze`."
    )


def _with_present_advice(incident: NodeIncident, cap: JobPowerCap | None) -> NodeIncident:
    """Replace advice about the budget, which does not help against a throttle or a limit."""
    if cap is None:
        return incident
    # A throttle comes last, because it ends by itself and a limit does not.
    if cap.get("is_fallback"):
        advice = _FEED_FIRST
    elif cap.get("limit"):
        advice = _LIMIT_FIRST
    elif cap.get("throttle_watts"):
        advice = _THROTTLE_FIRST
    else:
        return incident
    if incident["ended_ms"] is not None:
        return incident
    causes = [
        cause | {"next_step": advice}
        if cause_code(cause) == ReasonCode.LIMITED_BY_BUDGET
        else cause
        for cause in incident["causes"]
    ]
    return incident | {"causes": causes}


def _decision_lines(answer: Answer) -> Iterator[str]:
    """Format current and past decisions. Each action appears once, and each rule's reasons once."""
    decisions, meanings = answer.now.control.decisions, answer.now.subject.meanings
    explained: set[tuple[str, ...]] = set()

    def is_repeat(*key: str) -> bool:
        """Whether this key has been seen before. Also records it as seen."""
        is_known = key in explained
        explained.add(key)
        return is_known

    for entry in decisions:
        line = (
            f"now  {entry['feature']}: {entry['action']}: {entry['target']}  {verdict_line(entry)}"
        )
        reasons = f"  because {evidence_text(entry)}  by rule {entry['rule']}"
        yield line if is_repeat("now", entry["feature"], entry["rule"]) else line + reasons
    ongoing = {
        (decision.get("ticket"), decision["target"])
        for decision in decisions
        if not decision.get("is_over")
    }

    # The phase "before" is the audit entry at an action's start. Skip it for an action that is
    # shown above as ongoing, unless the user asked about that very action.
    for past in answer.past.entries:
        phase = past.text("phase")
        action_id = past.text("id")
        target = past.text("target")
        if phase == "before" and (action_id, target) in ongoing and action_id not in meanings:
            continue
        line = format_entry(past)
        # Shorten an entry whose rule has been explained already.
        if phase in ("before", "would") and is_repeat(
            phase, past.text("feature"), past.text("rule")
        ):
            action = f"{past.text('feature')}: {past.text('action')}: {target}"
            line = one_line("  ".join(filter(None, (past.text("at"), phase, action_id, action))))
        yield f"{past.file}: {line}" if past in answer.past.remote_entries else line
