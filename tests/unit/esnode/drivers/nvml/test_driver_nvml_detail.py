"""The NVML back end's infrequent reading of links, activity and MIG, on the stand-in library."""

import threading
from collections.abc import Iterator
from pathlib import Path

import pynvml
import pytest

from esnode.drivers.nvml import NvmlDriver
from esnode.drivers.nvml.mig import profile_name
from esnode.model.readings.gpu_detail import GpuDetail, PcieErrors
from tests.support.fakes.nvml import StandInNvml, install
from tests.support.fakes.nvml_detail import CRC, RECEIVE_KIB, TRANSMIT_KIB, add_links
from tests.support.fakes.nvml_gpu import MIB, MigDevice, StandInGpu, make_gpus


@pytest.fixture
def library() -> Iterator[StandInNvml]:
    stand_in = StandInNvml(make_gpus(2))
    with install(stand_in):
        yield stand_in


@pytest.fixture
def gpu(library: StandInNvml) -> StandInGpu:
    return library.gpus[0]


def read(driver: NvmlDriver, *, times: int = 1) -> GpuDetail:
    first = driver.discover().gpus[0]
    for _ in range(times - 1):
        driver.read_detail(first)
    return driver.read_detail(first)


def reasons(detail: GpuDetail) -> dict[str, str]:
    return {absence.what: absence.reason for absence in detail.absent}


def test_all_counters_of_all_links_come_in_one_call(library: StandInNvml, gpu: StandInGpu) -> None:
    add_links(gpu)
    driver = NvmlDriver()
    read(driver)
    library.calls.clear()

    detail = read(driver)

    assert len(detail.links) == 18
    assert detail.links[3].transmit_bytes_total == 1003 * 1024
    assert detail.links[3].receive_bytes_total == 2003 * 1024
    assert dict(detail.links[3].errors) == {"replay": 0, "recovery": 0, "crc": 3}
    # The unsupported fields, module power and port errors, are not requested again.
    assert library.calls["nvmlDeviceGetFieldValues"] == 1
    assert library.calls["nvmlDeviceGetNvLinkState"] == 0


def test_links_are_counted_one_by_one_where_the_driver_does_not(gpu: StandInGpu) -> None:
    add_links(gpu, 6)
    del gpu.field_values[91]
    gpu.tables["nvmlDeviceGetNvLinkState"] = {(link,): 1 for link in range(6)}

    detail = read(NvmlDriver())

    assert len(detail.links) == 6
    assert "links.6" not in reasons(detail)


def test_gpu_without_nvlink_reports_one_absence(gpu: StandInGpu) -> None:
    detail = read(NvmlDriver())

    assert detail.links == ()
    assert [what for what in reasons(detail) if what.startswith("links")] == ["links"]


def test_counter_missing_on_all_links_is_reported_once(gpu: StandInGpu) -> None:
    add_links(gpu)

    said = [what for what in reasons(read(NvmlDriver())) if what.startswith("links")]

    assert "links.errors.ecc_data" in said
    assert "links.transmit_bytes" not in said
    assert len(said) == len(set(said)) < 20


def test_counter_missing_on_some_links_reports_how_many(gpu: StandInGpu) -> None:
    add_links(gpu)
    del gpu.link_values[CRC, 5]

    detail = read(NvmlDriver())

    assert "crc" not in dict(detail.links[5].errors)
    assert "on 1 of 18 links" in reasons(detail)["links.errors.crc"]


def test_links_of_the_newest_kind_are_counted_in_bytes(gpu: StandInGpu) -> None:
    add_links(gpu, 2)
    for link in range(2):
        del gpu.link_values[TRANSMIT_KIB, link], gpu.link_values[RECEIVE_KIB, link]
        gpu.link_values |= {(202, link): 5, (204, link): 7}

    links = read(NvmlDriver()).links

    assert [link.transmit_bytes_total for link in links] == [5, 5]
    assert [link.receive_bytes_total for link in links] == [7, 7]


def test_pcie_traffic_avoids_the_blocking_call_where_possible(
    library: StandInNvml, gpu: StandInGpu
) -> None:
    gpu.gpm = {20: 100.0, 21: 200.0}
    driver = NvmlDriver()
    first = read(driver)
    library.calls.clear()

    second = read(driver)

    assert first.pcie_transmit_bytes_per_second == 352_000.0
    assert second.pcie_transmit_bytes_per_second == 100 * MIB
    assert second.pcie_receive_bytes_per_second == 200 * MIB
    assert library.calls["nvmlDeviceGetPcieThroughput"] == 0


def test_activity_needs_two_readings(gpu: StandInGpu) -> None:
    gpu.gpm = {1: 50.0, 2: 25.0}
    driver = NvmlDriver()

    first, second = read(driver), read(driver)

    assert first.activity == ()
    assert "two readings" in reasons(first)["gpm"]
    assert second.activity == (("graphics", 0.5), ("sm", 0.25))


def test_activity_above_100_percent_is_clamped_and_reported(gpu: StandInGpu) -> None:
    gpu.gpm = {1: 100.4, 2: 131.0}

    detail = read(NvmlDriver(), times=2)

    assert detail.activity == (("graphics", 1.0), ("sm", 1.0))
    assert "131%" in reasons(detail)["gpm.sm"]
    assert "gpm.graphics" not in reasons(detail)


def test_gpm_samples_are_freed_when_the_session_ends(library: StandInNvml, gpu: StandInGpu) -> None:
    gpu.gpm = {1: 50.0}
    driver = NvmlDriver()
    read(driver, times=4)
    assert len(library.gpm_samples) == 2

    driver.release()

    assert library.gpm_samples == {}


def test_gpm_samples_of_removed_instances_are_freed(library: StandInNvml, gpu: StandInGpu) -> None:
    gpu.mig_mode, gpu.mig = 1, [MigDevice(uuid="MIG-a", gpm={1: 50.0})]
    driver = NvmlDriver()
    read(driver, times=3)
    # Two for the MIG instance, and one for the GPU, which has no activity.
    assert len(library.gpm_samples) == 3

    gpu.mig = [MigDevice(uuid="MIG-b", gpu_instance=10)]
    read(driver)

    assert len(library.gpm_samples) == 2


def test_a_link_that_is_down_hides_nothing_of_the_others(gpu: StandInGpu) -> None:
    add_links(gpu)
    del gpu.tables["nvmlDeviceGetNvLinkVersion"][0,]

    detail = read(NvmlDriver())

    assert [link.version for link in detail.links] == [None, *["4.0"] * 17]
    assert "on 1 of 18 links" in reasons(detail)["links.version"]


def test_mig_instances_match_nvidia_smi(gpu: StandInGpu) -> None:
    gpu.mig_mode = 1
    gpu.mig = [
        MigDevice(uuid="MIG-a", gpu_instance=2, name="H100 MIG 1c.3g.40gb", multiprocessors=20),
        MigDevice(uuid="MIG-b", gpu_instance=2, name="H100 MIG 2c.3g.40gb", compute_instance=1),
        MigDevice(uuid="MIG-c", gpu_instance=9),
    ]

    instances = read(NvmlDriver()).instances

    assert instances is not None
    assert [(one.gpu_instance, one.profile) for one in instances] == [
        (2, "3g.40gb"),
        (9, "1g.10gb"),
    ]
    inner = instances[0].compute_instances
    assert [one.profile for one in inner] == ["1c.3g.40gb", "2c.3g.40gb"]
    assert inner[0].multiprocessor_count == 20
    assert instances[1].memory_total_bytes == 9984 * MIB
    assert [count.errors_total for count in instances[1].ecc] == [0]


def test_value_missing_on_one_instance_is_still_read_from_others(gpu: StandInGpu) -> None:
    gpu.mig_mode = 1
    gpu.mig = [
        MigDevice(uuid="MIG-a", gpu_instance=1),
        MigDevice(uuid="MIG-b", gpu_instance=2, gpm={1: 50.0}),
    ]

    detail = read(NvmlDriver(), times=3)

    assert detail.instances is not None
    assert [one.activity for one in detail.instances] == [(), (("graphics", 0.5),)]
    assert "NOT_SUPPORTED" in reasons(detail)["instances.gpm"]


def test_instance_is_reported_without_placement_if_permission_is_denied(gpu: StandInGpu) -> None:
    gpu.mig_mode = 1
    gpu.mig = [MigDevice(uuid="MIG-a")]
    gpu.codes["nvmlDeviceGetGpuInstanceById"] = pynvml.NVML_ERROR_NO_PERMISSION

    detail = read(NvmlDriver())

    assert detail.instances is not None
    assert detail.instances[0].placement is None
    assert detail.instances[0].memory_used_bytes == 9 * MIB
    assert "NO_PERMISSION" in reasons(detail)["instances.placement"]


@pytest.mark.parametrize(
    ("slices", "mebibytes", "name"),
    [
        pytest.param((1, 1), 9984, "1g.10gb", id="an-eighth"),
        pytest.param((2, 2), 20096, "2g.20gb", id="a-quarter"),
        pytest.param((3, 3), 40448, "3g.40gb", id="a-half"),
        pytest.param((1, 3), 40448, "1c.3g.40gb", id="a-part-of-a-half"),
    ],
)
def test_a_profile_is_named_by_its_sizes_where_the_driver_does_not(
    slices: tuple[int, int], mebibytes: int, name: str
) -> None:
    found = profile_name(
        compute_slices=slices[0],
        gpu_slices=slices[1],
        memory_bytes=mebibytes * MIB,
        device_bytes=81_559 * MIB,
    )

    assert found == name


def test_fabric_health_problems_are_reported(gpu: StandInGpu) -> None:
    driver = NvmlDriver()
    assert read(driver).fabric is None
    gpu.fabric = (3, 0x1 | 0x2 << 2 | 0x1 << 4 | 0x1 << 8)

    fabric = read(driver).fabric

    assert fabric is not None
    assert (fabric.state, fabric.status, fabric.clique_id) == ("completed", "success", 7)
    assert fabric.cluster_uuid == "00010203-0405-0607-0809-0a0b0c0d0e0f"
    assert fabric.problems == ("degraded_bandwidth", "route_unhealthy")


def test_pcie_errors_come_from_sysfs(gpu: StandInGpu, tmp_path: Path) -> None:
    folder = tmp_path / "bus/pci/devices/0000:01:00.0"
    folder.mkdir(parents=True)
    (folder / "aer_dev_correctable").write_text("RxErr 2\nBadTLP 0\nTOTAL_ERR_COR 2\n")
    (folder / "aer_dev_fatal").write_text("Undefined 0\nTOTAL_ERR_FATAL 0\n")
    (folder / "aer_dev_nonfatal").write_text("what is this\n")

    detail = read(NvmlDriver(sysfs_path=tmp_path))

    assert detail.pcie_errors == (
        PcieErrors(severity="correctable", errors_total=2, kinds=(("RxErr", 2),)),
        PcieErrors(severity="fatal", errors_total=0),
    )


def test_pcie_link_falls_back_to_sysfs(gpu: StandInGpu, tmp_path: Path) -> None:
    for what in ("CurrPcieLinkGeneration", "CurrPcieLinkWidth"):
        gpu.codes[f"nvmlDeviceGet{what}"] = pynvml.NVML_ERROR_NOT_SUPPORTED
    folder = tmp_path / "bus/pci/devices/0000:01:00.0"
    folder.mkdir(parents=True)
    (folder / "current_link_speed").write_text("16.0 GT/s PCIe\n")
    (folder / "current_link_width").write_text("8\n")
    driver = NvmlDriver(sysfs_path=tmp_path)

    reading = driver.read(driver.discover().gpus[0])

    assert (reading.pcie_link_generation, reading.pcie_link_width) == (4, 8)
    assert (reading.pcie_link_generation_max, reading.pcie_link_width_max) == (5, 16)
    assert not [a for a in reading.absent if a.what.startswith("pcie_link")]


def test_superchip_reports_module_power(gpu: StandInGpu) -> None:
    assert not NvmlDriver().discover().gpus[0].is_superchip
    gpu.link_values[185, 1] = 900_500

    assert read(NvmlDriver()).scope_power_watts == (("module", 900.5),)
    assert NvmlDriver().discover().gpus[0].is_superchip


def test_a_quick_reading_goes_on_while_a_slow_one_hangs(
    library: StandInNvml, gpu: StandInGpu
) -> None:
    gpu.gpm = {1: 1.0}
    driver = NvmlDriver()
    first = driver.discover().gpus[0]
    gpu.hang("nvmlGpmSampleGet")
    slow = threading.Thread(target=driver.read_detail, args=(first,), daemon=True)
    slow.start()
    assert gpu.arrived.wait(10)

    assert driver.read(first).utilization_ratio == 0.0

    gpu.resume()
    slow.join(10)
    assert not slow.is_alive()


def test_the_sram_threshold_flag_is_unknown_on_an_older_driver(library: StandInNvml) -> None:
    assert read(NvmlDriver()).is_sram_threshold_exceeded is False
    library.is_sram_threshold_exceeded = True
    assert read(NvmlDriver()).is_sram_threshold_exceeded is True
    library.remove_symbols("nvmlDeviceGetSramEccErrorStatus")
    assert read(NvmlDriver()).is_sram_threshold_exceeded is None


def test_superchip_reports_its_module_limit(gpu: StandInGpu) -> None:
    gpu.link_values |= {(185, 1): 500_000, (190, 1): 660_000}
    driver = NvmlDriver()
    identity = driver.discover().gpus[0]

    limit = driver.read_power_limit(identity)

    assert (limit.module, limit.module_watts) == (identity.serial or identity.uuid, 660)
