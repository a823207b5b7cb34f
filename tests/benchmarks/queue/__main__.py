"""Benchmarks of the cluster's job queue. See docs/benchmarks/jobs.md.

Run `python -m tests.benchmarks.queue` with `replay FOLDER`, `idle`, `cost` or `cancel`.
"""

import argparse
from collections.abc import Callable, Sequence
from pathlib import Path
from statistics import fmean

from tests.benchmarks.queue.replay import Central, Leaderless, QueuePerNode, Replay, WithoutBackfill
from tests.benchmarks.queue.trace import (
    GPUS_PER_NODE,
    SWEEPER,
    Submission,
    read_pods,
    submissions,
    with_time_limits,
)

BASELINES = {"0.7.0": QueuePerNode, "0.8.0": WithoutBackfill}
_HANDOVER_SECONDS = 10.0


def backfill_figures(replay: Replay) -> dict[str, float]:
    """Count the waiting jobs that backfilling delayed, or could have delayed.

    Backfilling starts a short job on GPUs that are held for a waiting job.
    """
    starts = {job.job: seconds for job, seconds in replay.starts.items()}
    late = set()
    kept_waiting = set()
    for job, node, holder, promised_at in replay.backfills:
        if starts[job.job] + (job.limit_seconds or 0.0) > promised_at:
            late.add(holder)
        # The node's other jobs ended before their limits, so this job was the last to leave.
        gap_seconds = starts[holder] - (starts[job.job] + job.run_seconds)
        if replay.places[holder] == node and -0.001 < gap_seconds < _HANDOVER_SECONDS:
            kept_waiting.add(holder)
    return {
        "backfilled jobs": len(replay.backfills),
        "worst: holders past their start time": len(late),
        "holders that lost an earlier start": len(kept_waiting),
    }


def figures(replay: Replay, baseline: Replay) -> dict[str, float]:
    """Return the statistics of one simulated run of the job queue.

    A job's loss is how much longer it waited than in the run `baseline`.
    """
    starts = replay.starts
    last_seconds = max(job.at_seconds for job in starts)
    used_seconds = sum(
        job.gpu_count * max(0.0, min(last_seconds, start + job.run_seconds) - start)
        for job, start in starts.items()
    )
    sweep = [job for job in starts if job.user == SWEEPER]
    sweep_begins = min(job.at_seconds for job in sweep)
    # The same jobs count for every scheduler.
    sweep_ends = max(baseline.starts[job] for job in sweep)

    def mean_wait(is_counted: Callable[[Submission], bool]) -> float:
        return (
            fmean(start - job.at_seconds for job, start in starts.items() if is_counted(job)) / 60
        )

    def worst_loss(jobs: Sequence[Submission]) -> float:
        return max(starts[job] - baseline.starts[job] for job in jobs) / 60

    return {
        "starts out of order, %": 100 * replay.out_of_order_count / len(starts),
        "GPU time used, %": 100 * used_seconds / (last_seconds * len(replay.nodes) * GPUS_PER_NODE),
        "light user beside the sweep, min": mean_wait(
            lambda job: job.user != SWEEPER and sweep_begins <= job.at_seconds <= sweep_ends
        ),
        "job of 8 GPUs, min": mean_wait(lambda job: job.gpu_count == GPUS_PER_NODE),
        "job of the sweep, min": mean_wait(lambda job: job.user == SWEEPER),
        "worst loss in the sweep, min": worst_loss(sweep),
        "worst loss of others, min": worst_loss([job for job in starts if job.user != SWEEPER]),
        **backfill_figures(replay),
    }


def print_replays(
    folder: Path, node_count: int, seeds: Sequence[int], limits_ratio: float, baseline: str
) -> None:
    """Print each seed's figures, and then their means and the worst losses."""
    results = []
    for seed in seeds:
        jobs = submissions(read_pods(folder), node_count, seed)
        jobs = with_time_limits(jobs, limits_ratio, seed)
        replays = [
            kind(jobs, node_count, seed).run()
            for kind in (Central, Leaderless, BASELINES[baseline])
        ]
        results.append([figures(replay, baseline=replays[-1]) for replay in replays])
        hours = jobs[-1].at_seconds / 3600
        _print_table(f"{node_count} nodes, {hours:.0f} h, seed {seed}", results[-1])
    summary = [
        {name: (max if "worst" in name else fmean)(run[name] for run in runs) for name in runs[0]}
        for runs in zip(*results, strict=True)
    ]
    _print_table(f"{node_count} nodes, all seeds", summary)


def _print_table(title: str, columns: Sequence[dict[str, float]]) -> None:
    print(f"{title:36}" + "".join(f"{name:>16}" for name in ("central", "esnode", "baseline")))
    for name in columns[0]:
        print(f"{name:36}" + "".join(f"{column[name]:16.1f}" for column in columns), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.queue")
    parts = parser.add_subparsers(dest="part", required=True)
    replay = parts.add_parser("replay", help="the order, in virtual time")
    replay.add_argument("folder", type=Path, help="has openb-pods.csv.gz")
    replay.add_argument("--nodes", type=int, nargs="+", default=[4, 40])
    replay.add_argument("--seeds", type=int, nargs="+", default=[1, 2, 3, 4])
    replay.add_argument("--limits", type=float, default=0.5, help="the part of jobs with a limit")
    replay.add_argument("--baseline", choices=BASELINES, default="0.8.0")
    parts.add_parser("cancel", help="cancelling a sweep, against cancelling one job")
    parts.add_parser("idle", help="a freed GPU's idle time").add_argument(
        "--jobs", type=int, default=48
    )
    cost = parts.add_parser("cost", help="the CPU and traffic of a long queue")
    cost.add_argument("--jobs", type=int, default=2000)
    cost.add_argument("--seconds", type=float, default=120)
    options = parser.parse_args()
    if options.part == "replay":
        for node_count in options.nodes:
            print_replays(
                options.folder, node_count, options.seeds, options.limits, options.baseline
            )
        return
    from tests.benchmarks.queue import agents

    if options.part == "idle":
        agents.print_idle_time(options.jobs)
    elif options.part == "cancel":
        agents.print_cancellation_time()
    else:
        agents.print_queue_cost(options.jobs, options.seconds)


if __name__ == "__main__":
    main()
