"""Classifies power sensors by name: the whole node, one power supply, or another component.

IPMI has no sensor type for a node's total, and many BMCs put every sensor on the system board
entity. A name with an unknown word is never a total, so that a component cannot pass for the node.

An *entity* is IPMI's number for the kind of component to which a sensor belongs. The word lists
below are compared with the words of a sensor's name.
"""

import re
from functools import lru_cache
from typing import Literal

from cluster.base.structs import dataclass

SupplySide = Literal["input", "output", "unspecified"]

_SUPPLY_ENTITY = "10"
_COMPONENT_ENTITIES = frozenset({"3", "4", "8", "11", "29", "30", "32", "65"})
"""Processors, disks, memory, add-in cards and fans (IPMI 2.0, table 43-13)."""

_POWER = frozenset({"power", "pwr", "pw", "watt", "watts", "consumption", "usage", "draw"})
_SUPPLY = frozenset({"ps", "psu", "pws", "pmb", "supply", "powersupply"})
_INPUT = frozenset({"in", "input", "pin", "ac"})
_OUTPUT = frozenset({"out", "output", "pout"})
_TOTAL = frozenset({"total", "tot", "sum", "all"})
_NODE = frozenset({"sys", "system", "node", "chassis", "server", "platform", "host"})
_AVERAGE = frozenset({"avg", "average"})
_NEUTRAL = _POWER | _AVERAGE | {"level", "meter", "reading", "consumed", "consump", "vps"}
_NOT_DRAW = frozenset({
    "max", "maximum", "min", "peak", "cap", "capacity", "limit", "rated", "rating", "budget",
    "volt", "voltag", "voltage", "vin", "vout", "curr", "current", "iin", "iout", "temp", "fan",
    "status",
})  # fmt: skip
_COMPONENTS = frozenset({
    "socket", "module", "grace", "cpu", "gpu", "io", "sysio", "soc", "core", "package",
    "processor", "dram", "memory", "mem", "rail", "fan",
})  # fmt: skip


@dataclass(frozen=True, slots=True, kw_only=True)
class SupplySensor:
    """The supply and the side that a sensor measures."""

    supply: tuple[str, ...]
    """The numbers and words that distinguish this supply from the others."""
    side: SupplySide


@lru_cache(maxsize=2048)
def split_words(name: str) -> tuple[str, ...]:
    """Split ``PSU1_PowerIn`` into ``psu``, ``1``, ``power`` and ``in``."""
    return tuple(re.findall(r"[a-z]+|\d+", re.sub(r"(?<=[a-z])(?=[A-Z])", " ", name).lower()))


def is_node_total(name: str, entity: str = "") -> bool:
    """Whether a sensor measures the node: ``Pwr Consumption``, ``Sys Power``, ``Total_Power``."""
    words = set(split_words(name))
    if entity in _COMPONENT_ENTITIES or not words:
        return False
    allowed = _NEUTRAL | _INPUT
    if words & (_TOTAL | _NODE):
        allowed |= _TOTAL | _NODE | _SUPPLY
    elif entity == _SUPPLY_ENTITY and not words & {"consumption", "usage", "meter"}:
        return False
    if "consumption" in words:
        allowed |= {"board"}  # Dell's long name, System Board Pwr Consumption
    return words <= allowed


def is_average(name: str) -> bool:
    """Whether the name marks an average, which lags the draw."""
    return not _AVERAGE.isdisjoint(split_words(name))


def names_component(label: str) -> bool:
    """Whether an ACPI meter's description names a component, such as ``CPU Power Socket 0``."""
    return not (_COMPONENTS | _SUPPLY).isdisjoint(split_words(label))


def classify_supply(name: str, entity: str = "") -> SupplySensor | None:
    """Classify the power sensor of one supply; ``None`` for other sensors and for totals."""
    ordered = split_words(name)
    words = set(ordered)
    if words & (_TOTAL | _NOT_DRAW) or is_node_total(name, entity):
        return None
    generic = _NEUTRAL | _SUPPLY | _INPUT | _OUTPUT | {"dc"}
    supply = tuple(word for word in ordered if word not in generic)
    if not words & _SUPPLY and not (entity == _SUPPLY_ENTITY and all(map(str.isdigit, supply))):
        return None
    side: SupplySide
    if words & _OUTPUT:
        side = "output"
    elif words & _INPUT:
        side = "input"
    else:
        side = "unspecified"
    return SupplySensor(supply=supply, side=side)
