"""Arranges domains as a tree. The log has only each domain's racks, so the rest is inferred."""

from collections.abc import Collection, Mapping

from cluster.rack.domain_ids import rack_domain_id


def infer_parts(domain_id: str, racks_of: Mapping[str, Collection[str]]) -> list[str]:
    """Return disjoint smaller domains and single racks that make up a domain above racks.

    Rows are preferred, and larger domains, so a site with rows and feeds consists of its rows.
    """
    left = set(racks_of[domain_id])
    parts = []
    smaller = [one for one, racks in racks_of.items() if racks and set(racks) < left]
    for one in sorted(smaller, key=lambda one: (one.startswith("feed"), -len(racks_of[one]), one)):
        if left.issuperset(racks_of[one]):
            parts.append(one)
            left.difference_update(racks_of[one])
    return [*sorted(parts), *map(rack_domain_id, sorted(left))]
