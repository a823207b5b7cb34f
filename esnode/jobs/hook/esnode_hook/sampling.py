"""Reads bounded samples of tensors, tables and directories, for hashing.

The training hook compares a restarted job's model and data with those of the run that saved. Those
objects can be huge, so only evenly spaced samples are read. No transform of a data set runs.
"""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import os
import sys
from typing import Any

_BLOCKS = 16
_BLOCK_ELEMENTS_MAX = 1024
_WHOLE_TABLE_BYTES_MAX = 16 << 20
_SAMPLED_ROWS = 64
_SAMPLED_FILES = 16
_LISTED_ENTRIES_MAX = 1000
_FOLDER_DEPTH_MAX = 3


def positions(length: int, count: int) -> list[int]:
    """Return up to `count` evenly spaced positions, with the first and the last."""
    if length <= count:
        return list(range(length))
    return [index * (length - 1) // (count - 1) for index in range(count)]


def tensor_shape(tensor: Any) -> str:
    """Describe a tensor without its values."""
    try:
        return f"{tuple(tensor.shape)} {tensor.dtype}"
    except RuntimeError:  # the parameter of a lazy module
        return type(tensor).__name__


def tensor_bytes(tensor: Any) -> Any:
    """Return a tensor's bytes as a NumPy array, without a copy if they are contiguous on the CPU.

    `numpy()` marks a storage as not resizable for good, and quantization observers resize theirs.
    So `numpy()` is called on a second storage, which DLPack places over the same memory.
    """
    torch = sys.modules["torch"]
    content = tensor.detach().cpu().contiguous().view(-1).view(torch.uint8)
    dlpack = torch.utils.dlpack
    return dlpack.from_dlpack(dlpack.to_dlpack(content)).numpy()


def tensor_sample(tensor: Any, elements_max: int = _BLOCK_ELEMENTS_MAX) -> str:
    """Describe a tensor. Only the shape of a sharded, sparse or quantized tensor is known."""
    torch = sys.modules["torch"]
    shape = tensor_shape(tensor)
    if type(tensor) not in (torch.Tensor, torch.nn.Parameter):
        return shape
    try:
        values = tensor.detach()
        if values.numel() > elements_max:
            indexes = torch.tensor(_blocks(values.numel(), elements_max), device=values.device)
            values = _take(values, indexes)
        content = tensor_bytes(values)
    except (RuntimeError, TypeError):
        return shape
    return f"{shape} {hashlib.sha256(content).hexdigest()}"


def spread_sample(tensor: Any, elements_max: int) -> str:
    """Like `tensor_sample`, but with single elements, which is faster and covers every row."""
    torch = sys.modules["torch"]
    if type(tensor) in (torch.Tensor, torch.nn.Parameter):
        with contextlib.suppress(RuntimeError):
            stride = tensor.numel() // elements_max
            if stride > 1:
                # An odd stride visits every column of the usual widths.
                indexes = torch.arange(0, tensor.numel(), stride | 1, device=tensor.device)
                sample = _take(tensor.detach(), indexes)
                return tensor_shape(tensor) + tensor_sample(sample, 2 * elements_max)
    return tensor_sample(tensor, 2 * elements_max)


def _take(tensor: Any, indexes: Any) -> Any:
    """Read elements without `reshape`, which copies all of a tensor that is not contiguous."""
    return tensor.view(-1)[indexes] if tensor.is_contiguous() else tensor.take(indexes)


def array_sample(array: Any, elements_max: int) -> list[Any]:
    """Describe a NumPy array, which may be mapped from a large file."""
    values = array if array.size <= elements_max else array.flat[_blocks(array.size, elements_max)]
    if array.dtype.hasobject:
        return [array.shape, values.tolist()]
    return [array.shape, str(array.dtype), hashlib.sha256(values.tobytes()).hexdigest()]


def frame_sample(frame: Any, rows_max: int) -> list[Any]:
    """Describe a pandas DataFrame or Series."""
    return [frame.shape, frame.iloc[positions(len(frame), rows_max)].to_numpy().tolist()]


def arrow_sample(dataset: Any, rows_max: int) -> list[Any]:
    """Describe a `datasets.Dataset`. Its own fingerprint is random if a function is unhashable."""
    table = dataset._data
    rows_count = rows_max if table.nbytes <= _WHOLE_TABLE_BYTES_MAX else _SAMPLED_ROWS
    query_table = sys.modules["datasets.formatting"].query_table
    rows = query_table(table, positions(dataset.num_rows, rows_count), indices=dataset._indices)
    return [dataset.num_rows, rows.to_pydict(), dataset._format_kwargs]


def sample_files(folder: str, depth: int = _FOLDER_DEPTH_MAX) -> list[str]:
    """Return the paths of a few files in a directory, without listing all of a large one."""
    try:
        with os.scandir(folder) as listing:
            entries = list(itertools.islice(listing, _LISTED_ENTRIES_MAX))
        entries = [entry for entry in entries if not entry.name.startswith(".")]
        files = sorted(entry.path for entry in entries if entry.is_file())
        folders = sorted(entry.path for entry in entries if entry.is_dir())
    except OSError:
        return []
    if not files and depth > 1:
        for position in positions(len(folders), 2):
            files += sample_files(folders[position], depth - 1)
    return [files[position] for position in positions(len(files), _SAMPLED_FILES)]


def generator_state(value: Any) -> Any:
    """Return the state of a random number generator; None for any other value."""
    name = f"{type(value).__module__.partition('.')[0]}.{type(value).__name__}"
    if name == "random.Random":
        return value.getstate()
    if name == "numpy.Generator":
        return value.bit_generator.state
    return value.get_state() if name in ("numpy.RandomState", "torch.Generator") else None


def copy_generator_state(source: Any, target: Any) -> bool:
    """Put a random number generator at another's position; False if these are no generators."""
    state = generator_state(source)
    if state is None:
        return False
    if hasattr(target, "bit_generator"):
        target.bit_generator.state = state
    else:
        (getattr(target, "set_state", None) or target.setstate)(state)
    return True


def _blocks(length: int, elements_max: int) -> list[int]:
    """Return the positions of a few runs of elements, which touch few pages of a mapped file."""
    size = max(1, min(_BLOCK_ELEMENTS_MAX, elements_max // _BLOCKS))
    starts = positions(length - size + 1, _BLOCKS)
    return [start + offset for start in starts for offset in range(size)]
