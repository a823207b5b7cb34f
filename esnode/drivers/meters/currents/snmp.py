"""Reads a PDU's currents over SNMP: walks its tables once, and then requests only the values."""

import functools
from collections.abc import Callable, Mapping
from itertools import islice

from gufo.snmp.sync import SnmpSession

from cluster.base.structs import replace
from esnode.drivers.meters.currents import apc, eaton, raritan, servertech, vertiv
from esnode.drivers.meters.currents.base import CIRCUITS_MAX
from esnode.drivers.meters.currents.snmp_tables import Cell, Family, Index, Source, Walk
from esnode.drivers.meters.presets import ENTERPRISES
from esnode.drivers.meters.spec import POINTS_MAX
from esnode.model.readings.currents import CircuitCurrent

FAMILIES: Mapping[str, tuple[Family, ...]] = {
    "apc": apc.FAMILIES,
    "raritan": raritan.FAMILIES,
    "servertech": servertech.FAMILIES,
    "vertiv": vertiv.FAMILIES,
    "eaton": eaton.FAMILIES,
}
"""By preset, in order of preference. The first with a current is used: they repeat each other."""
OIDS_PER_REQUEST = 20
"""Covers three lines and six banks with their statuses, in an unfragmented datagram."""


class SnmpCurrentClient:
    """A `CurrentClient` for one preset."""

    def __init__(self, preset: str, connect: Callable[[], SnmpSession]) -> None:
        self._families = FAMILIES[preset]
        self._connect = connect
        self._session: SnmpSession | None = None
        self._sources: list[Source] = []

    def discover(self) -> None:
        """Find the first product line whose tables have a current."""
        walk = functools.cache(self._walk)
        for family in self._families:
            sources = list(islice(family(walk), CIRCUITS_MAX))
            currents = (one.amperes(lambda at: walk(at.column).get(at.row)) for one in sources)
            if any(amperes is not None for amperes in currents):
                self._families = (family,)  # another might number the circuits differently
                self._sources = [_without_missing_statuses(one, walk) for one in sources]
                return
        self._sources = []

    def read_currents(self) -> list[CircuitCurrent]:
        """Request each circuit's current and status."""
        cells = (cell for one in self._sources for cell in (one.cell, *one.status_cells))
        oids = list(dict.fromkeys(map(_oid, cells)))
        values: dict[str, object] = {}
        for start in range(0, len(oids), OIDS_PER_REQUEST):
            values |= self._open().get_many(oids[start : start + OIDS_PER_REQUEST])
        return [
            replace(one.circuit, amperes=one.amperes(lambda cell: values.get(_oid(cell))))
            for one in self._sources
        ]

    def close(self) -> None:
        """Drop the session, which closes its socket."""
        self._session = None

    def _open(self) -> SnmpSession:
        self._session = self._session or self._connect()
        return self._session

    def _walk(self, column: str) -> dict[Index, object]:
        root = f"{ENTERPRISES}.{column}"
        return {
            tuple(map(int, oid.removeprefix(f"{root}.").split("."))): _decoded(value)
            for oid, value in islice(self._open().fetch(root), POINTS_MAX)
        }


def _without_missing_statuses(source: Source, walk: Walk) -> Source:
    """Request only OIDs that exist: in SNMPv1, a missing one fails the whole request."""
    cells = tuple(cell for cell in source.status_cells if cell.row in walk(cell.column))
    return source._replace(status_cells=cells)


def _oid(cell: Cell) -> str:
    return ".".join((ENTERPRISES, cell.column, *map(str, cell.row)))


def _decoded(value: object) -> object:
    """Decode an octet string. Some PDUs include its terminating NUL."""
    return value.decode(errors="replace").rstrip("\0") if isinstance(value, bytes) else value
