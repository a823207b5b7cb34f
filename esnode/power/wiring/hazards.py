"""Statements that are valid, but can leave a breaker unprotected. Previews and status show them."""

from collections.abc import Collection, Iterator

from esnode.base.inputs.errors import shortened_list
from esnode.power.wiring.busway import Busway
from esnode.power.wiring.electrical import covering_lost_pdu
from esnode.power.wiring.model import Cords, Wiring


def is_exposed_to_lost_pdu(wiring: Wiring, cords: Cords | None) -> bool:
    """Whether a lost PDU moves more load to the others than their budgets count."""
    return cords is not None and covering_lost_pdu(wiring, cords) != cords


def probable_rack_mistakes(wiring: Wiring, equipment: Collection[str]) -> Iterator[str]:
    """Yield the probable mistakes of a rack. `equipment` names its loads that are no servers."""
    if wiring.breaker is not None and (warning := wiring.breaker.voltage_warning):
        yield warning
    if wiring.cords is None:
        return
    count = wiring.cords.count
    exempt = {name.casefold() for name in equipment}
    if names := [name for name, one in wiring.plugs if one.count != count and name not in exempt]:
        yield (
            f"{shortened_list(names)}: `plugs` does not list the {count} cords that `cords` "
            "states, and the list counts"
        )


def probable_busway_mistakes(busway: Busway) -> Iterator[str]:
    """Yield the probable mistakes in a busway's breaker."""
    if warning := busway.breaker.voltage_warning:
        yield warning
