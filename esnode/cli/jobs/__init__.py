"""The `esnode job` command group."""

import click

from esnode.cli.shared.lazy import LazyCommands

COMMANDS = {
    "submit": "esnode.cli.jobs.submit.command:submit",
    "lint": "esnode.cli.jobs.submit.command:lint",
    "list": "esnode.cli.listings:list_jobs",
    "status": "esnode.cli.jobs.views:show",
    "show": "esnode.cli.jobs.views:show",
    "explain": "esnode.cli.jobs.explain:explain",
    "logs": "esnode.cli.jobs.logs:logs",
    "wait": "esnode.cli.jobs.wait:wait",
    "exec": "esnode.cli.jobs.exec:exec_in_job",
    "stop": "esnode.cli.jobs.stop:stop",
    "cancel": "esnode.cli.jobs.stop:cancel",
    "resume": "esnode.cli.jobs.stop:resume",
    "update": "esnode.cli.jobs.update:update",
    "priority": "esnode.cli.jobs.many:priority",
    "time": "esnode.cli.jobs.many:time_limit",
    "limits": "esnode.cli.jobs.limits:limits",
    "migrate": "esnode.cli.jobs.migrate:migrate",
    "output": "esnode.cli.jobs.output:output",
    "where": "esnode.cli.jobs.reclaim:where",
    "reclaim": "esnode.cli.jobs.reclaim:reclaim",
}
"""The location of each command, as ``module:attribute``."""

SUMMARIES = {
    "submit": "Submit a job. It is persisted before the command returns.",
    "lint": "Validate job files and show their defaults.",
    "list": "List the jobs of this node (alias: ls).",
    "status": "Alias for show.",
    "show": "Show a job's state, resource use and spec.",
    "explain": "Explain a job's placement, or why it is waiting.",
    "logs": "Print a job's output from all attempts.",
    "wait": "Wait until jobs end, and exit with their result.",
    "exec": "Run a command or a shell inside your running job.",
    "stop": "Drain, checkpoint and stop jobs.",
    "cancel": "End jobs without a checkpoint, or delete their files.",
    "resume": "Queue stopped or failed jobs again.",
    "update": "Correct the command or resources of a job that is not running.",
    "priority": "Change the priority of queued jobs.",
    "time": "Set or extend the time limit of jobs.",
    "limits": "Show or set the queue's order and each user's limits.",
    "migrate": "Migrate a job to another node.",
    "output": "Inside a job: write results, fenced against stale copies.",
    "where": "Show a job's state on every node.",
    "reclaim": "Recover a job from a node that is powered off.",
}
"""The one-line help of each command, so that listing the commands imports none of them."""

_REPLACED = {
    "list": "esnode jobs --local",
    "status": "esnode job show",
}
"""Second names, each with the command that the manual uses."""


@click.group(
    cls=LazyCommands,
    places=COMMANDS,
    summaries=SUMMARIES,
    advanced=("output", "where", "reclaim"),
    replaced=_REPLACED,
)
def job() -> None:
    """Submit and operate jobs.

    A job waits until its GPUs and their minimum power are available, runs as the submitting user,
    and survives restarts of the agent. Commands that take a JOB work from any node.

    \b
    The smallest file:
      name: ticker
      command: [bash, -c, "while date; do sleep 1; done"]
      devices: {gpu: 1}

    \b
    With an agent running:
      esnode job lint ticker.yaml --explain       validate it and show the defaults
      esnode job submit ticker.yaml
      esnode job submit --gpus 1 -- python train.py
      esnode jobs
      esnode job logs ticker --follow
      esnode job stop ticker

    JOB is an id, an id suffix, or a name. Your own jobs' names come first.

    Exit codes: 0 success, 1 rejected or the job failed, 2 usage error, 3 agent unreachable, 4
    permission denied.
    """
