"""Names the budget that limits a node under several budgets, and the nodes that hold its watts.

Terms:

- *Demand* is the power that a GPU would draw if it were not capped.
"""

from esnode.base.text import watts_text
from esnode.model.documents.power import DomainStatus, NodePowerStatus
from esnode.views.text.text import one_line

_HOLDERS_MAX = 4


def binding_domain(power: NodePowerStatus) -> DomainStatus | None:
    """Return the entry of a node's own power document that sets its cap; None if unknown."""
    domains = power.get("currencies") or ()
    name = power.get("cap", {}).get("binding_domain")
    return next((domain for domain in domains if domain["currency"] == name), None)


def watt_holders(power: NodePowerStatus) -> str:
    """Say which budget limits a node most, and which nodes hold that budget's other watts.

    `power` is the node's own power document. The result is empty if the node has only one budget,
    or gets its demand.
    """
    domains = power.get("currencies") or ()
    node = power["node"]
    domain = binding_domain(power)
    if domain is None or len(domains) < 2:
        return ""

    own = next((slot for slot in domain["slots"] if slot["node"] == node), None)
    if own is None or (allowed_watts := own["share_watts"]) is None:
        return ""
    if domain.get("peak_watts"):  # the budget can then hold the cap below the share
        allowed_watts = min(allowed_watts, own["cap_watts"] or allowed_watts)
    if (own["demand_watts"] or 0) <= allowed_watts:
        return ""
    shares = [
        (slot["node"], watts)
        for slot in domain["slots"]
        if slot["node"] and slot is not own and (watts := slot["share_watts"]) is not None
    ]
    shares.sort(key=lambda share: -share[1])
    named = [f"{name} ({watts_text(watts)})" for name, watts in shares[:_HOLDERS_MAX]]
    if rest := shares[_HOLDERS_MAX:]:
        named.append(f"{len(rest)} more ({watts_text(sum(watts for _, watts in rest))})")
    holders = f" Its other watts are held by {', '.join(named)}." if named else ""
    bound = "the peak of " if power["cap"].get("is_peak_binding") else ""
    return one_line(f"Of its budgets, {bound}{domain['currency']} limits {node} most.{holders}")
