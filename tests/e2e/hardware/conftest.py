"""Gives each file of the tier a machine, and checks afterwards that the machine is unchanged."""

import os

import pytest

from tests.e2e.hardware import gpu_python
from tests.support.harness.gpu_machines.machine import GpuMachine
from tests.support.harness.gpu_machines.stand_in import StandInMachine


@pytest.fixture(scope="module", params=["real" if gpu_python() else "stand-in"])
def machine(tmp_path_factory):
    folder = tmp_path_factory.mktemp("gpu")
    if python := gpu_python():
        opened = GpuMachine(folder, python)
    else:
        opened = StandInMachine(folder, os.environ.get("TORCH_PYTHON", ""))
    yield opened
    opened.close()


@pytest.fixture
def agent(machine):
    with machine.agent() as running:
        yield running
    machine.end_programs()


@pytest.fixture
def record(request):
    """Add figures and recordings to the report."""
    return lambda **values: request.node.user_properties.extend(values.items())
