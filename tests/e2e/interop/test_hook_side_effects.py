"""esnode's code for saving and resuming does not change the results of a training that is never
stopped.
"""

import contextlib
import re

import pytest

from tests.support.harness.training.differential import Products
from tests.support.harness.training.hooked_jobs import ForkServer, HookedJob
from tests.support.harness.training.training_programs import PROGRAMS, training_environment

pytestmark = [pytest.mark.peers, pytest.mark.slow, pytest.mark.xdist_group("side-effects")]

LAYERS = (
    "qat-fused", "qat-observers", "histogram-observer", "channel-observer", "lazy", "norms",
    "random", "spectral-norm", "spectral-norm-hook", "weight-norm", "orthogonal", "pruned",
    "averaged", "traced", "scripted", "lstm", "transformer", "instance-norm", "channels-last",
    "embedding", "resized", "sparse", "conjugate", "nested", "quantized",
)  # fmt: skip


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    folder = tmp_path_factory.mktemp("fork-server")
    with contextlib.closing(ForkServer(training_environment(), folder)) as server:
        yield server


@pytest.mark.parametrize(
    ("framework", "layer"),
    [("lightning", layer) for layer in LAYERS]
    + [("trainer", layer) for layer in LAYERS if layer != "scripted"],  # Trainer rejects that one
)
def test_layer_of_pytorch_is_left_as_it_is(server, tmp_path, framework, layer):
    (torch,) = server.training.folder.glob("lib/*/site-packages/torch-*.dist-info")
    if layer == "scripted" and tuple(map(int, re.findall(r"\d+", torch.name)[:2])) >= (2, 16):
        pytest.skip("this PyTorch has no torch.jit.script")
    command = (PROGRAMS / "layers_of_pytorch.py", framework, layer)
    with contextlib.closing(HookedJob(server, tmp_path)) as job:
        job.first_arguments = []
        alone, hooked = job.undisturbed(*command), job.start(*command).finish()

        assert "stands aside" not in hooked.output
        assert job.status().verdict in ("exact", "approximate")
    assert Products.of(hooked.folder).results == Products.of(alone.folder).results
