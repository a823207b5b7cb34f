"""Metrics of external meters and sensors; absent without `[[drivers]]` tables.

A `families` call in the table takes a collector and label names, then one row per metric: (name
without ``esnode_``, Prometheus type, HELP text, reader). A *reader* takes the `MetricsView` of one
scrape and yields (label values, value) pairs. None produces no series.
"""

from collections.abc import Callable, Iterator

from esnode.model.readings.currents import CircuitCurrent
from esnode.model.readings.meters import MeterStatus, Pue
from esnode.telemetry.metrics.alias_rows import Read
from esnode.telemetry.metrics.model import MeterStats, MetricsView, Sample, Value, families


def _meter(get: Callable[[MeterStatus], Value]) -> Read:
    """Read one series per meter, labelled by its ID and role."""
    return lambda view: [
        ((status.id, status.role), get(status))
        for status in (view.meters.meters if view.meters else ())
    ]


def _rack(get: Callable[[MeterStats], Value]) -> Read:
    """Read one series for the rack, and one for each row or feed that has meters."""
    return lambda view: [
        ((stats.domain_id,), get(stats))
        for stats in ((view.meters, *view.meters.domains) if view.meters else ())
    ]


def read_pue(get: Callable[[Pue], Value]) -> Read:
    """Read one unlabelled series, if there is a facility meter."""
    return lambda view: [((), get(view.meters.pue))] if view.meters and view.meters.pue else ()


def _circuit(get: Callable[[CircuitCurrent], Value]) -> Read:
    """Read one series per input line and bank of each PDU."""
    return lambda view: [
        ((meter.id, meter.role, str(one.pdu), str(one.inlet or ""), one.circuit), get(one))
        for meter in (view.meters.meters if view.meters else ())
        for one in (meter.currents.circuits if meter.currents else ())
    ]


def _points(view: MetricsView) -> Iterator[Sample]:
    for meter in view.meters.meters if view.meters else ():
        for point in meter.points:
            yield (meter.id, point.sensor_type, point.unit, point.name), point.value


METERS = (
    *families(
        "meters",
        ("meter", "role"),
        ("meter_up", "gauge", "1 if this node has a valid reading from the meter, 0 if it failed; absent while pending, on standby or disabled.", _meter(lambda m: m.state.is_up)),
        ("meter_power_watts", "gauge", "Sum of the meter's power values. Several nodes may export the same meter: aggregate with max.", _meter(lambda m: m.watts)),
        ("meter_age_seconds", "gauge", "Age of the meter's oldest value in use.", _meter(lambda m: m.age_seconds)),
    ),
    *families(
        "meters",
        ("meter", "role", "pdu", "inlet", "circuit"),
        ("meter_current_amperes", "gauge", "Current of a PDU's input line (l1 to l3) or bank (bank1 and so on). The label pdu counts through a daisy chain. Aggregate the readers with max.", _circuit(lambda c: c.amperes)),
        ("meter_current_rating_amperes", "gauge", "Rating of the line or bank, as the PDU reports it: the breaker's rating, or its continuous 80%.", _circuit(lambda c: c.rating_amperes)),
    ),
    *families("meters", ("driver_id", "sensor_type", "unit", "param"), ("iot_sensor_value", "gauge", "Scaled value of one OID, register, topic or resource.", _points)),
    *families(
        "meters",
        ("currency",),
        ("rack_meter_up", "gauge", "1 if the meters of the rack, row or feed give a complete and plausible total, else 0; absent while pending or disabled.", _rack(lambda m: m.is_rack_up)),
        ("rack_power_metered_watts", "gauge", "Sum of the meters of the rack, row or feed.", _rack(lambda m: m.rack_watts)),
        ("rack_power_unaccounted_watts", "gauge", "Metered rack draw minus the nodes' draw and static loads; absent while a node is not reporting, or if it may hide in the draws that nodes derive from the meter.", _rack(lambda m: m.unaccounted_watts)),
    ),
    *families(
        "meters",
        (),
        ("pue_ratio", "gauge", "Power usage effectiveness: facility power divided by IT power.", read_pue(lambda p: p.ratio)),
        ("pue_facility_power_watts", "gauge", "Sum of the facility meters.", read_pue(lambda p: p.facility_watts)),
        ("pue_it_power_watts", "gauge", "Sum of the IT meters or, without any, the cluster's draw.", read_pue(lambda p: p.it_watts)),
        ("pue_overhead_watts", "gauge", "Facility power minus IT power.", read_pue(lambda p: p.overhead_watts)),
    ),
)  # fmt: skip
