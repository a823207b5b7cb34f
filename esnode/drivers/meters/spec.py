"""Validated meter settings; `esnode.config.meters` parses them."""

import zlib
from dataclasses import field

from cluster.base.structs import dataclass

POINTS_MAX = 1000
"""Values per meter."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Secret:
    """A password or community, or the path of its file."""

    key: str
    """The name of the setting, for error messages."""
    text: str = field(repr=False)
    is_file: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class PointSpec:
    """One value to read."""

    address: str
    """An OID, register number, topic filter, resource path or input index, by protocol."""
    sensor_type: str = "power"
    unit: str = "watts"
    scale: float = 1.0
    """The raw value is multiplied by this."""
    encoding: str = ""
    """A Modbus data type, or the JSON path in an MQTT message."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsOptions:
    """Certificates of a TLS client."""

    ca_cert_path: str | None
    client_cert_path: str | None
    client_key_path: str | None
    verify_tls: bool
    verify_hostname: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class SnmpOptions:
    """SNMP settings. `preset` is empty if the points list OIDs."""

    points: tuple[PointSpec, ...]
    preset: str
    version: str
    community: Secret | None
    username: str = field(repr=False)
    auth_protocol: str
    auth_password: Secret | None
    priv_protocol: str
    priv_password: Secret | None


@dataclass(frozen=True, slots=True, kw_only=True)
class RedfishOptions:
    """Redfish settings. Without points, the client discovers the resources."""

    points: tuple[PointSpec, ...]
    username: str = field(repr=False)
    password: Secret | None
    tls: TlsOptions | None


@dataclass(frozen=True, slots=True, kw_only=True)
class ModbusOptions:
    """Modbus TCP settings."""

    points: tuple[PointSpec, ...]
    slave_id: int
    is_holding: bool
    """Whether to read holding registers instead of input registers."""
    is_low_word_first: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class MqttOptions:
    """MQTT settings."""

    points: tuple[PointSpec, ...]
    topics: tuple[str, ...]
    qos: int
    client_id: str
    timestamp_path: str
    username: str = field(repr=False)
    password: Secret | None
    tls: TlsOptions | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Dnp3Options:
    """DNP3 settings. Without points, all analog inputs are read."""

    points: tuple[PointSpec, ...]
    local_addr: int
    """The DNP3 link address of this agent."""
    remote_addr: int
    """The DNP3 link address of the device."""


Options = SnmpOptions | RedfishOptions | ModbusOptions | MqttOptions | Dnp3Options


@dataclass(frozen=True, slots=True, kw_only=True)
class MeterSpec:
    """One `[[drivers]]` table."""

    id: str
    protocol: str
    role: str
    """What it measures: ``rack``, ``domain``, ``node``, ``facility``, ``it`` or ``sensor``."""
    host: str
    port: int
    options: Options
    interval_seconds: float
    timeout_seconds: float
    max_age_seconds: float
    """An older value counts as unknown."""
    max_watts: float
    """A higher total is rejected as a misreading."""
    is_enabled: bool = True
    rack: str = ""
    """Only nodes of this rack read the meter; empty for any rack."""
    nodes: tuple[str, ...] = ()
    """Only these nodes read the meter; empty for any node."""

    @property
    def target(self) -> str:
        """The address as ``host:port``."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def fingerprint(self) -> int:
        """Identifies the measured circuit, whatever the table's ID and credentials."""
        options = self.options
        parts = sorted(f"{point.address} {point.encoding}" for point in options.points)
        if isinstance(options, ModbusOptions):
            parts.append(str(options.slave_id))
        elif isinstance(options, Dnp3Options):
            parts.append(str(options.remote_addr))
        return zlib.crc32(" ".join((self.target, *parts)).encode())

    def applies_to(self, node: str, rack: str) -> bool:
        """Whether this node reads the meter."""
        return self.rack in ("", rack) and (not self.nodes or node in self.nodes)
