"""Tells the operator when a node that joined the cluster still needs a power slot."""

import contextlib
import copy
from collections.abc import Container, Mapping
from itertools import count
from typing import TYPE_CHECKING

from cluster.base.members import UNREACHABLE_STATES
from cluster.power.domain_ids import rack_domain_id
from esnode.model.documents.cluster import MemberIdentity
from esnode.model.documents.power import DomainStatus, NodePowerStatus
from esnode.model.power_states import VACANT_SLOTS, SlotState
from esnode.model.routes.cluster import CLUSTER_STATUS
from esnode.model.routes.power import NODE_POWER
from esnode.sdk.base.text import replacement_hint

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint

PATH = "/v1/power"


SCHEMA = "esnode.power/"


def fetch_slot_hint(endpoint: AgentEndpoint, node: MemberIdentity) -> str:
    """Return `slot_hint` for the agent's rack; empty if the request fails."""
    from esnode.client import AgentRefused, AgentUnreachable
    from esnode.client.routes import fetch
    from esnode.power.budgets.blocked_udp import udp_advice
    from esnode.power.budgets.inventory import read_machines

    absent_ids: set[str] = set()
    try:
        power = fetch(endpoint, NODE_POWER)
        with contextlib.suppress(AgentRefused):
            # The joined node has no power reports yet, so its slots lack the name of a dead node.
            # Take the names from the cluster status instead.
            status = fetch(endpoint, CLUSTER_STATUS)
            namesakes = [member for member in status["nodes"] if member["name"] == node["name"]]
            machines = read_machines({"nodes": namesakes})
            others = [
                machine.node_id for machine in machines if machine.node_id.hex() != node["id"]
            ]
            if advice := udp_advice(machines, others):
                return f"the name is still in use: the other {advice}"
            names = {member["id"]: member["name"] for member in status["nodes"]}
            power = _with_node_names(power, names)
            # A member that answers on TCP is running, and must not be declared off.
            present_ids = {
                member["id"]
                for member in status["nodes"]
                if member["state"] not in UNREACHABLE_STATES or member.get("is_udp_blocked")
            }
            # Go by the slots: a member that left before this node joined is not listed at all.
            slots = (slot for domain in power["currencies"] for slot in domain["slots"])
            absent_ids = {slot["node_id"] for slot in slots if slot["node_id"]} - present_ids
        return slot_hint(power, node, absent_ids)
    except AgentRefused, AgentUnreachable, KeyError, TypeError:
        return ""


def _with_node_names(power: NodePowerStatus, names: Mapping[str, str]) -> NodePowerStatus:
    """Return a copy whose slots have the names that `names` gives by node ID."""
    named = copy.deepcopy(power)
    for domain in named["currencies"]:
        for slot in domain["slots"]:
            slot["node"] = names.get(slot["node_id"] or "", slot.get("node"))
    return named


def free_slot(domain: DomainStatus, name: str) -> str:
    """Choose the node's former slot, an empty one, a retired node's, or the first unused name."""
    free = [slot for slot in domain["slots"] if slot["state"] in VACANT_SLOTS]
    free.sort(key=lambda slot: (slot.get("node") != name, slot["state"] != SlotState.EMPTY))
    taken = {slot["slot"] for slot in domain["slots"]}
    unused = (f"u{number:02}" for number in count(1) if f"u{number:02}" not in taken)
    return str(free[0]["slot"]) if free else next(unused)


def _join_advice(domain: DomainStatus, name: str, absent_ids: Container[str]) -> str:
    """Name the `power join` command, and the alternative if the node may succeed a member."""
    slot = free_slot(domain, name)
    absent = [
        other["node"] or other["node_id"][:8]
        for other in domain["slots"]
        if other["node_id"] and other["node_id"] in absent_ids
        if other["state"] not in VACANT_SLOTS
    ]
    if not absent:
        return f"`esnode power join {name} --slot {slot}`"
    # No slot can be created until the absent member returns or is retired. In the second case its
    # slot is vacant, and the command must take that one.
    exists = any(other["slot"] == slot for other in domain["slots"])
    option = f" --slot {slot}" if exists else ""
    return f"`esnode power join {name}{option}`. {replacement_hint(name, absent)}"


def slot_hint(power: NodePowerStatus, node: MemberIdentity, absent_ids: Container[str] = ()) -> str:
    """Suggest the `power join` command for a node without a slot; otherwise empty.

    `absent_ids` has the IDs of the members that the node may be replacing.
    """
    name = node["name"]
    for domain in power["currencies"]:
        if domain["currency"] != rack_domain_id(node["rack"]):
            continue
        if any(slot["node_id"] == node["id"] for slot in domain["slots"]):
            return ""
        for slot in domain["slots"]:
            if slot.get("node") == name and slot["node_id"] and slot["state"] not in VACANT_SLOTS:
                return (
                    f"rack {node['rack']} has a power budget, and {name} runs no jobs until it is "
                    f"added. Slot {slot['slot']} holds the old {name} ({slot['node_id'][:8]}); "
                    f"if that machine is off: `esnode cluster recover {name} --powered-off`"
                )
        return (
            f"rack {node['rack']} has a power budget, and {name} runs no jobs until it is added: "
            f"{_join_advice(domain, name, absent_ids)}"
        )
    return ""
