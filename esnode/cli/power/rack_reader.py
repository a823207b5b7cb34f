"""Reads a rack's budget and slots in the form that the capacity model takes."""

from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

import click

from cluster.base.ids import NodeId
from cluster.rack.domain_ids import domain_id_of
from cluster.rack.ledger.commands import MILLION, Slot
from cluster.rack.ledger.layout import Layout
from esnode.cli.shared.options import control_endpoint
from esnode.client import AgentEndpoint, request_document


def relay_endpoint(ctx: click.Context) -> AgentEndpoint | None:
    """Return the control socket, which relays reads to other nodes; None with --agent."""
    return None if (ctx.find_root().obj or {}).get("agent_url") else control_endpoint(ctx)


def read_domain(
    endpoint: AgentEndpoint, rack: str, *, is_own: bool
) -> tuple[dict[str, Any] | None, bool]:
    """Return the rack's entry of the power status if there is one, and whether it has a budget."""
    path = "/v1/power" if is_own else f"/v1/racks/{quote(rack)}/power"
    power = request_document(endpoint, path, schema="esnode.power")
    found = next(
        (one for one in power["currencies"] if one["currency"] == domain_id_of(rack)), None
    )
    return found, found is not None or bool(power.get("is_governed"))


def layout_of(domain: Mapping[str, Any]) -> Layout:
    """Return the slots of an entry of the power status."""
    slots = (
        Slot(
            name=slot["slot"],
            floor_watts=slot["floor_watts"],
            is_static=slot["is_static"],
            node_id=NodeId.parse(slot["node_id"])
            if slot["node_id"] and slot["state"] != "off"
            else None,
        )
        for slot in domain["slots"]
    )
    return Layout(margin_ppm=round(domain["margin_ratio"] * MILLION), slots=tuple(slots))
