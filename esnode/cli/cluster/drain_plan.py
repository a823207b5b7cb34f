"""`esnode cluster drain --dry-run`: which nodes can be unplugged, and what blocks the others."""

import json
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import product
from typing import TYPE_CHECKING, Any

from cluster.base.members import DEPARTED_STATES, DOWN_STATES
from esnode.base.inputs.ranges import expand_names
from esnode.cli.cluster.discovery import read_all_members
from esnode.cli.shared.node_lookup import find_node
from esnode.cli.shared.text import echo, fitted
from esnode.client import AgentEndpoint, AgentRefused
from esnode.client.routes import fetch
from esnode.model.documents.cluster import MemberStatus
from esnode.model.documents.migrations import NodeDrainPreview
from esnode.model.routes.cluster import CLUSTER_STATUS
from esnode.model.routes.migration import DRAIN_PLAN, GPU_DRAIN_PLAN
from esnode.sdk.jobs.drains import (
    fetch_node_jobs,
    file_lines,
    jobs_with_files,
    stopped_job_lines,
    stopped_jobs,
)
from esnode.sdk.jobs.gpu_drains import fetch_scheduler, find_drainable_gpu, scheduler_warning
from esnode.views.text.text import one_line

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

SCHEMA = "esnode.drain_preview/1"
TIMEOUT_SECONDS = 15.0
"""Longer than the agent's own timeout for a peer request."""
PARALLEL_REQUESTS = 4
_VERDICTS = {
    "empty": "no jobs. Drain it to keep new jobs away, then unplug it.",
    "drained": "drained. Safe to unplug.",
    "drainable": "can be unplugged after a drain.",
    "blocked": "do NOT unplug; a drain would leave work behind.",
    "unknown": "unknown",
}
_VERDICTS_WITH_STOPPED_JOBS = _VERDICTS | {
    "empty": "no queued or running jobs. Drain it to keep new jobs away, then unplug it.",
    "drained": "drained. Safe to unplug only if it will return.",
}
_GPU_VERDICTS = {
    "empty": "nothing holds it.",
    "drainable": "would be out of service after a drain.",
    "blocked": "would stay in use after a drain.",
}


def preview_drain(
    endpoint: AgentEndpoint, node: str | None, gpus: Sequence[str] = (), *, as_json: bool
) -> bool:
    """Print the drain plan of a host list or of each node; True if all of them can be emptied.

    With `gpus`, each plan is for one of these GPUs of a node.
    """
    cluster = read_all_members(partial(fetch, endpoint, CLUSTER_STATUS))
    if node is None:
        nodes: Sequence[Mapping[str, Any]] = [
            row for row in cluster["nodes"] if row["state"] not in DEPARTED_STATES
        ]
    else:
        nodes = [find_node(cluster, name) for name in dict.fromkeys(expand_names([node]))]
    plans = []
    with ThreadPoolExecutor(PARALLEL_REQUESTS) as pool:
        if gpus:
            previews = pool.map(lambda pair: _fetch_gpu_plan(endpoint, *pair), product(nodes, gpus))
        else:
            previews = pool.map(partial(_fetch_plan, endpoint), nodes)
        for plan in previews:
            plans.append(plan)
            if not as_json:
                _print_plan(plan)
    if as_json:
        echo(json.dumps({"schema": SCHEMA, "nodes": plans}, indent=2))
    else:
        caveat = " Each result assumes that the other nodes stay up." if len(plans) > 1 else ""
        if gpus and caveat:
            caveat = " Each result assumes that no other GPU is drained with it."
        echo(f"Dry run: nothing was changed.{caveat}")
    return all(plan["verdict"] not in ("blocked", "unknown") for plan in plans)


def _fetch_plan(endpoint: AgentEndpoint, node: MemberStatus) -> NodeDrainPreview:
    plan: NodeDrainPreview = {
        "id": node["id"],
        "name": node["name"],
        "verdict": "unknown",
        "jobs": None,
        "error": "",
        "stopped_jobs": None,
        "jobs_with_files": None,
    }
    if node["state"] in DOWN_STATES:
        return plan | {"error": f"the node is {node['state']}, and jobs may still be running on it"}

    try:
        jobs = fetch(endpoint, DRAIN_PLAN, node["id"], timeout_seconds=TIMEOUT_SECONDS)["jobs"]
    except AgentRefused as error:
        return plan | {"error": f"{error}. Check that the agent is reachable and up to date."}
    if jobs:
        verdict = "drainable" if all(job["destination"] for job in jobs) else "blocked"
    else:
        verdict = "drained" if "drained" in node["flags"] else "empty"
    records = fetch_node_jobs(endpoint, node)
    return plan | {
        "verdict": verdict,
        "jobs": jobs,
        "stopped_jobs": stopped_jobs(records),
        "jobs_with_files": jobs_with_files(records),
    }


def _fetch_gpu_plan(endpoint: AgentEndpoint, node: MemberStatus, gpu: str) -> NodeDrainPreview:
    named = find_drainable_gpu(endpoint, node, gpu)
    document = fetch(
        endpoint, GPU_DRAIN_PLAN, node["id"], named.uuid, timeout_seconds=TIMEOUT_SECONDS
    )
    jobs = document["jobs"]
    scheduler = fetch_scheduler(endpoint, node)
    if scheduler or not all(job["destination"] for job in jobs):
        verdict = "blocked"
    else:
        verdict = "drainable" if jobs else "empty"
    return {
        "id": node["id"],
        "name": node["name"],
        "gpu_uuid": named.uuid,
        "gpu_name": named.label,
        "verdict": verdict,
        "jobs": jobs,
        "error": scheduler_warning(scheduler, node, named) if scheduler else "",
        # The node stays, so no stopped job and no file is left behind.
        "stopped_jobs": [],
        "jobs_with_files": [],
    }


def _print_plan(plan: NodeDrainPreview) -> None:
    leaves_nothing = plan["stopped_jobs"] == [] and plan["jobs_with_files"] == []
    verdicts = _VERDICTS if leaves_nothing else _VERDICTS_WITH_STOPPED_JOBS
    lines = [": ".join(filter(None, (plan["name"], verdicts[plan["verdict"]], plan["error"])))]
    if "gpu_name" in plan:
        lines = [f"{plan['gpu_name']} of {plan['name']}: {_GPU_VERDICTS[plan['verdict']]}"]
        lines += [f"  {plan['error']}"] if plan["error"] else []
    for job in plan["jobs"] or ():
        name = f"{job['name']} ({job['job'][-8:]})" if job["job"] else job["name"]
        action = f"would move to {job['destination']}" if job["destination"] else "blocks the drain"
        lines.append(f"  {name} {action}: {job['detail']}")
    if plan["verdict"] != "unknown":
        lines += [f"  {line}" for line in stopped_job_lines(plan["name"], plan["stopped_jobs"])]
        lines += [f"  {line}" for line in file_lines(plan["name"], plan["jobs_with_files"])]
    for line in lines:
        echo(fitted(one_line(line), indent=4))
