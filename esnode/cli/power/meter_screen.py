"""Renders the meters in `esnode power status`.

A rack's meters are compared with the sum of its nodes' draws, which reveals loads that nothing
accounts for. PUE is the facility's power divided by that of the IT equipment. Power documents list
their budgets under the legacy key `currencies`.
"""

from collections.abc import Sequence
from typing import NamedTuple, cast

from esnode.base.text import UNKNOWN, short_duration
from esnode.cli.power.currents import current_lines, stated_current_lines
from esnode.cli.power.text import figures
from esnode.model.documents.meters import LocalMeter, MeterTotal, PueStatus, SharedMeter
from esnode.model.documents.other_rack import OtherRackPower
from esnode.model.documents.power import NodePowerStatus
from esnode.views.text.cluster_text import cell_text, long_watts
from esnode.views.text.tables.table import TableStyle
from esnode.views.text.text import table


class _MeterRow(NamedTuple):
    meter: SharedMeter | LocalMeter
    role: str
    readers: Sequence[str]


def render_meters(document: NodePowerStatus | OtherRackPower, style: TableStyle) -> str:
    """Render the rack total, PUE and each meter; empty without meters."""
    rack = document.get("rack_meter")
    own = cast("NodePowerStatus", document)  # only a node has the next two keys
    pue = own.get("pue")
    local_meters = own.get("meters") or []

    # List the rack's meters, then those of other domains (`currencies`), and then the meters of
    # this node that are not listed yet.
    rows = [_MeterRow(meter, "rack", meter["readers"]) for meter in rack["meters"]] if rack else []
    for domain in document.get("currencies", ()):
        meters = total["meters"] if (total := domain.get("meter")) else []
        rows += [_MeterRow(meter, domain["currency"], meter["readers"]) for meter in meters]
    listed_ids = {row.meter["id"] for row in rows}
    rows += [
        _MeterRow(meter, meter["role"], ["this node"])
        for meter in local_meters
        if meter["role"] != "rack" and meter["id"] not in listed_ids
    ]
    if not rows:
        return ""
    header = ("METER", "ROLE", "DRAW", "STATE", "AGE", "READ BY")
    lines = [table(header, [_row(row, style) for row in rows], right=(2, 4))]
    lines += [
        f" {cell_text(meter['id'])}: {cell_text(meter['reason'])}"
        for meter in local_meters
        if meter["reason"] and meter["state"] != "standby"
    ]
    stated = [
        meter for domain in document.get("currencies", ()) for meter in domain.get("currents", ())
    ]
    for currents_of_pdu in stated:
        lines += ["", *stated_current_lines(currents_of_pdu, style)]
    stated_ids = {meter["meter"] for meter in stated}
    for meter in local_meters:
        if meter["id"] not in stated_ids and (currents := current_lines(meter.get("currents"))):
            lines += ["", f" currents of {cell_text(meter['id'])}"]
            lines += [f"  {line}" for line in currents]
    facts = _rack_facts(rack, style) if rack else []
    if pue:
        facts.append(_pue_fact(pue, style))
    return "\n".join((*lines, "", figures(facts, right=(), indent=" "))).rstrip()


def _row(row: _MeterRow, style: TableStyle) -> tuple[str, ...]:
    meter, role, readers = row
    return (
        cell_text(meter["id"]),
        cell_text(role),
        long_watts(meter["watts"], style.units),
        cell_text(meter["state"]).replace("_", " "),
        short_duration(meter["age_seconds"]),
        cell_text(", ".join(readers)) if len(readers) <= 3 else f"{len(readers)} nodes",
    )


def _rack_facts(rack: MeterTotal, style: TableStyle) -> list[tuple[str, str, str]]:
    """Compare the rack's meters with the sum of its nodes."""
    missing = rack["nodes_missing_count"]
    static = rack["static_watts"]
    unaccounted = long_watts(rack["unaccounted_watts"], style.units)
    is_divided = unaccounted == UNKNOWN and None not in (rack["watts"], rack["nodes_watts"])
    if is_divided:
        basis = "nodes without a meter divide the rack's reading among themselves"
    else:
        basis = "metered less the nodes' sum"
        if static:
            basis += f" and {long_watts(static, style.units)} of static loads"
    return [
        (
            "metered",
            long_watts(rack["watts"], style.units),
            cell_text(rack["reason"] or "sum of the rack's meters"),
        ),
        (
            "nodes' sum",
            long_watts(rack["nodes_watts"], style.units),
            f"without {missing} not reporting" if missing else "",
        ),
        (
            "unaccounted",
            f"at most {unaccounted}" if missing and unaccounted != UNKNOWN else unaccounted,
            basis,
        ),
    ]


def _pue_fact(pue: PueStatus, style: TableStyle) -> tuple[str, str, str]:
    if pue["ratio"] is None:
        return "PUE", UNKNOWN, cell_text(pue["reason"])
    facility = long_watts(pue["facility_watts"], style.units)
    it = long_watts(pue["it_watts"], style.units)
    source = "IT meters" if pue["it_source"] == "meters" else "this cluster"
    return "PUE", f"{pue['ratio']:.2f}", f"facility {facility}, {source} {it}"
