"""SNMP v1, v2c and v3 client.

An OID is the address of one value. A *preset* (see `presets`) lists the tables in which a vendor's
PDUs may report power. The client keeps to the first table that has a value.
"""

import socket
from functools import partial
from itertools import islice

from gufo import snmp
from gufo.snmp.sync import SnmpSession

from cluster.power.meter import MeterState
from esnode.drivers.meters.base import MeterError, make_point, number_of, reveal
from esnode.drivers.meters.currents.snmp import SnmpCurrentClient
from esnode.drivers.meters.presets import ENTERPRISES, PRESETS, Rows
from esnode.drivers.meters.spec import POINTS_MAX, MeterSpec, PointSpec, SnmpOptions
from esnode.model.readings.meters import Point

AUTH_KEYS = {
    "md5": snmp.Md5Key,
    "sha": snmp.Sha1Key,
    "sha224": snmp.Sha224Key,
    "sha256": snmp.Sha256Key,
    "sha384": snmp.Sha384Key,
    "sha512": snmp.Sha512Key,
}
PRIV_KEYS = {
    "des": snmp.DesKey,
    "aes": snmp.Aes128Key,
    "aes192": snmp.Aes192Key,
    "aes256": snmp.Aes256Key,
}
VERSIONS = {"1": snmp.SnmpVersion.v1, "2c": snmp.SnmpVersion.v2c, "3": snmp.SnmpVersion.v3}


class SnmpClient:
    """Reads a vendor preset or a list of OIDs."""

    def __init__(self, spec: MeterSpec, options: SnmpOptions) -> None:
        self._spec = spec
        self._options = options
        self._tables = PRESETS.get(options.preset, ())
        self._session: SnmpSession | None = None

    def read(self) -> list[Point]:
        """Poll the device."""
        try:
            return self._read()
        except snmp.SnmpAuthError:
            advice = "check username, auth_password, priv_password and their protocols"
            raise MeterError(MeterState.DENIED, f"authentication failed; {advice}") from None
        except TimeoutError, BlockingIOError:
            key = "priv_password" if self._options.version == "3" else "community"
            advice = f"check the target, the {key} and the device's access list"
            raise MeterError(MeterState.UNREACHABLE, f"no response; {advice}") from None
        except snmp.SnmpError:
            raise MeterError(MeterState.INVALID, "the SNMP response is malformed") from None

    def close(self) -> None:
        """Drop the session, which closes its socket."""
        self._session = None

    def current_client(self) -> SnmpCurrentClient | None:
        """Return a client for the currents of a preset's PDU, with a session of its own."""
        preset = self._options.preset
        return SnmpCurrentClient(preset, self._connect) if preset else None

    def _read(self) -> list[Point]:
        if self._session is not None:
            try:
                return self._query(self._session)
            except snmp.SnmpAuthError:
                self.close()  # a v3 session expires when it idles or the device restarts
        self._session = self._connect()
        return self._query(self._session)

    def _connect(self) -> SnmpSession:
        spec = self._spec
        options = self._options
        addresses = socket.getaddrinfo(spec.host, spec.port, type=socket.SOCK_DGRAM)
        session = SnmpSession(
            str(min(addresses)[4][0]),  # prefer IPv4
            spec.port,
            community=reveal(options.community) or "public",
            user=_user(options) if options.version == "3" else None,
            version=VERSIONS[options.version],
            timeout=spec.timeout_seconds,
        )
        session.refresh()
        return session

    def _query(self, session: SnmpSession) -> list[Point]:
        if not self._tables:
            return [_get(session, point) for point in self._options.points]
        for table in self._tables:
            rows = table(partial(_walk, session))
            if any(watts is not None for watts in rows.values()):
                self._tables = (table,)  # another table might cover fewer units
                return [make_point(PointSpec(address=oid), watts) for oid, watts in rows.items()]
        # The library returns no rows when a device demands a higher security level.
        is_unencrypted = self._options.version == "3" and not self._options.priv_password
        access = "whether the user needs a priv_password" if is_unencrypted else "the SNMP view"
        raise MeterError(
            MeterState.INVALID,
            f"the device reports no power under the {self._options.preset} OIDs; check the preset "
            f"and {access}, or list oids",
        )


def _user(options: SnmpOptions) -> snmp.User:
    auth = reveal(options.auth_password).encode()
    priv = reveal(options.priv_password).encode()
    return snmp.User(
        options.username,
        auth_key=AUTH_KEYS[options.auth_protocol](auth) if auth else None,
        priv_key=PRIV_KEYS[options.priv_protocol](priv) if priv else None,
    )


def _get(session: SnmpSession, point: PointSpec) -> Point:
    try:
        return make_point(
            point, session.get(point.address), "the OID is missing, not permitted or not a number"
        )
    except snmp.NoSuchInstance:
        return make_point(point, None, "no such OID")


def _walk(session: SnmpSession, column: str) -> Rows:
    """Read a table column, and return its values by row index."""
    root = f"{ENTERPRISES}.{column}"
    rows = list(islice(session.fetch(root), POINTS_MAX + 1))
    if len(rows) > POINTS_MAX:
        raise MeterError(MeterState.INVALID, f"{root} has more than {POINTS_MAX} rows")
    return {oid.removeprefix(f"{root}."): number_of(value) for oid, value in rows}
