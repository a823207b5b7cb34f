"""What differs between systems, or between releases of Python."""

import pytest

from cluster.base import system

resource = pytest.importorskip("resource")


@pytest.mark.parametrize("infinity", [-1, 2**64 - 1], ids=["Python 3.14", "Python 3.15"])
def test_no_limit_is_always_minus_one(monkeypatch, infinity):
    """A job's spec carries that number to other nodes, as for `ulimit -l unlimited`."""
    monkeypatch.setattr(resource, "RLIM_INFINITY", infinity)
    monkeypatch.setattr(resource, "getrlimit", lambda _: (8192, infinity))

    assert system.resource_limits("MEMLOCK") == (8192, -1)
