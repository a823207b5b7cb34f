"""Parses power supply states from `ipmitool sdr type 0x08`.

Source: IPMI 2.0 specification, table 42-3 (sensor type 08h); ipmitool, lib/ipmi_sdr.c.

Each line has five cells: name, sensor number, status, entity and a list of states. For example:
``PS1 Status | C8h | ok | 10.1 | Presence detected, Failure detected``. A *bay* is a slot for one
supply.
"""

import re
from collections.abc import Iterator
from typing import NamedTuple

from esnode.model.readings.host import Absence
from esnode.model.readings.power import SupplyReading

SUPPLIES_COMMAND = ("sdr", "type", "0x08")

_PRESENT = "presence detected"
_FAULTS = (
    "failure", "ac lost", "input lost", "out-of-range", "config error", "mismatch",
    "redundancy lost", "redundancy degraded", "non-redundant", "critical", "non-recoverable",
    "configuration error", "ac loss", "power off", "to degraded", "to off line",
)  # fmt: skip
"""Substrings that indicate a fault, including "predictive failure"."""
_NO_HEALTH = frozenset({
    "no reading", "disabled", "device absent", "absent", "device present", "present",
    "fully redundant", "transition to ok",
})  # fmt: skip
"""Known states that are not exported: empty bays, and sensors that accompany a status sensor."""
_FAULT_STATUSES = frozenset({"cr", "lcr", "ucr", "nr", "lnr", "unr"})
"""Critical and non-recoverable, in the third column."""
_FAULT_SENSOR = re.compile(r"fail|fault|los[st]", re.IGNORECASE)
"""Such a sensor reports its fault as "State Asserted"."""
_EMPTY = frozenset({"no reading", "device absent", "absent"})
_FILLED = frozenset({_PRESENT, "device present", "present"})


class _Row(NamedTuple):
    """One sensor's line."""

    sensor: str
    name: str
    """Unique, although sensors can share their name."""
    entity: str
    is_answering: bool
    state: str
    states: set[str]

    @property
    def has_fault(self) -> bool:
        # A sensor whose name denotes a fault reports it as a bare "state asserted".
        if "state asserted" in self.states and _FAULT_SENSOR.search(self.sensor):
            return True
        return any(fault in state for state in self.states for fault in _FAULTS)

    @property
    def is_empty(self) -> bool:
        """Whether an empty bay would show this, as a healthy supply also does on some BMCs."""
        return self.states <= _EMPTY and not self.state[:1].isdigit()

    @property
    def family(self) -> str:
        """Sensors of one kind differ only in their digits, as "PS1 Status" and "PS2 Status" do."""
        return re.sub(r"\d+", "", self.sensor)

    @property
    def bay_name(self) -> str:
        """The sensor's name, with its entity if the name has no number."""
        return self.sensor if self.family != self.sensor else f"{self.sensor} {self.entity}"

    @property
    def bay(self) -> tuple[str, ...]:
        return tuple(re.findall(r"\d+", self.bay_name))


def parse_supply_states(text: str) -> Iterator[SupplyReading | Absence]:
    """Yield each supply's health, or an absence that quotes a state of unknown meaning."""
    for row in _rows(text):
        state = row.state[:120]
        if row.states <= _NO_HEALTH:
            continue
        if row.has_fault or _PRESENT in row.states:
            yield SupplyReading(sensor=row.name, is_ok=not row.has_fault, state=state)
        else:
            yield Absence(what=f"ipmi:{row.name}", reason=f"unknown power supply state {state!a}")


def clear_sensors(text: str) -> tuple[str, ...]:
    """Name the sensors that answer without a fault, as supplies and as bays are named.

    Some BMCs name only faults, so a blank state is healthy. On a BMC that names its filled bays, a
    blank status of any other bay means that the supply was pulled.
    """
    rows = list(_rows(text))
    filled_bays = {row.bay for row in rows if row.states & _FILLED}
    names: list[str] = []
    for row in rows:
        is_status = not _FAULT_SENSOR.search(row.sensor) and "redundan" not in row.sensor.lower()
        is_pulled = is_status and row.is_empty and filled_bays and row.bay not in filled_bays
        is_unread = not row.is_answering or row.states & {*_EMPTY, "disabled"}
        if not (row.has_fault or is_pulled or is_unread):
            names += (row.name, row.bay_name)
    return tuple(dict.fromkeys(names))


def missing_supplies(text: str, seen: set[str]) -> tuple[str, ...]:
    """Name the empty bays that were filled earlier, or that leave a supply without its pair.

    Many chassis have spare bays, and three supplies can be redundant. `seen` collects the filled
    bays.
    """
    filled = list[str]()
    empty = dict[str, str]()
    for row in _rows(text):
        if row.states & _FILLED:
            filled.append(row.family)
            seen.add(row.bay_name)
        elif row.is_empty:
            empty[row.bay_name] = row.family
    is_redundant = "fully redundant" in text.lower()

    def is_unpaired(family: str) -> bool:
        count = filled.count(family)
        return count == 1 or (count % 2 == 1 and not is_redundant)

    return tuple(name for name, family in empty.items() if name in seen or is_unpaired(family))


def _rows(text: str) -> Iterator[_Row]:
    names: set[str] = set()
    for line in text.splitlines():
        cells = [" ".join(cell.split()) for cell in line.split("|")]
        if len(cells) != 5 or not cells[0]:
            continue
        sensor, number, status, entity, shown = cells
        # Add the entity and the number until the name is unique. Empty bays take a name too, or a
        # pulled supply would pass its name to the next one.
        spellings = (sensor, f"{sensor} {entity}", f"{sensor} {entity} {number}")
        if name := next((spelling for spelling in spellings if spelling not in names), None):
            names.add(name)
            state = f"{shown}, critical".lstrip(", ") if status in _FAULT_STATUSES else shown
            yield _Row(sensor, name, entity, status != "ns", state, _asserted_states(state))


def _asserted_states(cell: str) -> set[str]:
    """Return a cell's states, without its numeric reading."""
    parts = (part.strip() for part in cell.lower().split(","))
    return {part for part in parts if part[:1].isalpha() and not part.endswith("deasserted")}
