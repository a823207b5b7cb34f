"""Builds the meter report that a node gossips for a PDU which measures currents."""

from cluster.rack.meter import MeterReport, MeterState
from esnode.power.measure.external_meters._current_reports import (
    CurrentReport,
    amperes_by_place,
    encode_currents,
)
from esnode.readings._currents import CircuitCurrent, MeterCurrents


def meter_report(meter_id, amperes, **more):
    circuits = (CircuitCurrent(circuit=name, amperes=value) for name, value in amperes.items())
    report = CurrentReport(amperes_by_place(MeterCurrents(circuits=tuple(circuits))), 0.0)
    fields = {"state": MeterState.OK, "watts": 1000.0, "age_seconds": 1.0, "max_age_seconds": 10.0}
    fields |= {"currents": encode_currents(report)} | more
    return MeterReport(id=meter_id, fingerprint=sum(meter_id.encode()), **fields)
