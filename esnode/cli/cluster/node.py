"""The detail view of `esnode cluster status --node NAME`.

In the node's row, each measurement is a dictionary with a `value`, its `source` and its age.
`is_asked` marks the node whose agent answered the request.
"""

from cluster.base.members import RESPONDING_STATES
from cluster.status.conditions import ConditionDocument
from esnode.base.text import UNKNOWN, percent, short_duration
from esnode.model.documents.cluster import MemberStatus
from esnode.views.text.cluster_text import (
    Painter,
    Units,
    cell_text,
    celsius,
    count,
    figure,
    find,
    long_watts,
    of_total,
    quantity,
)
from esnode.views.text.text import labelled


def render_node(node: MemberStatus, *, units: Units, paint: Painter) -> str:
    """Format all known fields of a node."""
    state = cell_text(node["state"])
    since = short_duration(node.get("state_seconds"))
    rows = [
        ("node", f"{cell_text(node['name'])}{'  (asked)' if node.get('is_asked') else ''}"),
        ("id", cell_text(node["id"])),
        ("rack", cell_text(node["rack"])),
        ("state", paint(state, state) + (f" for {since}" if since != UNKNOWN else "")),
        ("last seen", _ago(node.get("last_heard_seconds"))),
        ("address", _address(node)),
        ("round trip", _milliseconds(node.get("round_trip_seconds"))),
        ("version", cell_text(node.get("version"))),
        ("incarnation", f"{count(node.get('epoch'))}, record {count(node.get('sequence'))}"),
        *((label, _watts(node, name, units)) for label, name in _POWERS),
        ("gpus", _gpus(node)),
        ("jobs", count(find(node, "jobs", "running"))),
        ("score", _plain_number(node.get("score"))),
        ("flags", ", ".join(map(cell_text, node.get("flags") or [])) or UNKNOWN),
        *(_condition(condition) for condition in node.get("conditions") or ()),
        ("reported by", ", ".join(map(cell_text, node.get("accusers") or [])) or "none"),
        ("flaps", _plain_number(node.get("flaps_ratio"))),
        ("certificate", _certificate(node)),
    ]
    return labelled(rows)


def _condition(condition: ConditionDocument) -> tuple[str, str]:
    subject = f" ({cell_text(condition['subject'])})" if condition["subject"] else ""
    return cell_text(condition["severity"]), cell_text(condition["message"]) + subject


_POWERS = (("draw", "draw_watts"), ("cap", "cap_watts"), ("limit", "limit_watts"))
"""The power figures to show, as (label, key)."""


def _watts(node: MemberStatus, name: str, units: Units) -> str:
    given = find(node, "power", name)
    text = quantity(given, lambda value: long_watts(value, units), is_last_known=_is_silent(node))
    if text == UNKNOWN:
        return text
    source = find(given, "source")
    age = short_duration(find(given, "age_seconds"))
    parts = [cell_text(source)] if source else []
    if age != UNKNOWN:
        parts.append(f"{age} old")
    if find(given, "estimated") is True:
        parts.append("estimated")
    return f"{text}  ({', '.join(parts)})" if parts else text


def _is_silent(node: MemberStatus) -> bool:
    return node["state"] not in RESPONDING_STATES


def _gpus(node: MemberStatus) -> str:
    gpus = node.get("gpus") or {}
    healthy = of_total(gpus.get("healthy"), gpus.get("total"))
    if healthy == UNKNOWN:
        return UNKNOWN
    parts = [f"{healthy} healthy"]
    for label, name, write, unit in (
        ("utilization", "utilization_ratio", percent, "%"),
        ("memory", "memory_used_ratio", percent, "%"),
        ("hottest", "temperature_max_celsius", celsius, " C"),
    ):
        text = quantity(gpus.get(name), write, is_last_known=_is_silent(node))
        parts.append(f"{label} {text}{unit if text != UNKNOWN else ''}")
    return ", ".join(parts)


def _address(node: MemberStatus) -> str:
    advertised = node.get("address")
    observed = node.get("observed_address")
    if observed and advertised and observed != advertised:
        return f"{cell_text(advertised)} announced, {cell_text(observed)} observed"
    return cell_text(advertised or observed)


def _certificate(node: MemberStatus) -> str:
    certificate = node.get("certificate")
    if not certificate:
        return UNKNOWN
    roles = ",".join(map(cell_text, certificate.get("roles") or [])) or "none"
    return (
        f"{cell_text(certificate.get('serial'))}, {cell_text(certificate.get('validity'))} until "
        f"{cell_text(certificate.get('ends_at'))}, roles {roles}"
    )


def _ago(value: object) -> str:
    text = short_duration(value)
    return text if text == UNKNOWN else f"{text} ago"


def _milliseconds(value: object) -> str:
    seconds = figure(value)
    return UNKNOWN if seconds is None else f"{seconds * 1000:.1f} ms"


def _plain_number(value: object) -> str:
    number = figure(value)
    return UNKNOWN if number is None else f"{number:.2f}".rstrip("0").rstrip(".")
