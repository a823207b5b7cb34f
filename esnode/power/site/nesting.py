"""Arranges domains as a tree. The log has only each domain's racks, so the rest is inferred."""

from collections.abc import Collection, Mapping

from cluster.power.domain_ids import rack_domain_id


def infer_parts(domain_id: str, racks_of: Mapping[str, Collection[str]]) -> list[str]:
    """Return disjoint smaller domains and single racks that make up a domain above racks.

    Rows are preferred, and larger domains, so a site with rows and feeds consists of its rows.
    """
    uncovered = set(racks_of[domain_id])
    smaller = [other for other, racks in racks_of.items() if racks and set(racks) < uncovered]

    def preference(other: str) -> tuple[bool, int, str]:
        return other.startswith("feed"), -len(racks_of[other]), other

    parts = []
    for other in sorted(smaller, key=preference):
        if uncovered.issuperset(racks_of[other]):
            parts.append(other)
            uncovered.difference_update(racks_of[other])
    return [*sorted(parts), *map(rack_domain_id, sorted(uncovered))]
