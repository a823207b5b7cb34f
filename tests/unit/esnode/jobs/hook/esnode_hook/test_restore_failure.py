"""A training job may raise an error just after it has resumed.

esnode distinguishes errors that the restored state can have caused from faults of the machine.
"""

import errno

import pytest

from esnode.jobs.hook.esnode_hook.restore_failure import is_caused_by_machine


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (MemoryError(), True),
        (OSError(errno.ENOSPC, "No space left on device"), True),
        (ConnectionResetError(), True),
        (RuntimeError("DefaultCPUAllocator: can't allocate memory"), True),
        (RuntimeError("CUDA error: uncorrectable ECC error encountered"), True),
        (RuntimeError("Connection closed by peer [127.0.0.1]:4711"), True),
        (RuntimeError("DataLoader worker (pid 7) is killed by signal: Killed."), True),
        (RuntimeError("CUDA error: device-side assert triggered"), False),
        (RuntimeError("mat1 and mat2 shapes cannot be multiplied"), False),
        (FileNotFoundError(errno.ENOENT, "No such file or directory"), False),
        (KeyError("out of memory"), False),
    ],
    ids=repr,
)
def test_error_and_its_wrapper_have_the_same_cause(error, expected):
    wrapper = ValueError("the step failed")
    wrapper.__cause__ = error

    assert (is_caused_by_machine(error), is_caused_by_machine(wrapper)) == (expected, expected)
