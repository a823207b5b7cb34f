"""Says which GPUs are free, and why the other idle ones are not."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence

from cluster.status.conditions import ConditionKind
from esnode.base.inputs.ranges import range_list
from esnode.model.documents.cluster import MemberStatus
from esnode.model.documents.gpus import GpuRow
from esnode.model.job_states import FAILED_GPU_STATES, GpuAvailability, GpuUse
from esnode.views.text.cluster_text import count, figure, find

_USERS_MAX = 6
_REASONS_MAX = 4
_NAME_RUNS_MAX = 4
_IDLE_WORDS = {
    GpuAvailability.RESERVED: "reserved for waiting jobs",
    GpuAvailability.CLOSED: "closed to jobs",
}


def state_word(gpu: GpuRow) -> str:
    """Return a GPU's state, with `free`, `reserved` or `closed` in place of `idle` if known."""
    availability = gpu.get("availability")
    if gpu["state"] != GpuUse.IDLE or not availability:
        return gpu["state"]
    # A job that is starting or arriving has the GPU before any process does.
    return (
        GpuAvailability.RESERVED.value if availability == GpuAvailability.IN_USE else availability
    )


def ignored_text(gpu: GpuRow) -> str:
    """Name the faults of a GPU that are only notices; empty if it has none."""
    kinds = gpu.get("ignored_conditions")
    return f"ignored: {', '.join(kinds)}" if kinds else ""


def drain_text(gpu: GpuRow) -> str:
    """Say that an operator has drained a GPU, and why; empty for any other GPU."""
    return f"{gpu['drain']}: {gpu.get('drain_reason')}" if "drain" in gpu else ""


def is_overheating(gpu: GpuRow) -> bool:
    """Whether heat is a GPU's most important state. Its cap may only be the reaction to that."""
    return gpu["state"] not in FAILED_GPU_STATES and gpu["uuid"] in hot_gpus(None, [gpu])


def hot_gpus(node: MemberStatus | None, gpus: Iterable[GpuRow] = ()) -> set[str]:
    """Return the UUIDs of a node's GPUs that overheat, but have no fault.

    The rows of its GPUs also show heat that is too new for a condition, or that is ignored.
    """

    def subjects(*kinds: str) -> set[str]:
        conditions = (node.get("conditions") if node else None) or ()
        return {condition["subject"] for condition in conditions if condition["kind"] in kinds}

    hot = subjects(ConditionKind.OVERHEATING, ConditionKind.THERMAL_SLOWDOWN)
    hot |= {gpu["uuid"] for gpu in gpus if gpu.get("thermal_level") in ("hot", "critical")}
    return hot - subjects(ConditionKind.GPU_FAULT)


def health_text(node: MemberStatus, gpus: Iterable[GpuRow] = (), *, is_silent: bool = False) -> str:
    """Count a node's healthy GPUs. Its own count includes hot GPUs, because they still work."""
    hot_count = len(hot_gpus(node, gpus))
    healthy = node["gpus"]["healthy"]
    healthy = None if healthy is None else max(0, healthy - hot_count)
    verb = "were" if is_silent else "are"
    text = f"{count(healthy)} of {count(node['gpus']['total'])} GPUs {verb} healthy"
    return f"{text}; {hot_count} overheating" if hot_count else text


def counts_text(gpus: Mapping[str, int | None], users: str = "", *, with_free: bool = True) -> str:
    """Format the counts of a rack or the cluster. `users` follows the count of those in use."""
    coverage = ""
    if is_partial_sum(gpus):
        coverage = f"; {count(gpus['known_count'])}/{count(gpus.get('node_count'))} nodes reporting"
    if figure(gpus.get("free")) is None:  # a node has not reported which GPUs are free
        loads = (f"{count(gpus.get(name))} {name}" for name in ("busy", "idle", "unhealthy"))
        return ", ".join(loads) + coverage
    parts = [f"{count(gpus['free'])} free"] if with_free else []
    parts.append(f"{count(gpus.get('in_use'))} in use{users}")
    parts += [f"{count(gpus[key])} {words}" for key, words in _IDLE_WORDS.items() if gpus.get(key)]
    unhealthy = f"; {count(gpus['unhealthy'])} unhealthy" if gpus.get("unhealthy") else ""
    return ", ".join(parts) + unhealthy + coverage


def is_partial_sum(gpus: object) -> bool:
    """Whether the GPU counts of a rack or the cluster leave out a node that does not report."""
    return figure(find(gpus, "known_count")) is not None


def availability_lines(gpus: Sequence[GpuRow]) -> Iterator[str]:
    """Yield the counts with the users, and then why GPUs are reserved or closed."""
    if counts := availability_counts(gpus):
        yield f"GPUs: {counts}"
    yield from unavailability_reasons(gpus)


def availability_counts(gpus: Sequence[GpuRow]) -> str:
    """Count the free and the used GPUs, with their users; empty if no node has said."""
    if not (assessed := [gpu for gpu in gpus if "availability" in gpu]):
        return ""
    states = Counter(gpu["availability"] for gpu in assessed)
    counts = {state.value: states[state] for state in GpuAvailability}
    return counts_text(counts, _users_text(assessed))


def unavailability_reasons(gpus: Sequence[GpuRow]) -> Iterator[str]:
    """Yield why GPUs are reserved or closed, and which nodes have not said."""
    assessed = [gpu for gpu in gpus if "availability" in gpu]
    reserved = _nodes_by_reason(assessed, GpuAvailability.RESERVED)
    for reason, nodes in list(reserved.items())[:_REASONS_MAX]:
        yield f"On {range_list(nodes, _NAME_RUNS_MAX)}: {reason}"
    nodes_by_reason = _nodes_by_reason(assessed, GpuAvailability.CLOSED)
    for reason, nodes in list(nodes_by_reason.items())[:_REASONS_MAX]:
        yield f"Closed on {range_list(nodes, _NAME_RUNS_MAX)}: {reason}"
    if len(nodes_by_reason) > _REASONS_MAX:
        node, *_ = list(nodes_by_reason.values())[_REASONS_MAX]
        yield f"More nodes have other reasons; see for example `esnode gpus {node}`"
    if older := dict.fromkeys(gpu["node_name"] for gpu in gpus if "availability" not in gpu):
        names = range_list(older, _NAME_RUNS_MAX)
        yield f"Whether the GPUs of {names} are free is unknown: upgrade the agent"


def _nodes_by_reason(gpus: Sequence[GpuRow], state: GpuAvailability) -> dict[str, dict[str, None]]:
    nodes_by_reason: dict[str, dict[str, None]] = {}
    for gpu in gpus:
        if gpu["availability"] == state:
            nodes_by_reason.setdefault(gpu.get("why_not_free") or "", {})[gpu["node_name"]] = None
    return nodes_by_reason


def _users_text(gpus: Sequence[GpuRow]) -> str:
    users = Counter(user for gpu in gpus for user in gpu.get("users", ()))
    shown = [f"{user} {held}" for user, held in users.most_common(_USERS_MAX)]
    if len(users) > _USERS_MAX:
        shown.append(f"{len(users) - _USERS_MAX} more users")
    return f" ({', '.join(shown)})" if shown else ""
