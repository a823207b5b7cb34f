"""Builds the meter report that a node gossips for a PDU which measures currents."""

from cluster.power.meter import MeterReport, MeterState
from esnode.model.readings.currents import CircuitCurrent, MeterCurrents
from esnode.power.measure.external_meters.current_reports import (
    CurrentReport,
    amperes_by_place,
    encode_currents,
)


def meter_report(meter_id, amperes, **more):
    circuits = (CircuitCurrent(circuit=name, amperes=value) for name, value in amperes.items())
    report = CurrentReport(amperes_by_place(MeterCurrents(circuits=tuple(circuits))), 0.0)
    fields = {"state": MeterState.OK, "watts": 1000.0, "age_seconds": 1.0, "max_age_seconds": 10.0}
    fields |= {"currents": encode_currents(report)} | more
    return MeterReport(id=meter_id, fingerprint=sum(meter_id.encode()), **fields)
