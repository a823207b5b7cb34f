"""Builds small `/sys` and `/proc` trees with AMD and Intel cards, laid out as by their drivers.

Formats: kernel documentation, gpu/amdgpu/thermal and driver-misc, ABI/testing/sysfs-driver-intel-*.
"""

import os
import struct
from pathlib import Path

from tests.support.builders.host_trees import write_tree

MIB = 1 << 20
MI300X = "1002:74A1"
PARTITIONS = {1: "SPX", 2: "DPX", 4: "QPX", 8: "CPX"}
ARC = "8086:56C0"


def address_of(number: int) -> str:
    return f"0000:{0x10 + number:02x}:00.0"


def metrics_1_5(joules: float) -> bytes:
    """Return an MI300X's `gpu_metrics` table, version 1.5, in which only the energy is set."""
    table = bytearray(struct.pack("<HBB", 512, 1, 5).ljust(512, b"\0"))
    struct.pack_into("<Q", table, 88, int(joules * 65536))
    return bytes(table)


def metrics_1_3(throttle_bits: int) -> bytes:
    table = bytearray(struct.pack("<HBB", 120, 1, 3).ljust(120, b"\0"))
    struct.pack_into("<Q", table, 112, throttle_bits)
    return bytes(table)


def amd_sensors(folder: str) -> dict[str, str]:
    """Return an MI300X's hwmon files. Like the real card, it has no edge temperature sensor."""
    return {
        f"{folder}/name": "amdgpu\n",
        f"{folder}/power1_input": "180000000\n",
        f"{folder}/power1_cap": "750000000\n",
        f"{folder}/power1_cap_min": "200000000\n",
        f"{folder}/power1_cap_max": "750000000\n",
        f"{folder}/power1_cap_default": "750000000\n",
        f"{folder}/temp2_label": "junction\n",
        f"{folder}/temp2_input": "46000\n",
        f"{folder}/temp2_crit": "100000\n",
        f"{folder}/temp2_emergency": "105000\n",
        f"{folder}/temp3_label": "mem\n",
        f"{folder}/temp3_input": "41000\n",
        f"{folder}/temp3_crit": "95000\n",
        f"{folder}/freq1_label": "sclk\n",
        f"{folder}/freq1_input": "132000000\n",
        f"{folder}/freq2_label": "mclk\n",
        f"{folder}/freq2_input": "1300000000\n",
    }


def kfd_node(number: int) -> dict[str, str]:
    """Return the sysfs files with which KFD, AMD's compute driver, describes one card."""
    node = f"sys/class/kfd/kfd/topology/nodes/{number + 1}"
    return {
        f"{node}/gpu_id": f"{5000 + number}\n",
        f"{node}/properties": f"simd_count 1216\nlocation_id {(0x10 + number) << 8}\ndomain 0\n"
        "gfx_target_version 90402\n",
    }


def split_amd(root: Path, number: int, parts: int, *, is_old: bool = False) -> None:
    """Partition an Instinct into KFD nodes, as `amd-smi set --compute-partition` does.

    `is_old` imitates the drivers that write the partition's number in place of the PCI function.
    """
    nodes = "sys/class/kfd/kfd/topology/nodes"
    card = f"sys/class/drm/card{number}/device"
    files = {f"{card}/current_compute_partition": f"{PARTITIONS[parts]}\n"}
    memory_bytes = 196592 * MIB // parts
    for part in range(parts):
        node = f"{nodes}/{number + 1 if part == 0 else 100 + 10 * number + part}"
        place = (0x10 + number) << 8 | part << (0 if is_old else 28)
        files |= {
            f"{node}/gpu_id": f"{6000 + 10 * number + part}\n",
            f"{node}/properties": f"simd_count {1216 // parts}\nlocation_id {place}\ndomain 0\n"
            "gfx_target_version 90402\n",
            f"{node}/mem_banks/0/properties": f"heap_type 1\nsize_in_bytes {memory_bytes}\n",
        }
    generation = root / "sys/class/kfd/kfd/topology/generation_id"
    before = int(generation.read_text()) if generation.exists() else 0
    write_tree(root, files | {str(generation.relative_to(root)): f"{before + 1}\n"})


def write_amd(root: Path, number: int, *, unique_id: str | None = None) -> Path:
    """Write an AMD Instinct's files, and return its device directory."""
    card = f"sys/class/drm/card{number}"
    unique = unique_id or f"{0xE0880C05003C3240 + number:x}"
    write_tree(
        root,
        {
            "proc/sys/kernel/osrelease": "6.12.0\n",
            f"{card}/device/uevent": f"DRIVER=amdgpu\nPCI_ID={MI300X}\nPCI_SUBSYS_ID=1002:74A1\n"
            f"PCI_SLOT_NAME={address_of(number)}\n",
            f"{card}/device/power/runtime_status": "active\n",
            f"{card}/device/unique_id": f"{unique}\n",
            f"{card}/device/product_name": "AMD Instinct MI300X OAM\n",
            f"{card}/device/serial_number": f"69234600{number}\n",
            f"{card}/device/vbios_version": "113-M3000100-102\n",
            f"{card}/device/numa_node": f"{number % 2}\n",
            f"{card}/device/gpu_busy_percent": "35\n",
            f"{card}/device/mem_busy_percent": "12\n",
            f"{card}/device/mem_info_vram_total": f"{196592 * MIB}\n",
            f"{card}/device/mem_info_vram_used": f"{1000 * MIB}\n",
            f"{card}/device/mem_info_vis_vram_total": f"{196592 * MIB}\n",
            f"{card}/device/mem_info_vis_vram_used": f"{1000 * MIB}\n",
            f"{card}/device/pp_dpm_sclk": "0: 132Mhz *\n1: 2100Mhz\n",
            f"{card}/device/pp_dpm_mclk": "0: 900Mhz\n1: 1300Mhz *\n",
            f"{card}/device/pcie_replay_count": "2\n",
            f"{card}/device/current_link_speed": "32.0 GT/s PCIe\n",
            f"{card}/device/max_link_speed": "32.0 GT/s PCIe\n",
            f"{card}/device/current_link_width": "16\n",
            f"{card}/device/max_link_width": "16\n",
            f"{card}/device/ras/umc_err_count": "ue: 1\nce: 7\n",
            f"{card}/device/ras/gfx_err_count": "ue: 0\nce: 2\n",
            f"{card}/device/aer_dev_correctable": "RxErr 3\nTOTAL_ERR_COR 3\n",
            f"{card}/device/gpu_metrics": metrics_1_5(1000.0),
            **amd_sensors(f"{card}/device/hwmon/hwmon{number}"),
            **kfd_node(number),
            "sys/class/kfd/kfd/topology/nodes/0/gpu_id": "0\n",
            "sys/class/kfd/kfd/topology/nodes/0/properties": "cpu_cores_count 64\n",
            f"sys/class/kfd/kfd/proc/4242/vram_{5000 + number}": f"{900 * MIB}\n",
            f"sys/class/kfd/kfd/proc/4243/vram_{5000 + number}": "0\n",
            "proc/4242/comm": "python3\n",
        },
    )
    return root / card / "device"


def write_xe(root: Path, number: int) -> Path:
    """Write the files of an Intel Data Center GPU Flex under xe; return its device directory."""
    card = f"sys/class/drm/card{number}"
    freq = f"{card}/device/tile0/gt0/freq0"
    write_tree(
        root,
        {
            "proc/sys/kernel/osrelease": "6.12.0\n",
            f"{card}/device/uevent": f"DRIVER=xe\nPCI_ID={ARC}\nPCI_SUBSYS_ID=8086:4905\n"
            f"PCI_SLOT_NAME={address_of(number)}\n",
            f"{card}/device/tile0/physical_vram_size_bytes": f"{16384 * MIB}\n",
            f"{freq}/act_freq": "1200\n",
            f"{freq}/rp0_freq": "2050\n",
            f"{freq}/throttle/reason_pl1": "0\n",
            f"{freq}/throttle/reason_thermal": "0\n",
            f"{card}/device/hwmon/hwmon{number}/name": "xe\n",
            f"{card}/device/hwmon/hwmon{number}/energy1_input": "1000000000\n",
            f"{card}/device/hwmon/hwmon{number}/power1_max": "450000000\n",
            f"{card}/device/hwmon/hwmon{number}/power1_rated_max": "450000000\n",
            f"{card}/device/hwmon/hwmon{number}/temp2_label": "pkg\n",
            f"{card}/device/hwmon/hwmon{number}/temp2_input": "55000\n",
        },
    )
    return root / card / "device"


def write_client(
    root: Path, pid: int, number: int, *, cycles: int, total: int, kib: int = 512 * 1024
) -> None:
    """Write the `/proc` files of a process that has an Intel card open."""
    write_tree(
        root,
        {
            f"proc/{pid}/comm": f"worker-{pid}\n",
            f"proc/{pid}/fdinfo/7": f"pos:\t0\ndrm-driver:\txe\ndrm-client-id:\t{pid}\n"
            f"drm-pdev:\t{address_of(number)}\ndrm-cycles-ccs:\t{cycles}\n"
            f"drm-total-cycles-ccs:\t{total}\ndrm-resident-vram0:\t{kib} KiB\n",
        },
    )
    link = root / f"proc/{pid}/fd/7"
    link.parent.mkdir(exist_ok=True)
    if not link.is_symlink():
        link.symlink_to(f"/dev/dri/renderD{128 + number}")


def hold(path: Path) -> None:
    """Replace a file by a named pipe, so that reads block as they do on a hung card."""
    path.unlink()
    os.mkfifo(path)


def unblock_readers(path: Path, text: str) -> None:
    """Undo `hold`: give this text to the blocked readers, and to all later ones."""
    held = path.with_name(f"{path.name}.held")
    path.rename(held)
    path.write_text(text)
    try:
        descriptor = os.open(held, os.O_WRONLY | os.O_NONBLOCK)
    except OSError:
        return  # no reader is blocked
    os.write(descriptor, text.encode())
    os.close(descriptor)
