"""Modbus TCP client. It only reads (function codes 3 and 4)."""

import logging
import struct
from collections.abc import Sequence

from pymodbus.client import ModbusTcpClient
from pymodbus.exceptions import ModbusException

from cluster.power.meter import MeterState
from esnode.drivers.meters.base import MeterError, make_point
from esnode.drivers.meters.spec import MeterSpec, ModbusOptions, PointSpec
from esnode.model.readings.meters import Point

logging.getLogger("pymodbus").setLevel(logging.CRITICAL)  # it would log every failed poll

DATA_TYPES: dict[str, tuple[str, tuple[int, ...]]] = {
    "u16": (">H", (2**16 - 1,)),
    "i16": (">h", (-(2**15), 2**15 - 1)),
    "u32": (">I", (2**32 - 1,)),
    "i32": (">i", (-(2**31), 2**31 - 1)),
    "u64": (">Q", (2**64 - 1,)),
    "i64": (">q", (-(2**63), 2**63 - 1)),
    "f32": (">f", ()),
    "f64": (">d", ()),
}
"""The layout of each type, and the values with which meters report "not available"."""
FLOAT_MIN = 1e-20
"""A smaller float is an integer or has swapped words, and must not pass for 0 W."""


class ModbusClient:
    """Reads a list of registers."""

    def __init__(self, spec: MeterSpec, options: ModbusOptions) -> None:
        self._options = options
        self._client = ModbusTcpClient(
            spec.host, port=spec.port, timeout=spec.timeout_seconds, retries=0
        )

    def read(self) -> list[Point]:
        """Poll the device."""
        try:
            return [self._read_point(point) for point in self._options.points]
        except ModbusException:
            message = "no valid response; check the target and slave_id"
            raise MeterError(MeterState.UNREACHABLE, message) from None
        finally:
            self.close()  # meters accept few connections

    def close(self) -> None:
        """Close the connection."""
        self._client.close()

    def _read_point(self, point: PointSpec) -> Point:
        client = self._client
        options = self._options
        read = client.read_holding_registers if options.is_holding else client.read_input_registers
        count = struct.calcsize(DATA_TYPES[point.encoding][0]) // 2
        response = read(int(point.address), count=count, device_id=options.slave_id)
        if response.isError():
            # Only error responses have this field, and their class differs between versions.
            code = response.exception_code  # type: ignore[attr-defined]
            advice = "check slave_id, register_type and the address, which starts at 0"
            return make_point(point, None, f"Modbus exception {code}; {advice}")
        if len(response.registers) != count:
            return make_point(point, None, "the response has the wrong length")
        words = response.registers[::-1] if options.is_low_word_first else response.registers
        value = _decode(words, point.encoding)
        if isinstance(value, float) and 0 < abs(value) < FLOAT_MIN:
            return make_point(point, None, "implausibly small; check word_order and the format")
        return make_point(point, value)


def _decode(words: Sequence[int], data_type: str) -> object:
    layout, sentinels = DATA_TYPES[data_type]
    (value,) = struct.unpack(layout, struct.pack(f">{len(words)}H", *words))
    return None if value in sentinels else value
