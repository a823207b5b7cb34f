"""The node's power draw is found in the ipmitool output and the hwmon files of each
server vendor.
"""

import pytest

from cluster.base.structs import replace
from esnode.model.readings.host import Absence
from esnode.model.readings.power import IpmiReading, PowerReading
from esnode.model.readings.sample import Reading
from esnode.telemetry.collectors.power import PowerCollector
from esnode.telemetry.derive.power import EnergyPrice, PowerDeriver
from tests.support.builders.bmc_readings import bmc
from tests.support.builders.host_trees import root_of, write_tree
from tests.support.builders.power_readings import METER, dcmi, fold_once
from tests.support.builders.samples import bare_gpu, cpu_at, sample, zone


def derive(gpu_watts=0.0, **parts):
    reading = Reading(cpu=cpu_at(0, 0, 0), **{key: sample(one, 0) for key, one in parts.items()})
    return fold_once(PowerDeriver(), reading, 0, cpu_ratio=0, gpu_watts=gpu_watts)


def acpi(tree, *meters):
    files = {}
    for number, (label, watts) in enumerate(meters):
        device = f"sys/class/hwmon/hwmon{number}/device"
        files[f"{device}/name"] = "power_meter\n"
        files[f"{device}/power1_oem_info"] = f"{label}\n"
        files[f"{device}/power1_average"] = f"{watts}000000\n"
    return PowerCollector(root_of(write_tree(tree, files))).read()


DIALECTS = {
    "dell": ("Current 1|10.1|2 Amps;Pwr Consumption|7.1|900", "bmc"),
    "dell-11g": ("System Level|7.1|900", "bmc"),
    "hpe": ("PS 1 Output|10.1|850;Power Meter|7.9|900 Watts, Device Enabled", "bmc"),
    "lenovo": ("CPU Power|21.1|300;Sys Fan Pwr|21.1|40;Sys Power|21.1|900", "bmc"),
    "ibm": ("Avg Power|21.1|900", "bmc"),
    "supermicro": ("PW Consumption|21.0|900", "bmc"),
    "dgx": ("PWR_GB_GPU0|7.0|60;PWR_PSU0|10.0|440;PWR_SYSTEM|7.0|900", "bmc"),
    "inspur": ("CPU_Total_Power|7.0|198;Total_Power|10.0|900", "bmc"),
    "fujitsu": ("PSU1 Power|10.4|450;Total Power Out|224.0|830;Total Power|224.0|900", "bmc"),
    "cisco": ("PSU1_POUT|10.1|830;POWER_USAGE|7.0|900", "bmc"),
    "huawei": ("Power1|10.96|450;Power2|10.97|440;Power|7.96|900", "bmc"),
    "average-beside-total": ("Avg Power|7.1|990;TotalPower|7.1|900", "bmc"),
    "repeated-supply": ("PSU1_PIN|10.1|500;PS1 Input Power|10.1|500;PSU2_PIN|10.2|400", "psu"),
    "saturated": ("PS 1 Input|10.1|880;PS 2 Input|10.2|2550;Power Meter|7.1|900", "bmc"),
    "partial-total": ("PS 1 Input|10.1|900;Sys Power|7.1|300", "psu"),
    "rating": ("PSU1_PIN|10.1|900;PSU1_PIN_MAX|10.1|3000", "psu"),
    "unnumbered-sum": ("PSU1_PIN|10.1|500;PSU2_PIN|10.2|400;PSU_PIN|10.0|900", "psu"),
    "by-entity": ("Input Power|10.1|500;Input Power|10.2|400", "psu"),
}


@pytest.mark.parametrize(("rows", "source"), DIALECTS.values(), ids=DIALECTS)
def test_node_power_is_found_in_each_dialect(rows, source):
    node = derive(ipmi=bmc(rows)).node
    assert (node.power_watts, node.source, node.is_estimated) == (900, source, False)


@pytest.mark.parametrize(
    "rows",
    ["GPU Total Power|7.1|900", "Power Cap|7.1|900", "Power|3.1|90", "Power|7.1|90;Power|7.2|80"],
)
def test_a_component_or_limit_is_not_node_power(rows):
    assert derive(ipmi=bmc(rows)).node.source == "model"


@pytest.mark.parametrize(("name", "watts"), [("Power Supply {}", 920), ("PSU{}_POUT", 1000)])
def test_supply_sensors_that_are_not_inputs_give_an_estimate(name, watts):
    rows = ";".join(f"{name.format(n)}|10.{n}|460 Watts, Presence detected" for n in (1, 2))
    node = derive(ipmi=bmc(rows, rows)).node
    assert (round(node.power_watts), node.source, node.is_estimated) == (watts, "psu", True)


@pytest.mark.parametrize(
    ("second", "state", "source"),
    [
        ("No Reading", "Presence detected", "model"),
        ("No Reading", "Presence detected, Power Supply AC lost", "psu"),
        ("No Reading", "", "psu"),
        ("0", "Presence detected", "psu"),
    ],
)
def test_supplies_are_summed_only_if_every_working_supply_is_read(second, state, source):
    states = f"PS1 Status|10.1|Presence detected;PS2 Status|10.2|{state}"
    power = derive(ipmi=bmc(f"PS1 Power In|10.1|500;PS2 Power In|10.2|{second}", states))
    assert (power.node.source, bool(power.absent)) == (source, source == "model")


def test_unknown_bmc_values_and_states_are_reported():
    reading = bmc(
        "Fan 1|7.1|21.56 percent, Transition to Running;Inlet|7.1|20 degrees C, Limit Exceeded",
        "PS1|10.1|Presence detected, Predictive Failure Deasserted;PS2|10.2|OEM Specific;"
        "PS Redundancy|7.1|Redundancy Lost",
    )
    reasons = {one.what: one.reason for one in reading.absent}
    assert "21.56 percent" in reasons["ipmi:Fan 1"]
    assert "OEM Specific" in reasons["ipmi:PS2"]
    assert reading.sensors[0].temperature_celsius == 20
    assert [(s.sensor, s.is_ok) for s in reading.supplies] == [
        ("PS1", True),
        ("PS Redundancy", False),
    ]


def test_a_meter_below_the_gpus_yields_to_the_next_source():
    meters = {"ipmi": IpmiReading(dcmi=dcmi(300)), "power": METER}
    assert derive(400, **meters).node.source == "hwmon"
    power = derive(2800, **meters)
    assert power.node.is_estimated
    assert "300 W while the GPUs alone draw 2800 W" in power.absent[0].reason


def test_the_cross_check_works_while_one_gpu_is_down():
    gpus = {"a": sample(bare_gpu(power_instant_watts=700), 0)}
    reading = Reading(power=sample(METER, 0), gpus=gpus)
    assert fold_once(PowerDeriver(), reading, 0, gpu_watts=None).node is None


@pytest.mark.parametrize(
    ("meters", "watts"),
    [
        (
            [
                ("CPU Power Socket 0", 50),
                ("Module Power Socket 1", 700),
                ("Module Power Socket 0", 600),
            ],
            1300,
        ),
        ([("Module Power Socket 0", 600)], 600),
        (
            [
                ("Grace Power Socket 0", 90),
                ("SysIO Power Socket 0", 2),
                ("Grace Power Socket 1", 80),
            ],
            170,
        ),
        ([("", 300), ("", 200)], 300),
        ([("", 300), ("", 0)], 300),
    ],
)
def test_acpi_meters_of_components_only_feed_the_estimate(tmp_path, meters, watts):
    node = derive(power=acpi(tmp_path, *meters)).node
    assert (node.power_watts, node.is_estimated) == (pytest.approx((watts + 60) / 0.92), True)


def test_an_unread_module_does_not_halve_the_estimate(tmp_path):
    power = acpi(tmp_path, ("Module Power Socket 0", 600), ("Module Power Socket 1", 0))
    assert derive(None, power=power).node is None


def test_an_acpi_total_is_found_among_components(tmp_path):
    node = derive(power=acpi(tmp_path, ("CPU Power", 90), ("Total System Power", 700))).node
    assert (node.power_watts, node.is_estimated) == (700, False)


@pytest.mark.parametrize(
    ("name", "absent"), [("dram", ()), ("package", (Absence(what="rapl:intel-rapl:1", reason=""),))]
)
def test_partial_rapl_zones_are_not_taken_as_total_cpu_power(name, absent):
    deriver = PowerDeriver()
    for now in (0, 1):
        power = PowerReading(zones=(zone(now * 30_000_000, name=name),), absent=absent)
        reading = Reading(cpu=cpu_at(now, 0, 0, cpus=64), power=sample(power, now))
        node = fold_once(deriver, reading, now, cpu_ratio=1).node
    assert node.power_watts == pytest.approx((60 + 320) / 0.92)


@pytest.mark.parametrize(
    ("setting", "watts", "rejected"),
    [
        ("hsc0  pin", 700, []),
        ("HSC0 PIN, HSC1 PIN, Standby, hsc1 pin", 900, []),
        ("HSC0 PIN, HSC2 PIN", 3000, ["ipmi_power_sensor"]),
        ("Standby", 3000, ["ipmi_power_sensor"]),
        ("HSC1 PIN", 3000, ["bmc"]),
    ],
)
def test_configured_sensors_override_dcmi_if_plausible(setting, watts, rejected):
    rows = "HSC0 PIN|7.1|700;HSC1 PIN|7.1|200;HSC2 PIN|7.1|No Reading;Standby|7.1|0"
    power = derive(500, ipmi=replace(bmc(rows, power_sensor=setting), dcmi=dcmi(3000)))
    assert (power.node.power_watts, [one.what for one in power.absent]) == (watts, rejected)


@pytest.mark.parametrize(
    ("name", "joules", "count"),
    [("package-0-die-1", 9001, 1), ("package-0-die-1", 7000, 2), ("package-1-die-0", 9000, 2)],
)
def test_dies_that_share_a_rapl_counter_count_once(tmp_path, name, joules, count):
    zones = ("package-0-die-0", 9000), (name, joules)
    for number, (label, energy) in enumerate(zones):
        folder = f"sys/class/powercap/intel-rapl:{number}"
        write_tree(tmp_path, {f"{folder}/name": label, f"{folder}/energy_uj": f"{energy}000000"})
    assert len(PowerCollector(root_of(tmp_path)).read().zones) == count


def hwmon(tree, driver, *sensors):
    files = {}
    for number, (label, watts) in enumerate(sensors):
        chip = f"sys/class/hwmon/hwmon{number}"
        files |= {f"{chip}/name": driver, f"{chip}/power1_label": label}
        files[f"{chip}/power1_input"] = f"{watts}000000"
    return PowerCollector(root_of(write_tree(tree, files))).read()


@pytest.mark.parametrize(("second", "is_used"), [(310, True), (0, False)])
def test_hwmon_socket_power_is_used_if_every_socket_is_read(tmp_path, second, is_used):
    node = derive(power=hwmon(tmp_path, "amd_hsmp_hwmon", ("", 290), ("", second))).node
    assert node.power_watts == pytest.approx(660 / 0.92 if is_used else derive().node.power_watts)


def test_system_sensor_of_a_power_server_is_the_node_draw(tmp_path):
    node = derive(power=hwmon(tmp_path, "ibmpowernv", ("Chip 0", 90), ("System", 700))).node
    assert (node.source, node.power_watts) == ("hwmon", 700)


def test_impossible_meter_reading_is_ignored_with_a_reason(tmp_path):
    state = derive(power=acpi(tmp_path, ("", 65535)))
    assert state.node.power_watts == derive().node.power_watts
    assert "more than a node can draw" in state.absent[0].reason


def test_dc_meter_is_converted_to_inlet_watts():
    reading = Reading(ipmi=sample(bmc("Pwr Consumption|7.1|4800"), 0))
    state = PowerDeriver().derive(
        reading,
        cpu_utilization_ratio=0,
        gpu_watts=0,
        price=EnergyPrice(),
        envelope_watts=None,
        now=0,
        meter_efficiency=0.96,
    )
    assert state.node.power_watts == pytest.approx(5000)
