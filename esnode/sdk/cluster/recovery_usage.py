"""Says what the usage report keeps of the nodes that a recovery removes."""

from collections.abc import Collection

from cluster.base.structs import dataclass
from esnode.base.inputs.errors import shortened_list
from esnode.client import AgentEndpoint, AgentRefused, AgentUnreachable
from esnode.client.routes import fetch
from esnode.model.documents.report import UsageCopies, UsageLocation
from esnode.model.routes.control import USAGE_COPIES

_REQUEST_SECONDS = 60.0


@dataclass(frozen=True, slots=True, kw_only=True)
class UsageOutlook:
    """What becomes of the usage."""

    kept: dict[str, str]
    """By the ID of a dead node: where its usage stays."""
    warnings: tuple[str, ...] = ()
    """The usage whose last copy would go."""


def fetch_usage_outlook(endpoint: AgentEndpoint, dead: Collection[str]) -> UsageOutlook:
    """Ask the cluster about the dead nodes with these IDs. A failure must not stop a recovery."""
    try:
        document = fetch(endpoint, USAGE_COPIES, timeout_seconds=_REQUEST_SECONDS)
    except (AgentRefused, AgentUnreachable) as error:
        # COMPAT(0.13): such an agent lacks the route.
        is_old = isinstance(error, AgentRefused) and error.status == 404
        reason = "this node's agent needs an upgrade" if is_old else str(error)
        warning = f"it is unknown whether other nodes have copies of the usage: {reason}"
        return UsageOutlook(kept={}, warnings=(warning,))
    return usage_outlook(document, dead)


def usage_outlook(document: UsageCopies, dead: Collection[str]) -> UsageOutlook:
    """Describe the usage of the dead nodes, and the copies that those nodes may hold."""
    kept = {}
    leaving = []
    lost = []
    lost_earlier = []
    for node in document["nodes"] if document["is_recorded"] else ():
        place = _place(node)
        if node["id"] in dead and place:
            kept[node["id"]] = place
        if node["removed_at"] is not None:
            if not place and node["id"] not in dead:
                lost_earlier.append(node["name"])
        elif node["id"] in dead:
            leaving.append(node["name"])
            if not place:
                lost.append(node["name"])
    warnings = [
        f"the usage of {name} will be missing from every report, because no node that answers has "
        "a whole copy of it. If its disk is readable, keep its usage.sqlite3"
        for name in lost
    ]
    # Only a holder knows which copies it has, and these nodes can no longer be asked.
    if leaving and lost_earlier:
        warnings.append(
            "no node that answers has a whole copy of the usage of "
            f"{shortened_list(lost_earlier)}, which left the cluster earlier. If the last copy is "
            f"on {shortened_list(leaving)}, that usage is lost too"
        )
    return UsageOutlook(kept=kept, warnings=tuple(warnings))


def _place(node: UsageLocation) -> str:
    if node["file_on"]:
        return f"stays in the reports, because {node['file_on']} has its file"
    copies = [copy for copy in node["copies"] if copy["complete_until"]]
    if not copies:
        return ""
    holders = shortened_list([copy["holder"] for copy in copies])
    place = f"stays in the reports up to {copies[0]['complete_until']}; copied to {holders}"
    if copies[0]["is_final"]:
        return place
    return (
        f"{place}. Usage after that time is lost, because the copy does not end with a clean stop."
    )
