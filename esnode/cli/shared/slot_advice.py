"""Tells the operator when a node that joined the cluster still needs a power slot.

Terms:

- A *slot* is a place in a budget, for one node or for a *static load* that is not capped, such as a
  switch.
- Power documents list the power domains (racks, rows, feeds ...) under the legacy key `currencies`,
  and a domain's ID under `currency`.
"""

import contextlib
from collections.abc import Mapping
from itertools import count
from typing import TYPE_CHECKING, Any

from cluster.rack.domain_ids import rack_domain_id

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint

PATH = "/v1/power"


SCHEMA = "esnode.power/"


FREE = ("empty", "off")
"""States of available slots."""


def fetch_slot_hint(endpoint: "AgentEndpoint", node: Mapping[str, Any]) -> str:
    """Return `slot_hint` for the agent's rack; empty if the request fails."""
    from esnode.client import AgentRefused, AgentUnreachable, request_document
    from esnode.power.admin._blocked_udp import udp_advice
    from esnode.power.admin.inventory import read_machines

    try:
        power = request_document(endpoint, PATH, schema=SCHEMA)
        with contextlib.suppress(AgentRefused):
            # The joined node has no power reports yet, so its slots lack the name of a dead node.
            # Take the names from the cluster status instead.
            status = request_document(endpoint, "/v1/cluster", schema="esnode.cluster_status/")
            namesakes = [member for member in status["nodes"] if member["name"] == node["name"]]
            machines = read_machines({"nodes": namesakes})
            others = [
                machine.node_id for machine in machines if machine.node_id.hex() != node["id"]
            ]
            if advice := udp_advice(machines, others):
                return f"the name is still in use: the other {advice}"
            names = {member["id"]: member["name"] for member in status["nodes"]}
            for domain in power["currencies"]:
                for slot in domain["slots"]:
                    slot["node"] = names.get(slot["node_id"], slot.get("node"))
        return slot_hint(power, node)
    except (AgentRefused, AgentUnreachable, KeyError, TypeError):
        return ""


def _free_slot(domain: Mapping[str, Any], name: str) -> str:
    """Choose the node's former slot, another empty one, or the first unused name."""
    former = [slot["slot"] for slot in domain["slots"] if slot.get("node") == name]
    free = [str(slot["slot"]) for slot in domain["slots"] if slot["state"] in FREE]
    free.sort(key=lambda slot: slot not in former)
    taken = {slot["slot"] for slot in domain["slots"]}
    unused = (f"u{number:02}" for number in count(1) if f"u{number:02}" not in taken)
    return free[0] if free else next(unused)


def slot_hint(power: Mapping[str, Any], node: Mapping[str, Any]) -> str:
    """Suggest the `power join` command for a node without a slot; otherwise empty."""
    name = node["name"]
    for domain in power["currencies"]:
        if domain["currency"] != rack_domain_id(node["rack"]):
            continue
        if any(slot["node_id"] == node["id"] for slot in domain["slots"]):
            return ""
        for slot in domain["slots"]:
            if slot.get("node") == name and slot["node_id"] and slot["state"] not in FREE:
                return (
                    f"rack {node['rack']} has a power budget, and {name} runs no jobs until it is "
                    f"added. Slot {slot['slot']} holds the old {name} ({slot['node_id'][:8]}); "
                    f"if that machine is off: `esnode cluster recover {name} --powered-off`"
                )
        return (
            f"rack {node['rack']} has a power budget, and {name} runs no jobs until it is added: "
            f"`esnode power join {name} --slot {_free_slot(domain, name)}`"
        )
    return ""
