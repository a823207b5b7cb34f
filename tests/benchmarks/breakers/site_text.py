"""Writes the site file for a generated site, as its operator would."""

from dataclasses import replace
from math import ceil, inf

from simulations.phasors.wiring import LINES


def site_text(site, busway="row-a"):
    lines = [line for rack in site.racks for line in _rack_lines(site, rack)]
    if site.busway_amperes < inf:
        ideal = replace(site, power_factor=1, low_voltage_ratio=0)
        stated = site if site.is_busway_derated else ideal
        lines += (
            f"[domains.{busway}]",
            f"contains = {[rack.name for rack in site.racks]}",
            f"breaker = {_breaker(stated, site.busway_amperes, site.racks[0].model.volts, 3)}",
        )
        if site.has_busway_for_each_pdu:
            lines.append(f"pdus = {max(2, *(len(rack.pdus) for rack in site.racks))}")
    return "\n".join(lines)


def _breaker(site, amperes, volts, phases):
    keys = f"amps = {amperes}, volts = {volts}, phases = {phases}"
    if site.power_factor < 1:
        keys += f", power_factor = {site.power_factor}"
    if site.low_voltage_ratio:
        keys += f", low_voltage = '{site.low_voltage_ratio:.0%}'"
    return f"{{ {keys} }}"


def _volts(rack, connection):
    """Return the voltage of a connection. Line to neutral is rounded down: 400 V gives 230 V."""
    return int(rack.model.volts / 3**0.5) if "n" in connection else rack.model.volts


def _phase(connection):
    first, second = connection
    if second == "n":
        return first.upper()
    if LINES.index(second) != (LINES.index(first) + 1) % 3:
        first, second = second, first
    return f"{first}-{second}".upper()


def _rack_lines(site, rack):
    model = rack.model
    is_three_phase = model.line_count == 3
    volts = model.volts if is_three_phase else _volts(rack, rack.places[0])
    yield f"[racks.{rack.name}]"
    yield f"breaker = {_breaker(site, model.rating_amperes, volts, 3 if is_three_phase else 1)}"
    if "lines" not in rack.omitted:
        connection = (*rack.taps[: model.line_count], "n")[:2]
        yield f"lines = {list(rack.taps) if is_three_phase else [_phase(connection)]}"
    for load in rack.loads:
        if load.kind == "static":
            yield f"static.{load.name} = {load.floor_watts}"
    if not model.banks and "banks" not in rack.omitted:
        yield "banks = 'none'"
    if "cords" not in rack.omitted:
        yield from _list_lines(site, rack) if rack.statement == "lists" else _cord_lines(rack)


def _cord_lines(rack):
    model = rack.model
    has_banks = model.banks and "banks" not in rack.omitted
    if has_banks:
        keys = f"count = {len(model.banks)}, amps = {model.banks[0].rating_amperes}"
        if model.line_count == 3 and rack.statement not in ("cords", "spread"):
            keys += f", phases = {[_phase(connection) for connection in rack.places]}"
        yield f"banks = {{ {keys} }}"
    if rack.statement == "spread":
        yield "phases = 'spread'"
        return
    yield f"pdus = {list(rack.pdus)}"
    if rack.cords:
        count, spare_count = rack.cords
        # A plain number allows the loss of one of several PDUs.
        is_plain = len(rack.pdus) > 1 and spare_count == ceil(count / len(rack.pdus))
        yield f"cords = {count}" if is_plain else f"cords = '{count - spare_count}+{spare_count}'"

    def outlet(pdu, place):
        if has_banks:
            return f"{pdu}.{place + 1}"
        return f"{pdu}.{_phase(rack.places[place])}" if model.line_count == 3 else pdu

    listed = [load for load in rack.loads if load.is_listed]
    if rack.statement == "in turn" and (has_banks or not model.banks):
        servers = [load for load in listed if load.kind != "static"]
        listed = [load for load in listed if load.kind == "static"]
        yield f"plugs.'{servers[0].name[:-1]}[1-{len(servers)}]' = 'in turn'"
    for load in listed:
        outlets = [outlet(*one) for one in load.outlets]
        yield f"plugs.{load.name} = {{ outlets = {outlets}, may_fail = {load.spare_count} }}"


def _list_lines(site, rack):
    """List each load under every phase and bank that has one of its cords."""

    def names(pdu, places):
        return [
            load.name
            for load in rack.loads
            if load.is_listed and any((pdu, place) in load.outlets for place in places)
        ]

    for pdu in rack.pdus:
        for connection in dict.fromkeys(rack.places) if rack.model.line_count == 3 else ():
            places = [place for place, other in enumerate(rack.places) if other == connection]
            feed = f"{pdu}." if len(rack.pdus) > 1 else ""
            yield f"phases.{feed}{_phase(connection)} = {names(pdu, places)}"
        for place, bank in enumerate(() if "banks" in rack.omitted else rack.model.banks):
            breaker = _breaker(site, bank.rating_amperes, _volts(rack, bank.connection), 1)
            yield f"banks.{pdu}{place + 1}.nodes = {names(pdu, [place])}"
            yield f"banks.{pdu}{place + 1}.breaker = {breaker}"
