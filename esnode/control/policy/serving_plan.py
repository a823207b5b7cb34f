"""Decides which GPUs keep a serving reserve. No I/O.

A *serving reserve* is power that a GPU keeps while its inference server is idle, so that a new
request does not start under a low limit. The node and each job choose a `Reserve`: `auto`, `on`,
`off` or a number of watts.
"""

from collections.abc import Sequence
from urllib.parse import urlsplit

from esnode.base.inputs.reserve import AUTO, OFF, Reserve
from esnode.jobs.inventory.workloads import Workload
from esnode.model.readings.app import AppReading
from esnode.model.readings.snapshot import Snapshot
from esnode.power.measure.demand.serving_reserve import ReserveRequest

_PROCESS_NAMES = {
    "vllm": ("vllm", "tritonserver", "ray::rayworkerw"),
    "sglang": ("sglang",),
    "tgi": ("text-generation",),
    "triton": ("triton",),
    "trtllm": ("trtllm",),
    "llamacpp": ("llama",),
}
"""How the names of each engine's GPU processes begin, where the engine names them."""
_DECODE_PROMPT_RATIO = 0.05
"""A server is decode-only if its prompt tokens are below this fraction of its generated ones."""
_ALWAYS_NAMED = ("llamacpp",)
"""Without such a process on a GPU, this engine runs on the CPU."""


def server_gpus(snapshot: Snapshot, workloads: Sequence[Workload]) -> dict[str, tuple[str, ...]]:
    """Return the GPUs of each scraped inference server, by endpoint."""
    return {
        app.endpoint: _gpus_of(app, snapshot, workloads)
        for app in snapshot.app.endpoints
        if app.is_engine
    }


def plan_reserves(
    snapshot: Snapshot, workloads: Sequence[Workload], setting: Reserve = AUTO
) -> dict[str, ReserveRequest]:
    """Return the reserves by GPU. A job's choice precedes the node's, unless that is ``off``.

    Each step overrides the one before: the GPUs of detected inference servers, the node's setting,
    the jobs' own sizes, and last the removal of the GPUs that opted out. A job's choice ``on`` only
    adds a reserve where there is none yet.
    """
    if setting == OFF:
        return {}
    servers = server_gpus(snapshot, workloads)

    # A GPU is decode-only only if every server that uses it is.
    prefilling = {
        gpu
        for app in snapshot.app.endpoints
        if not _is_decode_only(app)
        for gpu in servers.get(app.endpoint, ())
    }
    requests = {
        gpu: ReserveRequest(
            reason=f"the inference server at {endpoint}", is_decode_only=gpu not in prefilling
        )
        for endpoint, gpus in servers.items()
        for gpu in gpus
    }
    if setting != AUTO:
        request = _request("the whole node, set by `power_serving_reserve`", setting)
        requests = dict.fromkeys((gpu.uuid for gpu in snapshot.gpus), request)
    for workload in workloads:
        choice = _choice_of(workload)
        for gpu in workload.gpus:
            if choice == "on":  # keeps the size that the node has set
                requests.setdefault(gpu, _request(f"job {workload.name}", choice))
            elif isinstance(choice, int):
                requests[gpu] = _request(f"job {workload.name}", choice)
    for gpu in short_hold_gpus(snapshot, workloads, setting):
        requests.pop(gpu, None)
    return requests


def short_hold_gpus(
    snapshot: Snapshot, workloads: Sequence[Workload], setting: Reserve
) -> set[str]:
    """Return the GPUs for which the node, or every job on them, has chosen ``off``."""
    if setting == OFF:
        return {gpu.uuid for gpu in snapshot.gpus}
    choices = [(workload, _choice_of(workload)) for workload in workloads]
    wanted = {  # a service beside a job, such as an exporter, has no say
        gpu
        for workload, choice in choices
        if choice != OFF and (workload.job or workload.tracked or workload.app)
        for gpu in workload.gpus
    }
    declined = {gpu for workload, choice in choices if choice == OFF for gpu in workload.gpus}
    return declined - wanted


def _is_decode_only(app: AppReading) -> bool:
    """Decide by the token counters, which omit the prompts that another worker computed."""
    prompts = [count.tokens_total for count in app.tokens if count.kind == "prompt"]
    generated = [count.tokens_total for count in app.tokens if count.kind == "generation"]
    return bool(prompts) and sum(prompts) < _DECODE_PROMPT_RATIO * sum(generated)


def _request(reason: str, choice: Reserve) -> ReserveRequest:
    return ReserveRequest(reason=reason, watts=choice if isinstance(choice, int) else None)


def _choice_of(workload: Workload) -> Reserve:
    if workload.tracked:
        return workload.tracked.job.power_reserve
    spec = workload.job and workload.job.spec
    if not spec:
        return AUTO
    # A model server is known as such before its first scrape, and without metrics.
    return "on" if spec.power_reserve == AUTO and spec.engine else spec.power_reserve


def _gpus_of(app: AppReading, snapshot: Snapshot, workloads: Sequence[Workload]) -> tuple[str, ...]:
    """Return the GPUs that an inference server uses.

    In order of precedence, these are the GPUs of a workload that is declared as the server's owner,
    the GPUs with a process that is named like the server's engine, and the GPUs of the presumed
    owner. The last applies only to a server on this host whose engine may run under another process
    name.
    """
    owners = [workload for workload in workloads if workload.app == app]
    owned = tuple(gpu for workload in owners for gpu in workload.gpus)
    if app.of or any(workload.job for workload in owners):
        return owned
    of_other_servers = {
        gpu for workload in workloads if workload.app not in (None, app) for gpu in workload.gpus
    }
    names = _PROCESS_NAMES.get(app.engine, ())
    named = tuple(
        gpu.uuid
        for gpu in snapshot.gpus
        if gpu.reading is not None and gpu.uuid not in of_other_servers
        if any(
            (process.name or "").lower().startswith(names)
            for process in gpu.reading.processes or ()
        )
    )
    if len(workloads) == 1 and workloads[0].app is None:  # an esnode job without `metrics_url`
        owned = workloads[0].gpus
    host = urlsplit(app.endpoint).hostname or ""
    is_local = host in ("localhost", "::1") or host.startswith("127.")
    return named or (owned if is_local and app.engine not in _ALWAYS_NAMED else ())
