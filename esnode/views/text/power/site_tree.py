"""The tree of power domains, from the cluster status.

A domain is anything with a power budget. The tree runs from sites, feeds and rows down to racks,
and from a rack to its phases and banks. The ID of a phase or bank contains a *tag* that identifies
its rack.

A budget *binds* when it holds nodes back at present.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from cluster.power.domain_ids import domain_argument, is_rack_domain, rack_domain_id
from esnode.base.inputs.errors import BadValue, shortened
from esnode.base.inputs.names import fold_name
from esnode.base.text import UNKNOWN
from esnode.model.documents.cluster import ClusterStatus, DomainSummary, RackStatus, SiteRow
from esnode.power.site.names import domain_id_in_file, name_in_file
from esnode.power.site.nesting import infer_parts
from esnode.power.wiring.ids import (
    busway_tag,
    busway_tag_in,
    is_circuit_domain,
    rack_tag,
    rack_tag_in,
)
from esnode.views.text.cluster_text import cell_text, long_watts, whole_figure
from esnode.views.text.folding import TROUBLED_MAX, names_line
from esnode.views.text.power.draw import draw_mark
from esnode.views.text.text import table

_DEPTH_MAX = 16


def site_rows(cluster: ClusterStatus, top: str | None = None) -> list[SiteRow]:
    """Return each domain, followed by its parts. Raises `BadValue` if `top` is unknown.

    Racks are listed once: a feed across rows that are shown already has no rows below it.
    """
    domains: dict[str, DomainSummary] = {
        domain["id"]: domain for domain in cluster.get("domains", ())
    }
    parts = _parts(cluster, domains)
    racks_in_domains = {rack for domain in domains.values() for rack in domain["racks"]}
    # Later entries win, so only a rack that the status does not list stays without nodes.
    rows_by_id: dict[str, Any] = {
        **{rack_domain_id(rack): _rack_without_nodes(rack) for rack in racks_in_domains},
        **domains,
        **{rack_domain_id(rack["id"]): _rack(rack) | _notices(rack) for rack in cluster["racks"]},
    }
    children = {part for domain_parts in parts.values() for part in domain_parts}
    # The roots that cover the most racks come first.
    roots = sorted(
        rows_by_id.keys() - children, key=lambda key: (-len(rows_by_id[key]["racks"]), key)
    )
    if top is not None:
        roots = [_find(top, rows_by_id)]
    shown: set[str] = set()

    def rows(key: str, depth: int) -> Iterator[SiteRow]:
        shown.add(key)
        yield rows_by_id[key] | {"depth": depth}
        if depth >= _DEPTH_MAX:
            return
        for part in parts.get(key, ()):
            if part in rows_by_id and part not in shown:
                yield from rows(part, depth + 1)

    return [row for key in roots for row in rows(key, 0)]


def _parts(cluster: ClusterStatus, domains: Mapping[str, DomainSummary]) -> dict[str, list[str]]:
    """Return the IDs directly below each domain. Circuits are below their rack or busway."""
    # A phase or bank has no parts, and a large site has thousands of them.
    racks_of = {key: domain["racks"] for key, domain in domains.items() if domain["racks"]}
    parts = {key: domains[key].get("parts") or infer_parts(key, racks_of) for key in racks_of}
    racks_by_tag = {rack_tag(rack["id"]): rack_domain_id(rack["id"]) for rack in cluster["racks"]}
    busways_by_tag = {busway_tag(key): key for key in racks_of}
    for key in domains:
        if owner := racks_by_tag.get(rack_tag_in(key)) or busways_by_tag.get(busway_tag_in(key)):
            parts[owner] = [*parts.get(owner, ()), key]
    return parts


def _find(text: str, known: Mapping[str, object]) -> str:
    name = fold_name(text)
    for key in (text, rack_domain_id(name), domain_id_in_file(name)):
        if key in known:
            return key
    names = shortened(", ".join(map(name_in_file, known)), 200)
    raise BadValue(f"unknown rack or domain {shortened(text)!r}; there are {names}")


def _rack(rack: RackStatus) -> Any:
    """Without a budget, or until its nodes report one, a rack has only its totals."""
    power = rack["power"]
    is_unknown = rack.get("is_governed") and not power.get("grade")
    return rack.get("domain") or {
        "id": rack_domain_id(rack["id"]),
        "racks": [rack["id"]],
        "budget_watts": power["budget_watts"]["value"],
        "peak_watts": None,
        "limit_watts": None,
        "draw_watts": power["draw_watts"]["value"],
        "is_draw_complete": whole_figure(power["draw_watts"]) is not None,
        "is_draw_estimated": power["draw_watts"].get("estimated", False),
        "caps_watts": power["cap_watts"]["value"],
        "grade": power.get("grade") or "",
        "is_binding": False,
        "problem": "its budget is not known to hold" if is_unknown else "",
    }


def _notices(rack: RackStatus) -> dict[str, list[str]]:
    """A summary's `problem` names only faults, but a notice can be a hazard to a breaker too."""
    verdict = rack.get("verdict")
    conditions = verdict["unmet_conditions"] if verdict else ()
    kinds = {unmet["kind"] for unmet in conditions if unmet["severity"] == "info"}
    return {"notices": sorted(kinds)} if kinds else {}


def _rack_without_nodes(rack: str) -> Any:
    """A rack whose nodes were all removed still has its slots in the domains above."""
    unknown = ("budget_watts", "peak_watts", "limit_watts", "draw_watts", "caps_watts")
    row = {"id": rack_domain_id(rack), "racks": [rack], "grade": "", "has_no_nodes": True}
    return row | dict.fromkeys(unknown) | {"is_draw_complete": False, "is_binding": False}


def needs_attention(row: SiteRow) -> bool:
    """Whether a budget is exceeded or not enforced, or its domain has another problem."""
    if row.get("problem"):
        return True
    bound = row["peak_watts"] or row["budget_watts"]
    return row["grade"] == "C" or (bound is not None and (row["draw_watts"] or 0) > bound)


def fold_tree(rows: Sequence[SiteRow], rows_max: int) -> tuple[list[SiteRow], list[str]]:
    """Return the top levels that fit and the first problems, and lines that name the rest."""
    if len(rows) <= rows_max:
        return list(rows), []
    # The shallowest level that does not fit completely is hidden, with all levels below it.
    hidden_depth = sorted(row["depth"] for row in rows)[rows_max]
    troubled = sorted(filter(needs_attention, rows), key=lambda row: bool(row.get("is_shadow")))
    first = {row["id"] for row in troubled[:TROUBLED_MAX]}
    shown: list[SiteRow] = []
    hidden: dict[str, list[str]] = {"More with problems": []}
    # From the bottom up, so that the parents of a shown row are shown too.
    for row in reversed(rows):
        is_parent = bool(shown) and row["depth"] < shown[-1]["depth"]
        if row["depth"] < hidden_depth or row["id"] in first or is_parent:
            shown.append(row)
            continue
        hidden.setdefault(_folded_label(row), []).append(name_in_file(row["id"]))
    return shown[::-1], [names_line(label, names[::-1]) for label, names in hidden.items() if names]


def _folded_label(row: SiteRow) -> str:
    """Return the label of the line that names a hidden row."""
    if needs_attention(row):
        return "More with problems"
    label = f"Grade {cell_text(row['grade'])}" if row["grade"] else "No budget"
    if row["limit_watts"]:
        label += ", limited"
    if row.get("cut_from_watts"):
        label += ", cut"
    if row["is_binding"]:
        label += ", holding nodes back"
    return label


def render_tree(rows: Sequence[SiteRow]) -> str:
    """Render the rows as an indented table."""
    head = ["DOMAIN", "DRAW", "CAPS", "BUDGET", "GRADE", "NOTE"]
    return table(head, list(map(cells, rows)), right=(1, 2, 3))


def notes_of(row: SiteRow, write_watts: Callable[[int], str] = long_watts) -> str:
    """Describe what an operator should know about a budget."""
    if row.get("has_no_nodes"):
        return "no node in the cluster"
    notes = []
    if row["grade"] == "C" and not row.get("is_shadow"):
        notes.append("NOT enforced")
    if not row["is_draw_complete"]:
        notes.append("not every node reports")
    if row["is_binding"]:
        notes.append("holds nodes back")
    if row.get("parts"):
        notes.append("divided")
    if row.get("is_shadow"):
        notes.append("shadow mode")
    if row["budget_watts"] is None and not row.get("problem"):
        notes.append("no budget")
    for label, watts in (
        ("cut from", row.get("cut_from_watts")),
        ("peak", row["peak_watts"]),
        ("limited to", row["limit_watts"]),
    ):
        if watts:
            notes.append(f"{label} {write_watts(watts)}")
    if row["grade"] != "C" and (problem := row.get("problem")):
        notes.append(shortened(cell_text(problem), 80))
    if notices := row.get("notices"):
        notes.append(f"unmet: {cell_text(', '.join(notices))}")
    return "; ".join(notes)


def indented_name(row: SiteRow) -> str:
    """Return a domain's name at its depth in the tree."""
    return "  " * row["depth"] + cell_text(name_in_file(row["id"]))


def overview_rows(cluster: ClusterStatus) -> list[SiteRow]:
    """Return the domains above racks, the racks whose budget binds, and the notable circuits.

    A circuit is shown, below its rack or busway, only if it binds or has a problem.
    """
    rows = site_rows(cluster) if cluster.get("domains") else []
    circuits = {
        row["id"]
        for row in rows
        if is_circuit_domain(row["id"]) and not row.get("is_shadow")
        if row["is_binding"] or needs_attention(row)
    }
    parent_rack_tags = set(map(rack_tag_in, circuits))
    # Whether any domain lies above the racks, such as a row.
    has_higher_domains = any(
        not (is_rack_domain(row["id"]) or is_circuit_domain(row["id"])) for row in rows
    )

    def is_shown(row: SiteRow) -> bool:
        if is_circuit_domain(row["id"]):
            return row["id"] in circuits
        if not is_rack_domain(row["id"]):
            return True
        return (has_higher_domains and row["is_binding"]) or rack_tag(
            domain_argument(row["id"])
        ) in parent_rack_tags

    return list(filter(is_shown, rows))


def cells(row: SiteRow) -> list[str]:
    """Return a site row's table cells."""
    draw = long_watts(row["draw_watts"])
    return [
        indented_name(row),
        draw_mark(row) + draw,
        long_watts(row["caps_watts"]),
        long_watts(row["budget_watts"]),
        cell_text(row["grade"]) or UNKNOWN,
        notes_of(row),
    ]
