"""Node power, energy and inference efficiency metrics.

The table groups metrics by their label names. Each row is (name without ``esnode_``, Prometheus
type, HELP text, reader). A *reader* takes the `MetricsView` of one scrape and yields (label values,
value) pairs. None produces no series.

`_BASIC` lists the metrics that `esnode metrics basic` shows.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial

from esnode.model.readings.app import AppReading
from esnode.model.readings.power import DcmiPowerReading
from esnode.model.readings.snapshot import Snapshot
from esnode.telemetry.metrics.model import MetricsView, Sample, Value, each, families, one

_BASIC = frozenset({
    "node_power_watts", "node_energy_joules_total", "app_tokens_total", "ai_tokens_per_joule",
})  # fmt: skip


def _node(snapshot: Snapshot) -> Iterator[Sample]:
    if snapshot.power.node is not None:
        yield (snapshot.power.node.source,), snapshot.power.node.power_watts


def _zones(attribute: str) -> Callable[[MetricsView], Iterable[Sample]]:
    def expand(snapshot: Snapshot) -> Iterator[Sample]:
        for zone in snapshot.power.zones:
            socket = "" if zone.socket is None else str(zone.socket)
            yield (socket, zone.zone, zone.path), getattr(zone, attribute)

    return each(expand)


def _hwmon(snapshot: Snapshot) -> Iterator[Sample]:
    for sensor in snapshot.power_reading.sensors if snapshot.power_reading else ():
        yield (sensor.chip, sensor.sensor, sensor.label), sensor.power_watts


def _dcmi(get: Callable[[DcmiPowerReading], Value]) -> Callable[[MetricsView], Iterable[Sample]]:
    return one(lambda s: get(s.ipmi.dcmi) if s.ipmi and s.ipmi.dcmi else None)


def _bmc_power(snapshot: Snapshot) -> Iterator[Sample]:
    for sensor in snapshot.ipmi.power_sensors if snapshot.ipmi else ():
        yield (sensor.sensor,), sensor.power_watts


def _supplies(snapshot: Snapshot) -> Iterator[Sample]:
    for supply in snapshot.ipmi.supplies if snapshot.ipmi else ():
        yield (supply.sensor,), supply.is_ok


def _bmc(attribute: str) -> Callable[[MetricsView], Iterable[Sample]]:
    def expand(snapshot: Snapshot) -> Iterator[Sample]:
        for sensor in snapshot.ipmi.sensors if snapshot.ipmi else ():
            yield (sensor.sensor,), getattr(sensor, attribute)

    return each(expand)


def _cost(snapshot: Snapshot) -> Iterator[Sample]:
    yield (snapshot.power.energy_cost_currency,), snapshot.power.energy_cost_total


def _token_cost(snapshot: Snapshot) -> Iterator[Sample]:
    yield (snapshot.power.energy_cost_currency,), snapshot.app.cost_per_million_tokens


def _tokens(snapshot: Snapshot) -> Iterator[Sample]:
    for endpoint in snapshot.app.endpoints:
        for count in endpoint.tokens:
            if not count.is_duplicate:
                yield (endpoint.endpoint, count.model, count.kind), count.tokens_total


def _endpoint(get: Callable[[AppReading], Value]) -> Callable[[MetricsView], Iterable[Sample]]:
    def expand(snapshot: Snapshot) -> Iterator[Sample]:
        for endpoint in snapshot.app.endpoints:
            yield (endpoint.endpoint, endpoint.engine), get(endpoint)

    return each(expand)


_family = partial(families, basic=_BASIC)

POWER = (
    *_family("power", ("source",), ("node_power_watts", "gauge", "Node power draw from the best available meter (meter, dcmi, psu, bmc, hwmon, simulated), otherwise estimated.", each(_node))),
    *_family(
        "power", (),
        ("node_power_estimated", "gauge", "1 if esnode_node_power_watts is estimated instead of measured.", one(lambda s: s.power.node.is_estimated if s.power.node else None)),
        ("node_power_age_seconds", "gauge", "Age of the node's power reading.", one(lambda s: s.power.node.age_seconds if s.power.node else None)),
        ("node_energy_joules_total", "counter", "Node energy consumption since the agent started, integrated from power.", one(lambda s: s.power.node_energy_joules_total)),
        ("node_power_envelope_watts", "gauge", "Configured node power alert threshold.", one(lambda s: s.power.envelope_watts)),
        ("node_power_envelope_exceeded", "gauge", "1 while the node draws more than its envelope.", one(lambda s: s.power.is_envelope_exceeded)),
        ("carbon_grams_total", "counter", "Carbon emissions from the node's energy use; requires a configured carbon intensity.", one(lambda s: s.power.carbon_grams_total)),
    ),
    *_family("power", ("currency",), ("energy_cost_total", "counter", "Cost of the node's energy use; requires a configured price.", each(_cost))),
    *_family(
        "power", ("socket", "zone", "path"),
        ("cpu_rapl_power_watts", "gauge", "Power draw of a RAPL zone over the last interval. Zones are nested: do not sum them all.", _zones("power_watts")),
        ("cpu_rapl_energy_joules_total", "counter", "Energy of a RAPL zone since the agent started, corrected for counter wraparound.", _zones("energy_joules_total")),
    ),
    *_family("power", ("chip", "sensor", "label"), ("hwmon_power_watts", "gauge", "Power by hwmon sensor.", each(_hwmon))),
    *_family(
        "ipmi", (),
        ("dcmi_power_watts", "gauge", "Chassis power draw reported by DCMI.", _dcmi(lambda d: d.power_watts)),
        ("dcmi_power_average_watts", "gauge", "Average chassis power over the BMC's sampling period.", _dcmi(lambda d: d.average_watts)),
        ("dcmi_power_min_watts", "gauge", "Minimum chassis power over the BMC's sampling period.", _dcmi(lambda d: d.minimum_watts)),
        ("dcmi_power_max_watts", "gauge", "Maximum chassis power over the BMC's sampling period.", _dcmi(lambda d: d.maximum_watts)),
    ),
    *_family(
        "ipmi", ("sensor",),
        ("bmc_supply_ok", "gauge", "1 if the installed power supply is healthy; 0 on failure, predicted failure or AC loss.", each(_supplies)),
        ("bmc_power_watts", "gauge", "Power by BMC sensor.", each(_bmc_power)),
        ("bmc_temperature_celsius", "gauge", "Temperature by BMC sensor.", _bmc("temperature_celsius")),
        ("bmc_fan_speed_rpm", "gauge", "Fan speed by BMC sensor.", _bmc("fan_speed_rpm")),
    ),
)  # fmt: skip

APP = (
    *_family("app", ("endpoint", "model", "kind"), ("app_tokens_total", "counter", "Tokens by model and kind (prompt, generation), as the server counts them.", each(_tokens))),
    *_family(
        "app", ("endpoint", "engine"),
        ("app_requests_running", "gauge", "Requests in execution.", _endpoint(lambda e: e.requests_running)),
        ("app_requests_waiting", "gauge", "Requests in the queue.", _endpoint(lambda e: e.requests_waiting)),
    ),
    *_family(
        "app", (),
        ("app_tokens_per_second", "gauge", "Tokens per second over the last minute, all endpoints.", one(lambda s: s.app.tokens_per_second)),
        ("ai_tokens_per_joule", "gauge", "Tokens per joule of the node over the last minute.", one(lambda s: s.app.tokens_per_joule)),
        ("ai_tokens_per_watt", "gauge", "Tokens per second per watt over the last minute; equal to tokens per joule.", one(lambda s: s.app.tokens_per_joule)),
        ("ai_carbon_grams_per_token", "gauge", "Carbon emissions per token over the last minute; requires a configured carbon intensity.", one(lambda s: s.app.carbon_grams_per_token)),
    ),
    *_family("app", ("currency",), ("ai_cost_per_million_tokens", "gauge", "Energy cost per million tokens over the last minute; requires a configured price.", each(_token_cost))),
)  # fmt: skip
