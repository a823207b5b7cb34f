"""Names the fault that leaves jobs less power than the budget has, and its remedy."""

from cluster.power.domain_ids import is_rack_domain
from esnode.base.inputs.errors import shortened_list
from esnode.model.documents.verdict import VerdictCause
from esnode.views.text.cluster_text import cell_text, long_watts

_NAMES_MAX = 3
_LIMIT_SOURCES = {
    "rack": "the power budget",
    "thermal": "thermal control",
    "policy": "a policy",
    "calibration": "a calibration",
    "job": "its own power limit",
    "device": "a GPU that rejects higher limits",
    "heat": "heat",
    "brake": "a power brake",
    "hardware": "a hardware slowdown",
    "other": "a limit set outside esnode",
}


def limit_source_text(source: str) -> str:
    """Name what sets a job's power limit."""
    return _LIMIT_SOURCES.get(source) or cell_text(source)


def down_text(nodes: list[str]) -> str:
    """Say that these nodes do not report."""
    names = cell_text(shortened_list(nodes, _NAMES_MAX))
    return f"{names} {'is' if len(nodes) == 1 else 'are'} not reporting"


def cause_text(cause: VerdictCause) -> str:
    """Complete "jobs are capped while ...". A newer agent's kind is shown as it is."""
    nodes = cause["nodes"]
    names = cell_text(shortened_list(nodes, _NAMES_MAX))
    is_one = len(nodes) == 1
    if cause["kind"] == "absent_nodes":
        domain = "the budget" if is_rack_domain(cause["domain"]) else cell_text(cause["domain"])
        verb = "holds" if is_one else "hold"
        return f"{down_text(nodes)} and {verb} {long_watts(cause['watts'])} of {domain}"
    if cause["kind"] == "faulty_nodes":
        return f"{names} cannot confirm {'its cap' if is_one else 'their caps'}"
    if cause["kind"] == "disk_errors":
        return f"{names} cannot write to disk, and so cannot trade watts"
    return f"{names}: {cell_text(cause['kind'])}"


def absence_remedy(nodes: list[str]) -> str:
    """Say how to get back the watts of nodes that do not report."""
    node = cell_text(nodes[0]) if len(nodes) == 1 else "NODE"
    return (
        f"Start the agent on {node if len(nodes) == 1 else 'each'}. Only if the node is powered "
        f"off, run `esnode cluster recover {node} --powered-off`."
    )


def cause_remedy(cause: VerdictCause) -> str:
    """Return the next step, as a sentence."""
    if cause["kind"] == "absent_nodes":
        return absence_remedy(cause["nodes"])
    return f"Run `esnode power explain {cell_text(cause['nodes'][0])}`."
