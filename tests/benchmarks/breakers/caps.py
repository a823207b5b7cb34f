"""Computes the caps that nodes can get under a set of overlapping power budgets.

All watts count from each node's draw at its lowest limits. A `Room` describes one budget: the watts
that its nodes share, and the fraction of each node's draw that counts against it.
"""

from typing import NamedTuple

_EPSILON = 1e-9


class Room(NamedTuple):
    portions: dict[str, float]
    watts: float


def best_caps(rooms, gains):
    """Return the watts of each node that maximize their sum, weighted by `gains`.

    This is the simplex method with Bland's rule. It starts with every node at its lowest cap.
    """
    scale = max(gains.values(), default=0)
    names = [name for name, gain in gains.items() if gain > _EPSILON * abs(scale)]
    rooms = [room for room in rooms if not room.portions.keys().isdisjoint(names)]
    rows = [
        [
            *(room.portions.get(name, 0.0) for name in names),
            *(float(other is room) for other in rooms),
            room.watts,
        ]
        for room in rooms
    ]
    costs = [*(gains[name] / scale for name in names), *[0.0] * (len(rooms) + 1)]
    basis = list(range(len(names), len(names) + len(rooms)))
    while entering := [column for column, cost in enumerate(costs[:-1]) if cost > _EPSILON]:
        column = entering[0]
        _, _, leaving = min(
            (row[-1] / row[column], basis[index], index)
            for index, row in enumerate(rows)
            if row[column] > _EPSILON
        )
        pivot = [value / rows[leaving][column] for value in rows[leaving]]
        rows = [_eliminated(row, pivot, column) for row in rows]
        costs = _eliminated(costs, pivot, column)
        rows[leaving] = pivot
        basis[leaving] = column
    solution = zip(basis, rows, strict=True)
    return {names[column]: row[-1] for column, row in solution if column < len(names)}


def _eliminated(row, pivot, column):
    if not (factor := row[column]):
        return row
    return [value - factor * other for value, other in zip(row, pivot, strict=True)]


def fair_caps(rooms):
    """Return the caps of busy nodes.

    All caps rise equally, each until one of its node's budgets is used up.
    """
    watts = {name: 0.0 for room in rooms for name in room.portions}
    rising = set(watts)
    while rising:
        steps = {}
        for index, room in enumerate(rooms):
            if rate := sum(portion for name, portion in room.portions.items() if name in rising):
                used = sum(portion * watts[name] for name, portion in room.portions.items())
                steps[index] = (room.watts - used) / rate
        full = min(steps, key=steps.get)
        for name in rising:
            watts[name] += steps[full]
        rising -= rooms[full].portions.keys()
    return watts
