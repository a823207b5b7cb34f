"""DNP3 master over TCP. It only reads static analog inputs (class 0).

DNP3 is a protocol for utility equipment. Its client is the *master*, and the device is the
*outstation*. Class 0 is the current value of every point, as opposed to buffered events.
"""

import logging

from dnp3py import DNP3Config, DNP3Master
from dnp3py.core.exceptions import DNP3Error

from cluster.power.meter import MeterState
from esnode.drivers.meters.base import MeterError, connection_error, make_point
from esnode.drivers.meters.spec import POINTS_MAX, Dnp3Options, MeterSpec, PointSpec
from esnode.model.readings.meters import Point

logging.getLogger("dnp3py").disabled = True  # it would log every poll to standard output


class Dnp3Client:
    """Reads the analog inputs of an outstation."""

    def __init__(self, spec: MeterSpec, options: Dnp3Options) -> None:
        self._points = options.points
        self._master = DNP3Master(
            DNP3Config(
                host=spec.host,
                port=spec.port,
                master_address=options.local_addr,
                outstation_address=options.remote_addr,
                response_timeout=spec.timeout_seconds,
                connection_timeout=spec.timeout_seconds,
                max_retries=0,
                confirm_required=False,  # link confirmations are not used over TCP
            )
        )

    def read(self) -> list[Point]:
        """Poll the outstation."""
        try:
            self._master.open()
            result = self._master.read_class(0)
        except DNP3Error as error:
            raise connection_error(error) from None
        if not result.success:
            message = "no valid response; check local_addr and remote_addr"
            raise MeterError(MeterState.UNREACHABLE, message)
        values = {
            str(point.index): point.value
            for point in result.analog_inputs
            if point.is_online and not point.is_over_range and not point.comm_lost
        }
        points = self._points or [
            PointSpec(address=index, sensor_type="other", unit="") for index in values
        ]
        reason = "the point is missing, offline or over range"
        return [make_point(spec, values.get(spec.address), reason) for spec in points[:POINTS_MAX]]

    def close(self) -> None:
        """Close the connection."""
        self._master.close()
