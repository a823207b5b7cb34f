"""An agent's container has a GPU, but started before NVIDIA's toolkit could provide the NVML
library.

The liveness probe can then be told to fail, so that Kubernetes restarts the container.
"""

import ctypes.util

import pytest

from tests.support.harness.agent.agents import running_agent, wait_until

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif(bool(ctypes.util.find_library("nvidia-ml")), reason="NVML is installed"),
]


def test_probe_fails_on_request_if_a_gpu_lacks_nvml(tmp_path):
    (device := tmp_path / "sys/bus/pci/devices/0000:3b:00.0").mkdir(parents=True)
    (device / "uevent").write_text(
        f"PCI_CLASS=30200\nPCI_ID=10DE:2330\nPCI_SLOT_NAME={device.name}\nDRIVER=nvidia\n"
    )
    with running_agent(tmp_path, f"--sysfs-path={tmp_path}/sys") as agent:
        wait_until(lambda: "no-nvml" in agent.get("/healthz?nvml=1").text, seconds=60, why="503")

        assert agent.get("/healthz?nvml=1").status == 503
        assert agent.get("/healthz").status == 200
