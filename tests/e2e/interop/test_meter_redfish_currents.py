"""The agent reads a PDU's line and bank currents over Redfish.

The test data follow `public-pdu`, an example PDU that the DMTF publishes with the standard.
"""

import threading

import trio

from esnode.power.measure.external_meters.poller import MeterPoller
from tests.support.builders.meters import table
from tests.support.fakes.redfish import ROOT, collection, link, linked_pdus, redfish_service
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.third_party.meter_servers import poll_once, polling

PDU = "PowerEquipment/RackPDUs/1"


def sensors(**readings):
    return {name: {"Reading": value} for name, value in readings.items()}


def branch(amperes, line, other):
    """Return a bank as in DMTF's mockup: between two lines, with a voltage to the neutral too."""
    return {
        "PhaseWiringType": "TwoPhase3Wire",
        "RatedCurrentAmps": 16,
        "CurrentAmps": {"Reading": amperes},
        "PolyPhaseVoltage": sensors(**{f"{line}ToNeutral": 118.2, f"{line}To{other}": 203.5}),
    }


def mockup():
    tree = linked_pdus(6438, 1000, 500)
    tree[PDU] |= {name: link(f"{PDU}/{name}") for name in ("Mains", "Branches")}
    return tree | {
        **collection(f"{PDU}/Mains", "AC1"),
        f"{PDU}/Mains/AC1": {
            "PhaseWiringType": "ThreePhase5Wire",
            "RatedCurrentAmps": 40,
            "PolyPhaseCurrentAmps": sensors(Line1=8.02, Line2=8.66, Line3=6.91, Neutral=2.74),
        },
        **collection(f"{PDU}/Branches", *"ABC"),
        f"{PDU}/Branches/A": branch(5.19, "Line1", "Line2"),
        f"{PDU}/Branches/B": branch(5.95, "Line2", "Line3"),
        f"{PDU}/Branches/C": branch(4.13, "Line3", "Line1"),
    }


def pdu_table(service, **keys):
    return table("redfish", 0, target=service.url, **keys)


def amperes(status):
    return {(one.pdu, one.inlet, one.circuit): one.amperes for one in status.currents.circuits}


def test_mains_and_branches_are_read_with_one_request_each():
    with redfish_service(mockup()) as service, polling(pdu_table(service), True) as poll:
        poll()
        service.requests.clear()
        status = poll()

    assert status.watts == 7938
    assert [
        (one.circuit, one.amperes, one.rating_amperes, one.lines)
        for one in status.currents.circuits
    ] == [
        ("l1", 8.02, 40, ()),
        ("l2", 8.66, 40, ()),
        ("l3", 6.91, 40, ()),
        ("bank1", 5.19, 16, ("l1", "l2")),
        ("bank2", 5.95, 16, ("l2", "l3")),
        ("bank3", 4.13, 16, ("l3", "l1")),
    ]
    assert len(service.requests) == len(status.points) + 4


def test_only_a_single_phase_inlet_has_its_current_on_l1():
    tree = mockup()
    for inlet, wiring in enumerate(("ThreePhase4Wire", "OnePhase3Wire")):
        circuit = {"PhaseWiringType": wiring, "CurrentAmps": {"Reading": 4.5}}
        tree[f"PowerEquipment/RackPDUs/2/Mains/{inlet}"] |= circuit
    with redfish_service(tree) as service:
        found = amperes(poll_once(pdu_table(service), with_currents=True))

    assert {key: value for key, value in found.items() if key[0] == 2} == {(2, 2, "l1"): 4.5}


def test_banks_without_a_valid_reading_are_unknown_and_keep_their_numbers():
    tree = mockup()
    with redfish_service(tree) as service, polling(pdu_table(service), True) as poll:
        poll()
        tree[f"{PDU}/Branches/A"] = lambda: [b"<html>"]
        tree[f"{PDU}/Branches/B"]["Status"] = {"State": "UnavailableOffline"}
        tree[f"{PDU}/Mains/AC1"]["PolyPhaseCurrentAmps"] = sensors(Line1=None, Line2=-1, Line3=0)

        assert list(amperes(poll()).values()) == [None, None, 0, None, None, 4.13]


def test_a_pdu_that_refuses_its_branches_still_gives_lines_and_watts():
    with redfish_service(mockup() | {f"{PDU}/Branches": lambda: [b"<html>"]}) as service:
        status = poll_once(pdu_table(service), with_currents=True)

    assert (status.watts, list(amperes(status).values())) == (7938, [8.02, 8.66, 6.91])


def test_a_node_meter_is_not_asked_for_currents():
    with redfish_service(mockup()) as service:
        keys = pdu_table(service, role="node", path=f"{ROOT}/{PDU}")

        assert poll_once(keys, with_currents=True).currents is None
        assert not any("Branches" in path for path in service.requests)


def test_watts_are_polled_on_while_a_request_for_a_current_hangs():
    released = threading.Event()

    def hang():
        released.wait()
        yield b"{}"

    def wait_for_requests(service, resource, count):
        path = f"{ROOT}/{PDU}/{resource}"
        wait_until(lambda: service.requests.count(path) >= count, seconds=30, why=f"{path} is read")

    async def poll_until_ten_readings(service):
        tables = [pdu_table(service, interval="0.1s", timeout="60s", max_age="60s")]
        poller = MeterPoller(tables, node="n1", rack="r01", is_covered=lambda _: False)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(poller.run)
            await trio.to_thread.run_sync(wait_for_requests, service, "Branches/A", 1)
            service.requests.clear()
            await trio.to_thread.run_sync(wait_for_requests, service, "Metrics", 10)
            (status,) = poller.statuses()
            nursery.cancel_scope.cancel()
        return status

    with redfish_service(mockup() | {f"{PDU}/Branches/A": hang}) as service:
        try:
            status = trio.run(poll_until_ten_readings, service)
            assert not any("Branches" in path for path in service.requests)
        finally:
            released.set()

    assert (status.watts, status.currents) == (7938, None)
