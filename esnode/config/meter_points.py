"""Parsers for the value lists of `[[drivers]]` tables: OIDs, registers, topics and paths.

A `[[drivers]]` table configures an external power meter or sensor. A *point* is one value to read
from that device, written as fields separated by colons:

- SNMP: ``1.3.6.1.4.1.318.1.1:power:10`` (`parse_oid`)
- DNP3: ``7:power`` (`parse_analog_input`)
- Modbus: ``0x10:power:f32:1000`` (`parse_register`)
- MQTT: ``pdu/a:power:kW:feeds[0].power`` (`parse_mapping`)
- Redfish: ``/redfish/v1/Chassis/1`` (`parse_resource`)

Every parser takes the same arguments, whether or not it needs `is_meter`, and returns a
`PointSpec`. The field `PointSpec.encoding` says how to extract the number from a response: it holds
the register format for Modbus, and the JSON path for MQTT. A `BadValue` message has no subject,
because the caller puts the entry or the setting in front of it.
"""

import math
import re
from collections.abc import Callable

from esnode.base.inputs.errors import BadValue, shortened
from esnode.config.values import parse_text, without_credentials
from esnode.drivers.meters.spec import POINTS_MAX, PointSpec

UNITS = {
    "power": "watts",
    "energy": "",
    "voltage": "volts",
    "current": "amperes",
    "frequency": "hertz",
    "temperature": "celsius",
    "pressure": "",
    "soc": "percent",
    "other": "",
}
"""The sensor types, each with its unit after scaling, if there is a usual one."""
WATTS_PER_UNIT = {"w": 1, "watt": 1, "watts": 1, "kw": 1000, "kilowatt": 1000, "kilowatts": 1000}
MODBUS_TYPES = ("u16", "i16", "u32", "i32", "u64", "i64", "f32", "f64")
REGISTER_COUNTS = {"1": "u16", "2": "u32", "4": "u64"}
"""The Modbus format that a bare number of 16-bit registers stands for."""


def parse_items(value: object) -> tuple[str, ...]:
    """Parse an array, or text separated by commas or line breaks."""
    items = value if isinstance(value, list) else re.split(r"[,\n]", parse_text(value))
    if len(items) > POINTS_MAX:
        raise BadValue(f"has more than {POINTS_MAX} entries")
    texts = tuple(parse_text(item) for item in items if str(item).strip())
    if not texts or not all(text.isprintable() for text in texts):
        raise BadValue("is empty or contains a control character")
    return texts


def points_of(
    parse: Callable[[str, bool], PointSpec], *, is_meter: bool
) -> Callable[[object], tuple[PointSpec, ...]]:
    """Return a parser for a list. A meter, unlike a sensor, sums its power values."""

    def parse_list(value: object) -> tuple[PointSpec, ...]:
        points: dict[tuple[str, str], PointSpec] = {}
        for item in parse_items(value):
            try:
                point = parse(item, is_meter)
                # One MQTT topic may be listed once for each JSON path.
                json_path = point.encoding if parse is parse_mapping else ""
                key = (point.address, json_path)
                if key in points:
                    raise BadValue("is listed twice")
                points[key] = point
            except BadValue as error:
                raise BadValue(f"entry {shortened(without_credentials(item))!r} {error}") from None
        if is_meter and not any(point.sensor_type == "power" for point in points.values()):
            raise BadValue('has no entry of type power; add one, or set role = "sensor"')
        return tuple(points.values())

    return parse_list


def parse_oid(text: str, is_meter: bool) -> PointSpec:
    """Parse ``OID[:TYPE[:SCALE]]``."""
    oid, sensor_type, scale = _fields(text, "OID:TYPE:SCALE", required=1)
    # Accept the forms that net-snmp prints: `.1.3.6.1` and `iso.3.6.1` both mean `1.3.6.1`.
    oid = re.sub(r"^iso\.", "1.", oid.removeprefix("."))
    # An OID starts with 0, 1 or 2, and has at most 128 numbers.
    if not re.fullmatch(r"[012](\.[0-9]{1,10}){2,127}", oid):
        raise BadValue("is not a numeric OID; `snmptranslate -On` converts names")
    return _point(oid, sensor_type or ("power" if is_meter else "other"), scale)


def parse_analog_input(text: str, is_meter: bool) -> PointSpec:
    """Parse ``INDEX:TYPE[:SCALE]``."""
    index, sensor_type, scale = _fields(text, "INDEX:TYPE:SCALE", required=2)
    return _point(_address(index), sensor_type, scale)


def parse_register(text: str, is_meter: bool) -> PointSpec:
    """Parse ``ADDRESS:TYPE:FORMAT[:SCALE]``. A register count as the format means unsigned."""
    address, sensor_type, form, scale = _fields(text, "ADDRESS:TYPE:FORMAT:SCALE", required=3)
    # `uint16` becomes `u16`, and `float32` becomes `f32`.
    form = re.sub(r"^(uint|int|float)", lambda word: word[0][0], form.lower())
    form = REGISTER_COUNTS.get(form, form)
    if form not in MODBUS_TYPES:
        raise BadValue(f"has an unknown format; write one of {', '.join(MODBUS_TYPES)}")
    return _point(_address(address), sensor_type, scale, form)


def parse_mapping(text: str, is_meter: bool) -> PointSpec:
    """Parse ``TOPIC:TYPE:UNIT[:JSON_PATH[:SCALE]]``."""
    topic, kind, unit, path, scale = _fields(
        _with_every_field(text), "TOPIC:TYPE:UNIT:JSON_PATH:SCALE", required=3
    )
    kind = _sensor_type(kind)
    factor = _scale(scale)
    # A path such as `0.1` or `1000` is probably a scale that was written one field too early.
    if not scale and re.fullmatch(r"[0-9]*\.[0-9]+|10+", path):
        raise BadValue(
            f"has a number as its JSON path; for a scale, write {topic}:{kind}:{unit}::{path}, "
            "and for an array index, use brackets: [10]"
        )
    if is_meter and kind == "power":
        if "+" in topic or "#" in topic:
            raise BadValue("has a wildcard, which could hide a missing feed; list each topic")
        if unit.lower() not in WATTS_PER_UNIT:
            raise BadValue("has an unknown power unit; write watts or kW")
        watts_per_unit = WATTS_PER_UNIT[unit.lower()]
        if watts_per_unit != 1 and factor == watts_per_unit:
            raise BadValue("converts kW twice; remove the scale, or write watts")
        unit = "watts"
        factor *= watts_per_unit
    # Normalize the path: `$.feeds[0].power` becomes `feeds.0.power`.
    path = re.sub(r"\[([0-9]+)\]", r".\1", path).lstrip("$.") or "value"
    return PointSpec(
        address=check_topic(topic), sensor_type=kind, unit=unit, scale=factor, encoding=path
    )


def _with_every_field(mapping: str) -> str:
    """Add the optional fields as empty ones, so that the topic may contain colons.

    `_fields` splits from the right, which works only if all five fields are present. For example,
    ``a:b:power:kW`` (topic ``a:b``) becomes ``a:b:power:kW::``.
    """
    fields = [field.strip().lower() for field in mapping.split(":")]
    # Find TYPE by its value. It is the fourth field from the end if nothing was omitted, the third
    # if SCALE was omitted, and the second if JSON_PATH was omitted too. Position 0 is the topic.
    for omitted, type_position in enumerate(range(len(fields) - 4, len(fields) - 1)):
        if type_position > 0 and fields[type_position] in UNITS:
            return mapping + ":" * omitted
    return mapping


def parse_resource(text: str, is_meter: bool) -> PointSpec:
    """Parse the path of a Redfish resource."""
    if not text.startswith("/redfish/"):
        raise BadValue("is not a resource path such as /redfish/v1/Chassis/1")
    return PointSpec(address=text.rstrip("/"))


def check_topic(topic: str) -> str:
    """Validate an MQTT topic filter."""
    # Each level is `+` or plain text, and the last may also be `#`: `pdu/+/power`, `pdu/#`.
    if len(topic) > 256 or not re.fullmatch(r"((\+|[^/+#]*)/)*([+#]|[^/+#]*)", topic):
        raise BadValue("has an invalid topic; + replaces one level, and # only the last")
    return topic


def _fields(text: str, form: str, *, required: int) -> list[str]:
    """Split from the right, so that the first field may contain colons if all are given."""
    count = form.count(":") + 1
    fields = [field.strip() for field in text.rsplit(":", count - 1)]
    fields += [""] * (count - len(fields))
    if not all(fields[:required]):
        raise BadValue(f"is incomplete; write {form}")
    return fields


def _point(address: str, sensor_type: str, scale: str, encoding: str = "") -> PointSpec:
    kind = _sensor_type(sensor_type)
    return PointSpec(
        address=address, sensor_type=kind, unit=UNITS[kind], scale=_scale(scale), encoding=encoding
    )


def _sensor_type(text: str) -> str:
    if text.lower() not in UNITS:
        raise BadValue(f"has an unknown type; write one of {', '.join(UNITS)}")
    return text.lower()


def _address(text: str) -> str:
    text = text.lower()
    if re.fullmatch(r"[0-9]{1,5}|0x[0-9a-f]{1,4}", text):
        address = int(text, 16 if "x" in text else 10)
        if address <= 65_535:
            return str(address)
    raise BadValue("has no address from 0 to 65535")


def _scale(text: str) -> float:
    # Some locales write one thousand as `1.000`.
    if re.fullmatch(r"[1-9][0-9]{0,2}\.000", text):
        raise BadValue(f"has an ambiguous scale; write {text[:-4]} or {text.replace('.', '')}")
    try:
        scale = float(text or 1)
    except ValueError:
        scale = 0.0
    if not scale or not math.isfinite(scale):
        raise BadValue("has an invalid scale; write a factor such as 0.1 or 1000")
    return scale
