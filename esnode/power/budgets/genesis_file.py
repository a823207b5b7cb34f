"""Validates a rack specification loaded from TOML or YAML. Unknown keys are errors.

The specification is the file of `esnode power create --file`. It gives a budget, a safety margin
and one *slot* for each load. A node's slot has a *floor*, the watts that are always reserved for
the node.
"""

import difflib
from collections.abc import Callable, Mapping
from fractions import Fraction

from cluster.base.ids import parse_node_name, parse_rack
from cluster.base.structs import dataclass
from cluster.power.domain_ids import rack_domain_id
from cluster.power.ledger.commands import MILLION, NAME_CHARACTERS_MAX
from esnode.base.inputs.errors import ERRORS_MAX, BadValue, first_errors, shortened
from esnode.base.inputs.names import fold_currency, parse_name
from esnode.power.budgets.errors import raise_if_any
from esnode.power.budgets.quantities import BadQuantity, read_part, read_watts, read_weight

RACK_KEYS = ("rack", "domain", "currency", "budget", "margin", "slots")
SLOT_KEYS = ("slot", "node", "floor", "static", "watts", "weight", "share")
NAME_PATHS = ("rack", "domain", "currency", "slots.slot", "slots.node")
"""Fields that are text even if they look like a number or a boolean in YAML."""
MARGIN_PPM_DEFAULT = 30_000
"""3%, the typical error of node power meters."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SlotSpec:
    """One slot of a rack specification."""

    name: str
    node: str | None = None
    """Node name or ID; None for an empty slot or a load without an agent."""
    floor_watts: int
    is_static: bool = False
    weight: int | None = None
    """The node's initial part of the watts above the floors, relative to the other slots."""
    share_ratio: Fraction | None = None
    """The same part as a fraction. A file uses either this or weights."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RackSpec:
    """A rack specification: budget, margin and slots."""

    domain_id: str
    budget_watts: int
    margin_ppm: int
    slots: tuple[SlotSpec, ...]


def read_rack_spec(document: Mapping[str, object]) -> RackSpec:
    """Parse a rack specification.

    Raises:
        PowerCommandError: with one line per error.
    """
    parser = _SpecParser()
    parser.check_keys("the file", document, RACK_KEYS)
    domain_id = parser.domain_id(document)
    budget = parser.watts("budget", document.get("budget"))
    margin = parser.margin(document.get("margin"))
    slots = parser.slots(document.get("slots"))
    raise_if_any(first_errors(parser.errors), is_usage=True)
    return RackSpec(domain_id=domain_id, budget_watts=budget, margin_ppm=margin, slots=slots)


class _SpecParser:
    """Parses fields and collects all errors. An invalid field gives a placeholder value."""

    def __init__(self) -> None:
        self.errors: list[str] = []

    def check_keys(self, where: str, found: Mapping[str, object], known: tuple[str, ...]) -> None:
        """Report unknown keys, with spelling suggestions."""
        for key in found:
            if key not in known and len(self.errors) <= ERRORS_MAX:
                similar = difflib.get_close_matches(str(key).lower(), known, n=1)
                hint = (
                    f"did you mean {similar[0]}?" if similar else f"valid keys: {', '.join(known)}"
                )
                self.errors.append(f"{where}: unknown key {shortened(str(key))!r}; {hint}")

    def domain_id(self, document: Mapping[str, object]) -> str:
        rack = document.get("rack")
        domain_id = document.get("domain", document.get("currency"))
        if document.keys() >= {"domain", "currency"}:
            self.errors.append("currency is the older name of domain; remove it")
        if isinstance(domain_id, str) and domain_id.partition(":")[2]:
            return fold_currency(domain_id)
        if domain_id is not None:
            self.errors.append('domain: expected KIND:NAME, e.g. "feed-a:r01"')
        elif rack not in (None, ""):
            return rack_domain_id(self.name("rack", rack, parse_rack))
        else:
            self.errors.append('rack: required, e.g. rack = "r01"')
        return ""

    def name(self, where: str, value: object, validate: Callable[[str], str]) -> str:
        try:
            return parse_name(value, validate)
        except BadValue as error:
            self.errors.append(f"{where} {error}")
            return ""

    def watts(self, where: str, value: object) -> int:
        if value is None:
            self.errors.append(f"{where}: a value in watts is required")
            return 0
        try:
            return read_watts(value)
        except BadQuantity as error:
            self.errors.append(f"{where} {error}")
            return 0

    def margin(self, value: object) -> int:
        if value is None:
            return MARGIN_PPM_DEFAULT
        try:
            part = read_part(value)
        except BadQuantity as error:
            self.errors.append(f"margin {error}")
            return 0
        if part > Fraction(1, 2):
            self.errors.append(f"margin is {value!r}; the maximum is 50%")
        return int(part * MILLION)

    def slots(self, value: object) -> tuple[SlotSpec, ...]:
        if not isinstance(value, list) or not value:
            self.errors.append("slots: required; add a [[slots]] table for each rack position")
            return ()
        slots = []
        for number, entry in enumerate(value, start=1):
            if isinstance(entry, Mapping):
                slots.append(self.slot(number, entry))
            else:
                self.errors.append(
                    f"slot {number}: expected a table with keys {', '.join(SLOT_KEYS)}"
                )
        return tuple(slots)

    def slot(self, number: int, table: Mapping[str, object]) -> SlotSpec:
        name = table.get("slot")
        is_named = isinstance(name, str | int) and not isinstance(name, bool)
        name = str(name).strip()
        is_named = is_named and name.isprintable()
        where = f"slot {shortened(name)}" if is_named else f"slot number {number}"
        if not is_named or not 0 < len(name) <= NAME_CHARACTERS_MAX:
            requirement = f"of at most {NAME_CHARACTERS_MAX} characters"
            self.errors.append(f'{where}: needs a name {requirement}, e.g. slot = "u07"')
        self.check_keys(where, table, SLOT_KEYS)
        node = table.get("node")
        is_static = table.get("static", False)
        if not isinstance(is_static, bool):
            self.errors.append(f"{where}: static must be true or false")
        return SlotSpec(
            name=name,
            node=None if node in (None, "") else self.name(f"{where}: node", node, parse_node_name),
            floor_watts=self.charge(where, table, is_static=is_static is True),
            is_static=is_static is True,
            weight=self.weight(where, table),
            share_ratio=self.share(where, table),
        )

    def charge(self, where: str, table: Mapping[str, object], *, is_static: bool) -> int:
        """Return the slot's floor or static load."""
        floor = table.get("floor")
        watts = table.get("watts")
        if is_static:
            if watts is None:
                self.errors.append(
                    f"{where}: a static load needs watts, its maximum draw"
                    + (" (not a floor)" if floor is not None else "")
                )
                return 0
            if floor is not None:
                self.errors.append(f"{where}: a static load cannot have a floor; set only watts")
            return self.watts(f"{where}: watts", watts)
        if watts is not None:
            self.errors.append(f"{where}: watts requires static = true; for a node, set floor")
        elif floor is None:
            self.errors.append(
                f"{where}: needs a floor, the node's idle draw at its lowest power limits"
            )
        return 0 if floor is None else self.watts(f"{where}: floor", floor)

    def weight(self, where: str, table: Mapping[str, object]) -> int | None:
        value = table.get("weight")
        try:
            return None if value is None else read_weight(value)
        except BadQuantity as error:
            self.errors.append(f"{where}: weight {error}")
            return None

    def share(self, where: str, table: Mapping[str, object]) -> Fraction | None:
        value = table.get("share")
        try:
            return None if value is None else read_part(value)
        except BadQuantity as error:
            self.errors.append(f"{where}: share {error}")
            return None
