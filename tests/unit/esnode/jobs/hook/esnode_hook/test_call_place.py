"""esnode must know whether a script calls `train()` once or in a loop, to resume the right run.

A comprehension on the same line counts as a loop only if it encloses the call.
"""

import runpy

import pytest

from esnode.jobs.hook.esnode_hook.call_place import current_place


@pytest.mark.parametrize(
    ("line", "is_repeated"),
    [
        ("place = train([rate for rate in (1, 2)])", False),
        ("place = train(sum(rate for rate in (1, 2)))", False),
        ("(place,) = [train(rate) for rate in (1,)]", True),
        ("for rate in (1,): place = train(rate)", True),
    ],
)
def test_comprehension_on_the_line_of_a_call_is_a_loop_only_around_it(tmp_path, line, is_repeated):
    (tmp_path / "train.py").write_text(line)
    variables = {"train": lambda _: current_place()}

    place = runpy.run_path(str(tmp_path / "train.py"), variables, "__main__")["place"]

    assert (place.is_repeated, place.has_index) == (is_repeated, is_repeated)
