"""Builds the settings, status and statistics of power meters."""

import tomlkit

from cluster.power.meter import MeterState
from esnode.model.readings.currents import CircuitCurrent, MeterCurrents
from esnode.model.readings.meters import MeterStatus, Point
from esnode.power.measure.external_meters.pue import compute_pue
from esnode.telemetry.metrics.model import MeterStats


def table(protocol, port, **keys):
    """Return the configuration table of a rack meter on loopback."""
    return {"id": "pdu", "protocol": protocol, "role": "rack", "target": f"127.0.0.1:{port}"} | keys


def config_text(*tables):
    return tomlkit.dumps({"drivers": list(tables)})


def meter_status(role, watts):
    return MeterStatus(
        id="mains",
        protocol="modbus",
        role=role,
        state=MeterState.UNREACHABLE if watts is None else MeterState.OK,
        watts=watts,
        age_seconds=1.0,
        points=(Point(name="7", value=watts),),
        currents=MeterCurrents(
            circuits=(CircuitCurrent(circuit="l1", amperes=5.6, rating_amperes=30),)
        ),
    )


def meter_stats(facility_watts, it_watts):
    meters = (meter_status("facility", facility_watts),)
    return MeterStats(
        meters=meters,
        pue=compute_pue(meters, lambda: it_watts),
        domain_id="rack:r01",
        is_rack_up=True,
        rack_watts=it_watts,
        unaccounted_watts=40,
    )
