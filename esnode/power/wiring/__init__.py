"""The electrical model: what a site states about its wiring, and the budgets that follow from it.

A *load* is a node or a static load, such as a switch. Its cords lead to the banks of a PDU, banks
to the PDU's phases, and phases to the lines of a busway. Each of those is a *circuit*, behind a
breaker. A circuit carries a *portion* of each load's draw, taken after the worst failure of power
supplies that the site allows. A circuit that no other bound implies gets a power domain.

- `table` and `cords_table` read the site's statement into the types of `model`.
- `electrical` and `busway` derive circuits, ratings and portions. They do no I/O.
- `ledgers` picks the circuits that need a domain, and `wanted` applies that to a site.
- `second_feed` raises the ratings while redundant feeds work.
- `steps` orders the records that lead there.
- `conditions` checks the signed domains against the statement, whatever created them.
"""
