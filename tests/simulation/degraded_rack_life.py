"""Scenarios for a rack after a single failure, and for nodes that are budgeted as fixed loads.

They run the real agents and commands on a virtual clock. Run this module in its own process,
because it permanently replaces the clock, threads and network.
"""

from statistics import fmean

from esnode.drivers.simulated.machine import CLEAR, LimitSet
from esnode.power.node.departure import Stop
from simulations.life.draws import limit_watts, wall_watts
from simulations.life.hardware import Hardware
from simulations.life.ignore_operations import reload_entries
from simulations.life.sandbox import patch
from tests.simulation.cords_life import CordedRacks
from tests.simulation.entry_point import named, run_and_exit
from tests.simulation.single_failure_life import BusyRack, site_lines


def grade(rack):
    return rack.run("n1", "power status --json").document["currencies"][0]["grade"]


def warning_codes(rack):
    warnings = rack.run("n1", "cluster status --json").document["warnings"]
    return {warning["code"] for warning in warnings}


def lost_gpu(folder):
    """An idle node loses contact with one of its GPUs, which may still draw power.

    The node gets enough of the budget to cover that draw. After a restart, its agent still knows
    the GPU's range of limits.
    """
    rack = BusyRack(folder, "one-pdu", 2, 20)
    rack.keep_sites(rack.site)
    rack.load(0.0, "n2")
    rack.until(lambda: rack.limit("n1") > rack.limit("n2") + 250, seconds=90)  # shares have moved
    rack.fail("lost-gpu")
    rack.wait(25)
    assert rack.is_open("n2")
    assert grade(rack) == "A"
    assert "(GPU 3, " in rack.run("n2", "power status").output
    assert list(rack.unmet()) == ["gpu_lost"]
    status = rack.run("n1", "power status")
    assert (status.exit_code, "partly enforced" in status.output) == (1, False)
    assert "rack-condition-unmet" not in warning_codes(rack)  # the node has its own warning

    # Ignoring the node's conditions cannot hide a fault of the rack.
    reload_entries(rack.victim.agent, "gpu_fault,failed_source,stalled_source")
    rack.wait(20)
    assert "rack-condition-unmet" in warning_codes(rack)

    rack.load(1.0, "n2")
    rack.victim.kill()
    rack.life.start(rack.victim)
    rack.wait(30)
    assert rack.is_open("n2")
    # Feedback lowers a limit for some seconds after each excess, so one reading can be anywhere.
    limits = {"n1": [], "n2": []}
    for _ in range(30):
        for name, seen in limits.items():
            seen.append(rack.limit(name))
        rack.wait(2)
    for seen in limits.values():
        assert fmean(seen) > 280
        assert min(seen) > 250  # an unknown range would leave the node at its floor of 200 W

    rack.inject(CLEAR)
    rack.until(lambda: limit_watts(rack.victim.hardware.gpus[3]) > 280)
    assert 0.9 < rack.highest_minute_ratio(rack.site) <= 1


def second_writer(folder):
    """If another program raises the GPU limits, the agent undoes that at its next poll, and jobs
    still start.
    """
    rack = BusyRack(folder, "one-pdu", 2, 20)
    hardware = rack.victim.hardware
    for _ in range(6):
        raised_seconds = rack.life.now
        for gpu in hardware.gpus:
            hardware.apply(LimitSet(gpu=gpu.uuid, watts=600))
        rack.wait(1.2)
        assert max(gpu.limit_requested_watts for gpu in hardware.gpus) < 500
        # A Slurm prolog waits a minute for the gate, and then drains the node.
        rack.until(lambda: rack.is_open("n2"), seconds=12)
        rack.wait(raised_seconds + 15 - rack.life.now)

    assert grade(rack) == "C"
    assert list(rack.unmet()) == ["limits_overridden"]
    status = rack.run("n2", "power status").output
    print(status)
    assert "another program keeps raising" in status
    assert "cannot set power limits" not in status
    assert min(rack.limit("n1"), rack.limit("n2")) > 280


def raise_limits(rack, gpus, watts, count):
    """Raise the GPU limits of the node under test every 15 s, as another power manager would."""
    for _ in range(count):
        for gpu in rack.victim.hardware.gpus[:gpus]:
            rack.victim.hardware.apply(LimitSet(gpu=gpu.uuid, watts=watts))
        rack.wait(15)


def second_writer_under_a_strict_budget(folder):
    """Another program keeps raising the GPU limits of one node, under a budget without a peak.

    The status on other nodes names that node. It distinguishes raises that the node's cap covers
    from raises above that cap.
    """
    rack = BusyRack(folder, "one-pdu", 2, 20)
    rack.sign("n1", "power budget set r01 11.5kW")
    rack.wait(15)
    raise_limits(rack, gpus=2, watts=500, count=5)
    rack.load(0.0, "n2")
    raise_limits(rack, gpus=2, watts=500, count=2)

    assert grade(rack) == "A"
    assert list(rack.unmet()) == ["limits_contested"]
    assert "n2: another program keeps raising" in rack.run("n1", "power status").output
    assert "limits_contested" in rack.run("n1", "cluster status").output
    assert rack.run("n2", "power status").output.count("an unknown writer") == 1

    rack.load(1.0, "n2")
    raise_limits(rack, gpus=8, watts=700, count=6)

    assert list(rack.unmet()) == ["limits_overridden"]
    explanation = rack.run("n1", "why r01").output
    assert "by the power budget" in explanation
    assert ".." not in explanation


def isolated_node_dies(folder):
    """A node is cut off from its peer, becomes idle, and then its agent dies.

    The node must not have raised its cap above the value that the peer assumes for it.
    """
    rack = BusyRack(folder, "one-pdu", 2)
    rack.feeds.states["pdu-a"] = "unreachable"  # or its emergency throttle would hide an excess
    rack.life.network.isolated = {rack.victim.host}
    rack.wait(12)  # or it would transfer its shares to the peer
    rack.load(0.0, "n2")
    rack.wait(45)
    rack.victim.kill()
    rack.load(1.0, "n2")
    assert 0.93 < rack.highest_minute_ratio(rack.site) <= 1


def more_hardware(folder):
    """A node reboots with twice as many GPUs as before, while it is cut off from its peer.

    The peer still assumes the old hardware, and the breaker must hold anyway.
    """
    rack = BusyRack(folder, "one-pdu", 2, 23, victim_gpus=4)
    rack.feeds.states["pdu-a"] = "unreachable"
    rack.victim.power_off()
    rack.wait(20)
    rack.life.network.isolated = {rack.victim.host}
    rack.victim.hardware = Hardware("n2", 8, rack.life.loop.now)
    rack._watch(rack.victim)
    rack.life.start(rack.victim)
    rack.wait(10)
    rack.keep_sites(rack.site)
    rack.load(1.0, "n2")
    assert rack.highest_minute_ratio(rack.site) <= 1


def bank_raised_by_an_earlier_release(folder):
    """An earlier release has set a peak for a PDU bank that is above the bank's full rating.

    The bank's only node must stay within that rating anyway.
    """
    patch("esnode.power.wiring.second_feed:_tolerates_an_absent_agent", lambda *_: True)
    rack = BusyRack(folder, "two-feeds", 2, 18)
    config = rack.life.config("bank:r01.a-4")
    assert config.peak_watts > config.fallback.peak_watts
    rack.load(0.0, "n1", "n2")
    rack.wait(45)
    rack.victim.kill()
    rack.feeds.states["pdu-b"] = "lost"
    rack.wait(12)
    rack.keep_sites(rack.site.with_failed_feed("b"))
    rack.wait(10)


def lost_feed_with_unwatched_bank(folder):
    """One of a rack's two power feeds fails while one agent is dead.

    The rack's total still fits its budget, but no agent controls the PDU banks of the dead agent's
    server. The status must name such a bank, and not claim that the lower budget for one feed is
    met.
    """
    patch("esnode.power.wiring.second_feed:_tolerates_an_absent_agent", lambda *_: True)
    rack = BusyRack(folder, "two-feeds", 2)
    rack.load(0.0, "n1")
    rack.victim.kill()
    rack.feeds.states["pdu-b"] = "lost"
    rack.wait(30)
    fallback = rack.run("n1", "power status --json").document["currencies"][0]["fallback"]
    assert (fallback["is_active"], fallback["is_met"]) == (True, None), fallback
    assert "no agent on bank:r01.a-4" in fallback["cause"], fallback


def uncovered_pdu_loss(folder):
    """An earlier release has signed a budget that does not allow for the loss of a PDU.

    The caps stay, the status fails, and repeating the command repairs the budget.
    """
    racks = CordedRacks(folder, {"n1": "r01", "n2": "r02"})
    command = "power budget set r01 --breaker 16A --volts 400 --phases 3 --pdus 2 --cords 4+2"
    signing = patch("esnode.power.wiring.table:_allowing_for_lost_pdu", lambda wiring: wiring)
    racks.sign("n1", command)
    racks.until(lambda: "the loss of one PDU" in racks.run("n2", "power site status").output)
    status = racks.run("n1", "power status")
    assert (status.exit_code, "partly enforced" in status.output) == (1, True), status.output
    assert "`--peak breaker`" in " ".join(status.output.split()), "the remedy must keep a peak"
    assert racks.is_open("n1")
    earlier_watts = racks.life.config("rack:r01").budget_watts

    patch("esnode.power.wiring.table:_allowing_for_lost_pdu", signing)
    racks.sign("n1", command)

    racks.until(lambda: racks.run("n1", "power status").exit_code == 0)
    one_pdu_watts = 0.8 * 3**0.5 * 400 * 16
    assert racks.life.config("rack:r01").budget_watts <= one_pdu_watts < earlier_watts


def silent_node(folder):
    """A node that has crashed may come back without its cap. One that has shut down is off."""
    rack = CordedRacks(folder, {"n1": "r01", "n2": "r01", "n3": "r01"})
    rack.sign("n1", "power budget set r01 9kW")

    def protection():
        domain = rack.run("n1", "power status --json").document["currencies"][0]
        silent = (one for one in domain["unmet_conditions"] if one["kind"] == "node_silent")
        return domain["verdict"]["protection"], [name for one in silent for name in one["nodes"]]

    rack.until(lambda: protection() == ("enforced", []))
    rack.life.servers["n3"].stop(Stop.MACHINE)
    for name in ("n2", "n3"):
        rack.life.servers[name].power_off()
    rack.wait(50)
    assert protection() == ("enforced", [])
    limit_watts = rack.limit("n1")

    rack.wait(20)
    assert protection() == ("partly_enforced", ["n2"])
    assert rack.run("n1", "power status").exit_code == 1
    assert (rack.limit("n1"), rack.is_open("n1")) == (limit_watts, True)

    rack.life.start(rack.life.servers["n2"])
    rack.until(lambda: protection() == ("enforced", []))


def static_slot(folder):
    """If the budget counts a node as a constant load of some watts, its agent caps it to those
    watts.

    That also holds on a PDU with banks. A node in shadow mode is not capped.
    """
    rack = BusyRack(folder, "a-and-b", 2, 50)
    rack.write(*site_lines("a-and-b", "n[1-3]", 100))
    rack.apply()
    rack.life.add("n3", "r01")
    node = rack.life.servers["n3"]
    rack.load(1.0, "n3")
    rack.until(lambda: rack.limit("n3") == 200)

    rack.sign("n1", "power slot add r01 u09 --static 9kW --node n3")
    rack.until(lambda: rack.limit("n3") == 700 and rack.is_open("n3"))
    rack.sign("n1", "power slot set r01 u09 --static 3kW")
    rack.wait(20)
    assert "slot set r01 u09 --static 4348W" in rack.run("n3", "power status").output
    assert "n3 can draw 8,696 W" in rack.sign("n1", "power slot set r01 u09 --static 7kW").output
    rack.until(lambda: 6700 < wall_watts(map(limit_watts, node.hardware.gpus)) <= 7000)
    rack.wait(15)
    assert rack.is_open("n3")
    assert "above_static_slot" not in rack.unmet()
    assert "capped at the watts of its static slot" in rack.run("n3", "power status").output
    rack.run("n1", "power explain n3")

    node.power_off()
    node.is_observing = True
    rack.life.start(node)
    rack.load(1.0, "n3")
    rack.until(lambda: "above_static_slot" in rack.unmet())
    assert rack.run("n1", "power status").exit_code == 1


SCENARIOS = (
    lost_gpu,
    second_writer,
    second_writer_under_a_strict_budget,
    isolated_node_dies,
    more_hardware,
    bank_raised_by_an_earlier_release,
    lost_feed_with_unwatched_bank,
    uncovered_pdu_loss,
    silent_node,
    static_slot,
)


if __name__ == "__main__":
    run_and_exit(lambda folder, name: named(SCENARIOS, name)(folder))
