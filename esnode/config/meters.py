"""Parses `[[drivers]]` tables. Errors never quote a value that could be a secret.

Each table describes one external device, such as a PDU, a BMC or a sensor, and becomes a
`MeterSpec`. Its *role* says what it measures: a rack, a larger power domain, a node, the facility
or its IT load. A ``sensor`` is only exported as metrics. A *point* is one value on the device, and
a *preset* stands for the points of a known vendor.
"""

import difflib
import re
from collections.abc import Callable, Mapping, Sequence
from urllib.parse import urlsplit

from cluster.base.ids import parse_rack
from cluster.base.structs import dataclass
from cluster.power.meter import METER_ID_CHARACTERS_MAX, RACK_METERS_MAX
from esnode.base.inputs import quantities
from esnode.base.inputs.errors import BadValue, shortened
from esnode.base.inputs.names import fold_name, parse_name
from esnode.config import meter_points, values
from esnode.config.values import parse_boolean, parse_interval_seconds, parse_text
from esnode.drivers.meters import spec as specs
from esnode.drivers.meters.presets import PRESETS
from esnode.drivers.meters.spec import MeterSpec, PointSpec, Secret

TABLES_MAX = 1000
MAX_WATTS = {"rack": 2e6, "domain": 2e9, "node": 1e5, "facility": 2e9, "it": 2e9, "sensor": 2e9}
"""The roles, each with its default for `max_watts`."""
# Readings of these meters are shared with other nodes through gossip.
GOSSIPED_ROLES = ("rack", "domain")
SCHEMES = {
    "snmp": ("snmp", "udp"),
    "redfish": ("https", "http"),
    "modbus": ("modbus", "tcp"),
    "mqtt": ("mqtt", "tcp", "mqtts", "ssl"),
    "dnp3": ("dnp3", "tcp"),
}
PORTS = {"snmp": 161, "redfish": 80, "modbus": 502, "mqtt": 1883, "dnp3": 20000}
TLS_PORTS = {"redfish": 443, "mqtt": 8883}
# Other accepted spellings, after `_choice` has removed case and separators.
SYNONYMS = {
    "v1": "1", "2": "2c", "v2": "2c", "v2c": "2c", "v3": "3", "sha1": "sha", "aes128": "aes",
    "modbustcp": "modbus", "geist": "vertiv", "sentry": "servertech",
}  # fmt: skip
INTENDED_KEYS = {
    "port": "target", "unit": "slave_id", "unit_id": "slave_id", "device_id": "slave_id",
    "user": "username", "password": "auth_password", "vendor": "preset", "insecure": "verify_tls",
}  # fmt: skip
"""Hints for keys that other tools use."""


@dataclass(frozen=True, slots=True, kw_only=True)
class InvalidTable:
    """A table that cannot be used."""

    name: str
    problem: str
    is_fatal: bool
    """False for a table in esnode-core's form, which release 0.1.0 loaded without checking it."""

    def __str__(self) -> str:
        return f"[[drivers]] {self.name}: {self.problem}"


class _Table:
    """Reads the keys of a table and of its `params`; either place is accepted.

    It remembers which keys were asked for, so that `refuse_unknown_keys` can report the others.
    """

    def __init__(self, table: Mapping[str, object]) -> None:
        params = table.get("params", {})
        if not isinstance(params, Mapping):
            raise BadValue("params is not a table; write [drivers.params]")
        if both := table.keys() & params.keys():
            raise BadValue(f"{shortened(min(both))!r} is also set in params; keep one")
        self.given = {**table, **params}
        self._known = {"params"}

    def get[T](self, key: str, parse: Callable[[object], T], default: T) -> T:
        self._known.add(key)
        return self.require(key, parse) if key in self.given else default

    def require[T](self, key: str, parse: Callable[[object], T], hint: str = "") -> T:
        self._known.add(key)
        if key not in self.given:
            raise BadValue(f"{key} is missing{hint}")
        try:
            return parse(self.given[key])
        except BadValue as error:
            raise BadValue(f"{key} {error}") from None

    def secret(self, key: str) -> Secret | None:
        text = self.get(key, _verbatim, "")
        path = self.get(f"{key}_file", parse_text, "")
        if text and path:
            raise BadValue(f"{key} and {key}_file are both set; keep one")
        if path:
            return Secret(key=f"{key}_file", text=path, is_file=True)
        return Secret(key=key, text=text) if text else None

    def points(
        self, key: str, parse: Callable[[str, bool], PointSpec], role: str
    ) -> tuple[PointSpec, ...]:
        return self.get(key, meter_points.points_of(parse, is_meter=role != "sensor"), ())

    def refuse_unknown_keys(self) -> None:
        if unknown := self.given.keys() - self._known:
            key = shortened(min(unknown))
            intended = INTENDED_KEYS.get(key, key.lower())
            near = difflib.get_close_matches(intended, self._known, n=1, cutoff=0.7)
            hint = f"did you mean {near[0]}?" if near else "agent settings go above [[drivers]]"
            raise BadValue(f"unknown key {key!r} for this protocol; {hint}")


def parse_meters(
    tables: Sequence[Mapping[str, object]],
) -> tuple[list[MeterSpec], list[InvalidTable]]:
    """Return the valid tables and the invalid ones."""
    if len(tables) > TABLES_MAX:
        return [], [InvalidTable(name="tables", problem=f"more than {TABLES_MAX}", is_fatal=True)]
    meters: list[MeterSpec] = []
    invalid: list[InvalidTable] = []
    for number, raw in enumerate(tables, start=1):
        name = f"table {number}"
        try:
            table = _Table(raw)
            name += f" ({table.require('id', _meter_id)})"
            meter = _meter(table)
            _check_conflicts(meter, meters)
            meters.append(meter)
        except BadValue as error:
            params = raw.get("params")
            keys = {*raw, *(params if isinstance(params, Mapping) else ())}
            is_fatal = bool(keys & {"role", "preset"})
            invalid.append(InvalidTable(name=name, problem=str(error), is_fatal=is_fatal))
    return meters, invalid


def _meter(table: _Table) -> MeterSpec:
    """Build a meter from one table, with its protocol's defaults, or raise `BadValue`."""
    protocol = table.require("protocol", _choice(*PORTS))
    if "preset" in table.given or protocol == "redfish":
        table.require("role", parse_text, f"; write one of {', '.join(MAX_WATTS)}")
    role = table.get("role", _choice(*MAX_WATTS), "sensor")
    scheme, host, port = table.require(
        "target", lambda value: _target(value, protocol), '; write target = "HOST:PORT"'
    )
    tls = _tls(table, protocol, scheme) if protocol in TLS_PORTS else None

    # Meters that power control depends on are polled more often, except over Redfish.
    is_fast = role in (*GOSSIPED_ROLES, "node") and protocol != "redfish"
    interval = table.get("interval", parse_interval_seconds, 2.0 if is_fast else 5.0)
    # An MQTT value arrives only when its source publishes, so it stays valid for longer.
    if protocol != "mqtt":
        max_age = 10.0
    elif role == "sensor":
        max_age = 3600.0
    else:
        max_age = 60.0
    default_ports = TLS_PORTS if tls else PORTS
    meter = MeterSpec(
        id=table.require("id", _meter_id),
        protocol=protocol,
        role=role,
        host=host,
        port=port or default_ports[protocol],
        options=_options(table, protocol, role, tls),
        interval_seconds=interval,
        timeout_seconds=table.get("timeout", parse_interval_seconds, 2.0 if is_fast else 5.0),
        max_age_seconds=table.get("max_age", parse_interval_seconds, max(max_age, 3 * interval)),
        max_watts=table.get("max_watts", values.parse_watts, MAX_WATTS[role]),
        is_enabled=table.get("enabled", parse_boolean, True),
        rack=table.get("rack", lambda value: parse_name(value, parse_rack), ""),
        nodes=table.get("nodes", parse_names, ()),
    )

    table.refuse_unknown_keys()
    if not (meter.options.points or "preset" in table.given or protocol == "redfish"):
        keys = {"snmp": "preset or oids", "modbus": "registers", "mqtt": "mappings"}
        if role != "sensor" or protocol in keys:
            raise BadValue(f"nothing to read; set {keys.get(protocol, 'points')}")
    if meter.max_age_seconds < 2 * interval:
        raise BadValue(f"max_age must be at least twice the interval of {interval:g} s")
    if role in GOSSIPED_ROLES and len(meter.id.encode()) > METER_ID_CHARACTERS_MAX:
        raise BadValue(f"the id of a {role} meter has at most {METER_ID_CHARACTERS_MAX} characters")
    return meter


def _check_conflicts(meter: MeterSpec, earlier: Sequence[MeterSpec]) -> None:
    """Raise `BadValue` if a meter clashes with an earlier one that may be in its rack."""
    # A meter without a rack applies to every rack.
    in_rack = [
        spec for spec in earlier if not (spec.rack and meter.rack) or spec.rack == meter.rack
    ]
    for other in in_rack:
        # Meters on different nodes clash only if both are gossiped under one ID.
        if other.nodes and meter.nodes and set(other.nodes).isdisjoint(meter.nodes):
            if other.role == meter.role in GOSSIPED_ROLES and other.id == meter.id:
                raise BadValue("another meter of this rack has the same id")
        elif other.id == meter.id:
            raise BadValue("another table has the same id")
        elif other.role == meter.role != "sensor" and other.fingerprint == meter.fingerprint:
            raise BadValue(f"reads the same values as {other.id}, which would count them twice")
    gossiped_count = sum(spec.role in GOSSIPED_ROLES for spec in in_rack)
    if meter.role in GOSSIPED_ROLES and gossiped_count >= RACK_METERS_MAX:
        raise BadValue(f"a rack has at most {RACK_METERS_MAX} meters; set rack in each table")


def _options(
    table: _Table, protocol: str, role: str, tls: specs.TlsOptions | None
) -> specs.Options:
    match protocol:
        case "snmp":
            return _snmp(table, role)
        case "mqtt":
            return _mqtt(table, role, tls)
        case "modbus":
            return _modbus(table, role)
        case "redfish":
            username, password = _login(table)
            points = table.points("path", meter_points.parse_resource, role)
            return specs.RedfishOptions(
                points=points, username=username, password=password, tls=tls
            )
        case _:
            return specs.Dnp3Options(
                points=table.points("points", meter_points.parse_analog_input, role),
                local_addr=table.get("local_addr", _up_to(65_519), 1),
                remote_addr=table.get("remote_addr", _up_to(65_519), 1024),
            )


def _snmp(table: _Table, role: str) -> specs.SnmpOptions:
    username = table.get("username", parse_text, "")
    hashes = _choice("md5", "sha", "sha224", "sha256", "sha384", "sha512")
    options = specs.SnmpOptions(
        points=table.points("oids", meter_points.parse_oid, role),
        preset=table.get("preset", _choice(*PRESETS), ""),
        version=table.get("version", _choice("1", "2c", "3"), "3" if username else "2c"),
        community=table.secret("community"),
        username=username,
        auth_protocol=table.get("auth_protocol", hashes, "sha"),
        auth_password=table.secret("auth_password"),
        priv_protocol=table.get("priv_protocol", _choice("des", "aes", "aes192", "aes256"), "aes"),
        priv_password=table.secret("priv_password"),
    )
    if options.preset and options.points:
        raise BadValue("preset and oids are both set; keep one")
    if options.priv_password and not options.auth_password:
        raise BadValue("priv_password needs auth_password")
    is_v3 = options.version == "3"
    has_other_versions_secret = options.community if is_v3 else options.auth_password
    if is_v3 != bool(username) or has_other_versions_secret:
        raise BadValue("SNMP version 3 takes a username and passwords; 1 and 2c take a community")
    return options


def _modbus(table: _Table, role: str) -> specs.ModbusOptions:
    points = table.points("registers", meter_points.parse_register, role)
    if not points and role == "sensor":  # esnode-core's default
        points = (meter_points.parse_register("40001:temperature:2:0.1", is_meter=False),)
    return specs.ModbusOptions(
        points=points,
        slave_id=table.get("slave_id", _up_to(255), 1),
        is_holding=table.get("register_type", _choice("input", "holding"), "input") == "holding",
        is_low_word_first=table.get("word_order", _choice("big", "little"), "big") == "little",
    )


def _mqtt(table: _Table, role: str, tls: specs.TlsOptions | None) -> specs.MqttOptions:
    points = table.points("mappings", meter_points.parse_mapping, role)
    mapped = tuple(dict.fromkeys(point.address for point in points))
    topics = table.get("topics", _topics, mapped or ("sensors/#",))
    if not points and role == "sensor":
        points = (PointSpec(address="#", sensor_type="other", unit="", encoding="value"),)
    username, password = _login(table)
    return specs.MqttOptions(
        points=points,
        topics=topics,
        qos=table.get("qos", _up_to(2), 1),
        client_id=table.get("client_id", parse_text, ""),
        timestamp_path=table.get("timestamp_path", _verbatim, "timestamp"),
        username=username,
        password=password,
        tls=tls,
    )


def _login(table: _Table) -> tuple[str, Secret | None]:
    username = table.get("username", _verbatim, "")
    password = table.secret("password")
    if password and not username:
        raise BadValue("password needs a username")
    return username, password


def _tls(table: _Table, protocol: str, scheme: str) -> specs.TlsOptions | None:
    """Return the TLS options, or None without TLS.

    TLS is on by default if the scheme is secure, if a certificate is configured, or for Redfish
    without a scheme. A scheme and `use_tls` must agree.
    """
    options = specs.TlsOptions(
        ca_cert_path=table.get("ca_cert_path", values.parse_optional_text, None),
        client_cert_path=table.get("client_cert_path", values.parse_optional_text, None),
        client_key_path=table.get("client_key_path", values.parse_optional_text, None),
        verify_tls=table.get("verify_tls", parse_boolean, True),
        verify_hostname=table.get("verify_hostname", parse_boolean, True),
    )
    is_secure = scheme in ("https", "mqtts", "ssl")
    has_certificate = bool(options.ca_cert_path or options.client_cert_path)
    default = is_secure or has_certificate or (protocol == "redfish" and not scheme)
    use_tls = table.get("use_tls", parse_boolean, default)
    if scheme and use_tls != is_secure:
        raise BadValue(f"the TLS settings contradict {scheme}:// in the target")
    if options.client_key_path and not options.client_cert_path:
        raise BadValue("client_key_path needs client_cert_path")
    return options if use_tls else None


def _target(value: object, protocol: str) -> tuple[str, str, int | None]:
    """Return the scheme, the host and the port of a target; "" and None for those left out."""
    text = parse_text(value)
    if "@" in text:
        raise BadValue("contains credentials; move them to their own keys")
    malformed = BadValue("is not HOST or HOST:PORT; put an IPv6 address in brackets")
    try:
        url = urlsplit(text if "://" in text else f"//{text}")
        host = url.hostname or ""
        port = url.port
    except ValueError:
        raise malformed from None
    # A host name or IPv4 address, or else an IPv6 address without its brackets.
    if not re.fullmatch(r"([\w-]{1,63}\.)*[\w-]{1,63}\.?|[0-9a-f]*:[\w:.%]+", host, re.ASCII):
        raise malformed
    if port == 0 or url.query or url.fragment or not text.isprintable():
        raise malformed
    if url.scheme not in ("", *SCHEMES[protocol]):
        raise BadValue(f"has a scheme that {protocol} does not use; write HOST:PORT")
    if url.path.rstrip("/") not in ("", "/redfish/v1"):
        raise BadValue("has a path; write HOST:PORT, and a Redfish resource under the key path")
    return url.scheme, host, port


def _meter_id(value: object) -> str:
    text = parse_text(value)
    if len(text) > 64 or not text.isprintable():
        raise BadValue("must have at most 64 printable characters")
    return text


def parse_names(value: object) -> tuple[str, ...]:
    """Parse a list of node names, and reject patterns and ranges."""
    names = tuple(map(fold_name, meter_points.parse_items(value)))
    if any(re.search(r"[\s*?\[\]{};]", name) for name in names):
        raise BadValue('has a space, pattern or range; list each node: ["gpu-01", "gpu-02"]')
    return names


def _topics(value: object) -> tuple[str, ...]:
    return tuple(map(meter_points.check_topic, meter_points.parse_items(value)))


def _verbatim(value: object) -> str:
    if not isinstance(value, str):
        raise BadValue("is not text; put it in quotes")
    return value


def _choice(*choices: str) -> Callable[[object], str]:
    """Return a parser that ignores case and separators, and accepts `SYNONYMS`."""

    def parse(value: object) -> str:
        # Drop separators within the word: "SHA-256" becomes "sha256".
        word = re.sub(r"\b[-_ ]\b|_", "", str(value).strip().lower())
        word = SYNONYMS.get(word, word)
        if word not in choices:
            raise BadValue(f"is not one of {', '.join(choices)}")
        return word

    return parse


def _up_to(maximum: int) -> Callable[[object], int]:
    def parse(value: object) -> int:
        count = quantities.parse_count(value)
        if count > maximum:
            raise BadValue(f"is above {maximum}")
        return count

    return parse
