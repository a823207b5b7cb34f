"""Device files that exist but cannot be used, or that are missing although the driver is loaded."""

from esnode.cli.checks import check_nvidia_module
from esnode.drivers.ipmi import ProcessOutcome, explain_exit, has_no_device


def test_an_inaccessible_ipmi_device_is_not_reported_as_missing(tmp_path):
    errors = (
        "Could not open device at /dev/ipmi0 or /dev/ipmi/0 or /dev/ipmidev/0: "
        "No such file or directory"
    )
    outcome = ProcessOutcome(exit_status=1, output="", errors=errors)
    devices = [str(tmp_path / "ipmi0")]
    assert has_no_device(outcome, devices)

    (tmp_path / "ipmi0").touch()

    assert not has_no_device(outcome, devices)
    assert "60-esnode-ipmi.rules" in explain_exit(outcome, devices)


def test_a_missing_uvm_device_is_reported(tmp_path):
    (tmp_path / "driver/nvidia").mkdir(parents=True)
    (tmp_path / "driver/nvidia/version").write_text("NVRM version: 580.65.06\n")
    (tmp_path / "nvidia0").touch()
    assert "nvidia-modprobe -u -c 0" in check_nvidia_module(tmp_path, tmp_path).advice

    (tmp_path / "nvidia-uvm").touch()

    assert check_nvidia_module(tmp_path, tmp_path).state == "ok"
