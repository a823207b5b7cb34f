"""Trains one of PyTorch's built-in layers. Its arguments are the framework and the layer.

It stores its results, and any state that esnode could have changed by inspecting the training.
"""

import gc
import sys
import weakref
from collections.abc import Callable
from typing import Any

import generated_parts as parts
import torch
from ordinary import tiny
from torch import nn
from torch.ao import quantization
from torch.nn.utils import parametrizations, prune


class Applied(nn.Module):
    """Wraps a layer, and builds an input of the layer's shape from four features."""

    def __init__(self, layer: nn.Module, call: Callable[[Any, torch.Tensor], torch.Tensor]) -> None:
        super().__init__()
        self.layer, self.call = layer, call

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return self.call(self.layer, x).reshape(len(x), -1)


def quantization_aware(backend: str, version: int) -> nn.Module:
    layers = nn.Sequential(quantization.QuantStub(), nn.Linear(4, 4), quantization.DeQuantStub())
    layers.qconfig = quantization.get_default_qat_qconfig(backend, version)
    return quantization.prepare_qat(layers)


def with_buffer(buffer: torch.Tensor, call: Callable[[Any, torch.Tensor], Any]) -> nn.Module:
    layer = nn.Module()
    layer.register_buffer("values", buffer, persistent=False)
    return Applied(layer, lambda layer, x: call(layer.values, x))


def as_rows(layer: Any, x: torch.Tensor) -> torch.Tensor:
    return layer(x[:, None])


def as_image(layer: Any, x: torch.Tensor) -> torch.Tensor:
    return layer(x.view(-1, 1, 2, 2))


def as_tokens(layer: Any, x: torch.Tensor) -> torch.Tensor:
    return layer((x > 0).long())


LAYERS: dict[str, Callable[[], nn.Module]] = {
    "qat-fused": lambda: quantization_aware("x86", 1),
    "qat-observers": lambda: quantization_aware("x86", 0),
    "histogram-observer": quantization.HistogramObserver,
    "channel-observer": lambda: quantization.PerChannelMinMaxObserver(ch_axis=1),
    "lazy": lambda: nn.Sequential(nn.LazyLinear(4), nn.LazyBatchNorm1d()),
    "norms": lambda: nn.Sequential(nn.BatchNorm1d(4), nn.LayerNorm(4), nn.GroupNorm(2, 4)),
    "random": lambda: nn.Sequential(nn.Dropout(), nn.AlphaDropout(), nn.RReLU(), nn.PReLU()),
    "spectral-norm": lambda: parametrizations.spectral_norm(nn.Linear(4, 4)),
    "spectral-norm-hook": lambda: nn.utils.spectral_norm(nn.Linear(4, 4)),
    "weight-norm": lambda: parametrizations.weight_norm(nn.Linear(4, 4)),
    "orthogonal": lambda: parametrizations.orthogonal(nn.Linear(4, 4)),
    "pruned": lambda: prune.random_unstructured(nn.Linear(4, 4), "weight", 0.5),
    "averaged": lambda: torch.optim.swa_utils.AveragedModel(nn.Linear(4, 4)),
    "traced": lambda: torch.fx.symbolic_trace(nn.Sequential(nn.Linear(4, 4), nn.ReLU())),
    "scripted": lambda: torch.jit.script(nn.Linear(4, 4)),
    "lstm": lambda: Applied(nn.LSTM(4, 4, 2, dropout=0.5), lambda *given: as_rows(*given)[0]),
    "transformer": lambda: Applied(nn.TransformerEncoderLayer(4, 2, 8), as_rows),
    "instance-norm": lambda: Applied(nn.InstanceNorm1d(1, track_running_stats=True), as_rows),
    "channels-last": lambda: Applied(
        nn.Sequential(nn.Conv2d(1, 2, 1), nn.Conv2d(2, 4, 2)).to(memory_format=torch.channels_last),
        as_image,
    ),
    "embedding": lambda: Applied(nn.EmbeddingBag(2, 4, max_norm=1.0), as_tokens),
    "resized": lambda: with_buffer(
        torch.empty(0), lambda values, x: x + values.resize_(len(values) + 1).fill_(1).mean()
    ),
    "sparse": lambda: with_buffer(torch.eye(4).to_sparse(), lambda values, x: (values @ x.T).T),
    "conjugate": lambda: with_buffer(
        torch.randn(4, dtype=torch.cfloat).conj(), lambda values, x: x * values.imag
    ),
    "nested": lambda: with_buffer(
        torch.nested.nested_tensor([torch.ones(4), torch.ones(2)]), lambda values, x: x * values[0]
    ),
    "quantized": lambda: with_buffer(
        torch.quantize_per_tensor(torch.ones(4), 0.1, 0, torch.qint8),
        lambda values, x: x * values.dequantize(),
    ),
}


def main(framework: str, name: str) -> None:
    model = tiny.Module()
    net = model.net
    net.body = nn.Sequential(nn.Linear(4, 4), LAYERS[name](), net.body)
    if name == "lazy" and framework == "trainer":  # Trainer counts the parameters first
        net(torch.ones(2, 4), torch.ones(2, 1))
    if framework == "trainer":
        tiny.train(net)
    else:
        tiny.fit(model)
    tensors = [*net.parameters(), *net.buffers()]
    dense = [
        t for t in tensors if t.layout == torch.strided and not (t.is_nested or t.is_quantized)
    ]
    results = {
        "values": [str(tensor.tolist()) for tensor in dense],
        "resizable": [tensor.untyped_storage().resizable() for tensor in dense],
        "writes": [tensor._version for tensor in dense],
        "modes": [module.training for module in net.modules()],
        "attributes": [sorted(vars(module)) for module in net.modules()],
        "next_random": torch.rand(1).item(),
    }
    reference = weakref.ref(net)
    del model, net
    gc.collect()
    parts.record("case", nn.Module(), is_freed=reference() is None, **results)


if __name__ == "__main__":
    main(*sys.argv[1:])
