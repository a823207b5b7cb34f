"""The sentences of `esnode why` about a job's state and its speed."""

from collections.abc import Iterator

from esnode.base.text import duration
from esnode.model.documents.jobs import ClusterJob, ListedJobRow
from esnode.model.documents.report import ReportRow
from esnode.model.job_states import UNSUCCESSFUL_JOB_STATES, JobState, Phase
from esnode.sdk.why.job_rows import SlowestGpu
from esnode.views.text.efficiency import joules_text
from esnode.views.text.jobs.causes import CLOCK_CAUSES
from esnode.views.text.jobs.queue import position_text, start_text
from esnode.views.text.jobs.table import job_state
from esnode.views.text.text import one_line


def job_line(job: ClusterJob) -> str:
    """Say why a job is queued or did not finish, or how fast it runs under its own power limit."""
    if backup := job.get("backup"):
        state = f" (last known state: {job['last_state']})" if job.get("last_state") else ""
        return one_line(
            f"{job['name']} is on {job['node_name']}, which is unreachable{state}. "
            f"No other node starts the job automatically; {backup['advice']}"
        )
    if job["state"] in UNSUCCESSFUL_JOB_STATES:
        has_failed = job["state"] == JobState.FAILED
        outcome = "failed" if has_failed else f"was {job_state(job)}"
        hint = f"; see `esnode job logs {job['id'][-8:]}`" if has_failed else ""
        reason = job["why"] or "no reason is recorded"
        return one_line(f"{job['name']} {outcome} on {job['node_name']}: {reason}{hint}")
    if job["state"] == JobState.SUCCEEDED:
        logs = f"see `esnode job logs {job['id'][-8:]}`"
        warning = f"; {job['oom_warning']}" if job.get("oom_warning") else ""
        return one_line(f"{job['name']} succeeded on {job['node_name']}{warning}; {logs}")
    state = "is queued" if job["phase"] == Phase.QUEUED else f"is {job['state']}"
    if (speed := job.get("speed_ratio")) is not None:
        basis = "measured" if job.get("is_speed_measured") else "estimated"
        full = "the speed that it asked for" if job.get("has_own_limit") else "its full speed"
        state = f"runs at {speed:.0%} of {full} ({basis})"
    return one_line(f"{job['name']} {state}: {job['why'] or 'not evaluated by the scheduler yet'}")


def waiting_lines(job: ClusterJob) -> Iterator[str]:
    """Add what is known about a queued job's wait, beyond the scheduler's reason."""
    if position := position_text(job):
        start = start_text(job)
        yield f"It is {position}{start and f', and time limits let it start by {start}'}."


def slowest_line(gpu: SlowestGpu) -> str:
    """Name the job's slowest GPU, and the cause."""
    return one_line(
        f"GPU {gpu['gpu_index']} on {gpu['node']} has the job's lowest SM clock, "
        f"{gpu['clock_megahertz']:,} MHz: {CLOCK_CAUSES.get(gpu['cause'], gpu['cause'])}."
    )


def speed_line(row: ReportRow, limits: str) -> str:
    """Say how much speed power limits cost a job."""
    name = one_line(row["name"])
    present = row["present_slowdown_ratio"]
    overall = row["slowdown_ratio"] or 0.0
    if not (present or overall):
        return f"{limits} have not slowed {name}."
    capped_time = duration(row["capped_gpu_hours"] and row["capped_gpu_hours"] * 3600)
    total_time = duration(row["gpu_hours"] * 3600)
    subject = f"made {name}"
    if present:
        now = "now (measured)" if row.get("is_present_measured") else "now"
        subject = f"make {name} {_slowdown_text(present)} slower {now}, and"
    elif present is not None:
        subject = f"do not slow {name} now, but made it"
    basis = "measured" if row.get("is_slowdown_measured") else "estimated"
    return (
        f"{limits} {subject} {_slowdown_text(overall)} slower over its whole "
        f"run ({basis}). Capped for {capped_time} of {total_time} of GPU time."
    )


def latency_line(row: ReportRow) -> str:
    """Set an inference server's own latency beside the time that it was capped."""
    means = [
        f"{1000 * seconds:,.0f} ms {words}"
        for seconds, words in (
            (row.get("first_token_seconds"), "to the first token"),
            (row.get("next_token_seconds"), "per later token"),
        )
        if seconds is not None
    ]
    if not means:
        return ""
    capped_ratio = (row["capped_gpu_hours"] or 0) / (row["gpu_hours"] or 1)
    return (
        f"{one_line(row['name'])} reports a mean of {' and '.join(means)}. Its GPUs were capped "
        f"for {capped_ratio:.0%} of the time."
    )


def _slowdown_text(ratio: float) -> str:
    return "under 1%" if ratio < 0.01 else f"{ratio:.0%}"


def run_line(run: ListedJobRow) -> str:
    """Describe one run of a job."""
    kind = "Pod" if run["scheduler"] == "kubernetes" else "Slurm job"
    facts = [run["state"]]
    if run["priority"] is not None:
        facts.append(f"power priority {run['priority']}")
    if run["energy_joules"] is not None:
        facts.append(f"GPU energy {joules_text(run['energy_joules'])}")
    if run["capped_seconds"] is not None:
        facts.append(f"power-capped for {duration(run['capped_seconds'])}")
    line = f"{kind} {run['id']} on {run.get('node_name', 'this node')}: {', '.join(facts)}"
    return f"{line}; {run['why']}" if run["why"] else line
