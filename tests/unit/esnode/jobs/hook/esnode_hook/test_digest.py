"""esnode hashes a training run's settings and data, to find the run's own checkpoint after a
restart.

Different runs must get different hashes, and a restarted run the same one. Hashing must not change
any object.
"""

import copy
import random
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from esnode.jobs.hook.esnode_hook.dictionary_order import canonical
from esnode.jobs.hook.esnode_hook.digest import Digester
from esnode.jobs.hook.esnode_hook.volatile import Volatile

BEGAN = 1_800_000_000.0
"""A Unix time on 2027-01-15."""
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers(-1000, 1000) | st.text("abc", max_size=3),
    lambda values: (
        st.lists(values, max_size=3) | st.dictionaries(st.text("abc"), values, max_size=3)
    ),
)


def digest(value):
    return Digester(Volatile(BEGAN, ["out"])).of(value)


@given(VALUES, VALUES)
def test_plain_values_have_equal_hashes_only_if_they_are_equal(first, second):
    assert digest(first) == digest(copy.deepcopy(first))
    assert first == second or digest(first) != digest(second)


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("runs/2027-01-15_08-00-01", "runs/2027-02-03_23-59-59"),
        ("runs/2027-01-15/08-00-01", "runs/2027-01-16/09-10-11"),
        ("run-20270115-080001-123456", "run-20270116-090001-654321"),
        ("run-1800000000", "run-1800009999"),
        (BEGAN + 0.5, BEGAN + 3600.25),
        ({"run_name": "a", "output_dir": "x", "rate": 1}, {"rate": 1, "run_name": "b"}),
        ({"a", "b", "c"}, {"c", "b", "a"}),
        (random.Random(1), random.Random(2)),
    ],
)
def test_times_names_of_runs_and_positions_of_generators_are_no_evidence(first, second):
    assert digest(first) == digest(second)


@pytest.mark.parametrize("length", [5, 50_000])
@pytest.mark.parametrize("key", [str, int, lambda number: (str(number), "b")])
def test_order_of_a_dictionary_is_no_evidence_but_its_content_is(key, length):
    pairs = [(key(number), number) for number in range(length)]
    shuffled = random.Random(0).sample(pairs, length)
    renumbered = [(name, number + 1) for name, number in shuffled]

    first, second, other = (digest(dict(items)) for items in (pairs, shuffled, renumbered))

    assert canonical(first) == canonical(second) != canonical(other)


def scaled(factor):
    return lambda loss: factor * loss


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("data/2024-01-01.csv", "data/2024-01-02.csv"),
        (scaled(1), scaled(2)),
        (lambda loss: loss + 1, lambda loss: loss - 1),
        (SimpleNamespace(rate=0.1), SimpleNamespace(rate=0.2)),
        ([*range(50_000), 1, *range(50_000)], [*range(50_000), 2, *range(50_000)]),
    ],
    ids=["older-date", "closure", "code", "attribute", "indexes"],
)
def test_these_differences_are_evidence(first, second):
    assert digest(first) != digest(second)


def test_no_code_of_a_data_set_runs_and_nothing_advances():
    class Rows(list):
        def __getitem__(self, index):
            pytest.fail("an item was read")

        __iter__ = __len__ = __getitem__

    class Stream:
        def __init__(self):
            self.rows = Rows(range(100))
            self.lines = (line for line in "abc")
            self.generator = random.Random(1)
            self.itself = self

        @property
        def expensive(self):
            pytest.fail("a property was read")

    stream = Stream()

    assert digest(stream) == digest(stream)
    assert list(stream.lines) == ["a", "b", "c"]
    assert stream.generator.random() == random.Random(1).random()


def test_content_of_a_named_file_is_evidence(tmp_path):
    def fingerprints(text):
        (tmp_path / "train.csv").write_text(text)
        digester = Digester(Volatile(BEGAN))
        digester.of(SimpleNamespace(source=tmp_path / "train.csv"), is_data=True)
        return digester.files

    assert fingerprints("1,2") == fingerprints("1,2") != fingerprints("1,3")
