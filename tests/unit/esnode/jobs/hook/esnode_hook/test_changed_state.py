"""When a training job resumes, esnode restores the Python objects that the training has changed.

That includes objects of classes from libraries. Whatever it cannot restore, it reports as lost.
"""

import array
import collections
import copy
import functools
import itertools
import json.decoder
import random
import runpy
import textwrap
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from esnode.base.clock import unix_seconds
from esnode.jobs.hook.esnode_hook import changed_state, plain_data
from esnode.jobs.hook.esnode_hook.changed_state import ChangedState
from esnode.jobs.hook.esnode_hook.reachable_state import Root, walk
from esnode.jobs.hook.esnode_hook.volatile import Volatile

VALUES = st.recursive(
    st.none() | st.booleans() | st.integers(-1000, 1000) | st.text("abc", max_size=3),
    lambda values: (
        st.lists(values, max_size=3) | st.dictionaries(st.text("abc"), values, max_size=3)
    ),
)


def watched(trainer):
    return ChangedState(lambda: walk({"trainer": Root(trainer)}, Volatile()))


@pytest.fixture
def resume(tmp_path):
    def run(create, train, first_step=lambda _: None):
        """Change one trainer object with `train`, save its state, and restore that into a new
        trainer.

        Return both trainers, and the names of the attributes that could not be restored.
        """
        stopped, resumed = create(), create()
        before, after = watched(stopped), watched(resumed)
        train(stopped)
        before.write(tmp_path / "state.zip")
        after.restore(tmp_path / "state.zip")
        first_step(resumed)
        return stopped, resumed, after.lost()

    return run


@given(VALUES, VALUES)
def test_plain_values_have_equal_digests_only_if_they_are_equal(first, second):
    digest = plain_data.summarize(first).digest

    assert digest == plain_data.summarize(copy.deepcopy(first)).digest
    assert first == second or digest != plain_data.summarize(second).digest


def test_private_state_of_a_library_s_class_is_restored(resume):
    def train(trainer):
        trainer.decoder.memo["seen"] = [1, 2]
        trainer.decoder._added = 3

    _, resumed, lost = resume(lambda: SimpleNamespace(decoder=json.decoder.JSONDecoder()), train)

    assert (resumed.decoder.memo, resumed.decoder._added, lost) == ({"seen": [1, 2]}, 3, [])


def test_closures_generators_and_shared_collections_continue(resume):
    def create():
        count = 0

        def tick():
            nonlocal count
            count += 1
            return count

        sums = collections.defaultdict(lambda: 10)
        return SimpleNamespace(tick=tick, noise=random.Random(1), sums=sums, pair=(sums, tick))

    def step(trainer):
        trainer.sums[trainer.tick()] += trainer.noise.random()

    stopped, resumed, lost = resume(create, step)
    step(stopped)
    step(resumed)

    assert (resumed.sums, lost) == (stopped.sums, [])
    assert resumed.pair[0] is resumed.sums


def test_one_changed_number_among_many_is_found(resume):
    def train(trainer):
        trainer.weights[54_321] = 2.0

    _, resumed, _ = resume(lambda: SimpleNamespace(weights=[1.0] * 100_000), train)

    assert resumed.weights[54_321] == 2.0


@pytest.mark.parametrize(
    "create",
    [
        lambda: iter([1, 2]),
        itertools.count,
        lambda: itertools.cycle("ab"),
        lambda: (x for x in "ab"),
    ],
    ids=["list", "count", "cycle", "generator"],
)
def test_position_of_an_iterator_is_named_before_and_after_a_stop(resume, create):
    trainer = SimpleNamespace(rows=create())
    state = watched(trainer)
    assert state.unrestorable() == ["trainer.rows"]
    next(trainer.rows)

    *_, lost = resume(lambda: SimpleNamespace(rows=create()), lambda found: next(found.rows))

    assert state.unrestorable() == lost == ["trainer.rows"]


def test_flag_is_not_restored_without_the_file_that_it_stands_for(resume, tmp_path):
    def step(trainer):
        if not trainer.is_open:
            with (tmp_path / "log").open("a") as trainer.log:
                trainer.is_open = True

    _, resumed, lost = resume(lambda: SimpleNamespace(is_open=False, log=None), step, step)

    assert resumed.log is not None
    assert lost == []


def test_clocks_and_addresses_of_the_earlier_process_are_not_restored(resume):
    def train(trainer):
        trainer.started = unix_seconds()
        trainer.by_id[id(trainer)] = 1

    _, resumed, lost = resume(lambda: SimpleNamespace(started=None, by_id={}), train)

    assert (resumed.started, resumed.by_id, lost) == (None, {}, ["trainer.by_id"])


def test_state_above_the_size_limit_is_named_and_the_rest_restored(resume, monkeypatch):
    monkeypatch.setattr(changed_state, "STORED_BYTES_MAX", 1000)

    _, resumed, lost = resume(
        lambda: SimpleNamespace(count=0, images=[]),
        lambda trainer: vars(trainer).update(count=1, images=[b"x" * 600] * 2),
    )

    assert (resumed.count, lost) == (1, ["trainer.images"])


@pytest.mark.parametrize("name", ["position", "ptr", "queue_ptr", "port", "pid", "last_time"])
def test_name_of_a_counter_decides_nothing(resume, name):
    _, resumed, lost = resume(
        lambda: SimpleNamespace(**{name: 0}), lambda trainer: setattr(trainer, name, 5000)
    )

    assert (getattr(resumed, name), lost) == (5000, [])


@pytest.mark.parametrize("value", [True, "/tmp/copy", {3}, ["a.jpg"], {"is_open": True, "n": 1}])
def test_flags_texts_and_sets_are_named_and_not_restored(resume, value):
    _, resumed, lost = resume(
        lambda: SimpleNamespace(known=None), lambda trainer: setattr(trainer, "known", value)
    )

    assert (resumed.known, lost) == (None, ["trainer.known"])


def test_nested_collections_keep_their_identity(resume):
    rows = []

    def create():
        rows.append([])
        return SimpleNamespace(table={"losses": (rows[-1],)})

    resume(create, lambda trainer: trainer.table["losses"][0].append(0.5))

    assert rows == [[0.5], [0.5]]


@pytest.mark.parametrize(
    "value", [[SimpleNamespace()] * 2000, array.array("i")], ids=["many-objects", "compiled"]
)
def test_state_that_the_walk_skips_is_named(value):
    assert watched(SimpleNamespace(rows=value)).unrestorable() == ["trainer.rows"]


def callback_class(folder, body):
    """Write a training callback class into a script file, and return the class.

    Its call of `os.getpid()` stands for any code with side effects that esnode cannot analyse.
    """
    path = folder / "script.py"
    path.write_text(
        "import gc, os\n"
        "class Callback:\n"
        "    def __init__(self): self.n, self.seen, self.phase = 0, set(), 'a'\n"
        "    def connect(self): os.getpid()\n"
        "    def is_new(self): return 1 not in self.seen and not self.seen.add(1)\n"
        "    def is_due(self): return self.n in (0, 50)\n"
        "    @property\n"
        "    def is_early(self): return self.is_due()\n"
        "    def announce(self): print()\n"
        f"    def step(self):\n{textwrap.indent(body, ' ' * 8)}\n"
    )
    return runpy.run_path(str(path), run_name="__main__")["Callback"]


@pytest.mark.parametrize(
    ("guard", "is_restored"),
    [
        ("if self.n < 1: os.getpid()", False),
        ("if self.n <= 0: self.connect()", False),
        ("if 0 == self.n: os.getpid()", False),
        ("if self.n: pass\nelse: os.getpid()", False),
        ("if self.n > 1: return\nos.getpid()", False),
        ("if self.n < 1: self.announce()", True),
        ("if self.n % 10 == 0: os.getpid()", True),
        ("if self.n > 0: os.getpid()", True),
        ("if self.n == 0: os.getpid(); self.n -= 5", True),
    ],
)
def test_counter_that_guards_a_first_use_is_named(resume, tmp_path, guard, is_restored):
    kind = callback_class(tmp_path, f"self.n += 1\n{guard}")

    _, resumed, lost = resume(kind, kind.step)

    assert (resumed.n, lost) == ((1, []) if is_restored else (0, ["trainer.n"]))


@pytest.mark.parametrize(
    ("body", "is_restored", "named"),
    [
        ("if 1 not in self.seen: self.seen.add(1)", True, []),
        ("if 1 not in self.seen: os.getpid(); self.seen.add(1)", False, ["trainer.seen"]),
        ("if self.phase == 'a': self.announce(); self.phase = 'b'", True, []),
        ("if self.phase == 'a': self.connect(); self.phase = 'b'", False, ["trainer.phase"]),
        ("os.getpid(); self.phase = 'b'", True, ["trainer.phase"]),
        ("if self.is_new(): os.getpid()", False, ["trainer.seen"]),
        ("self.n += 100\nif self.n == 100: self.connect()", True, ["trainer.n"]),
        ("if self.n is None: self.connect()\nself.n = 7", False, ["trainer.n"]),
        (
            "x = -1\nif self.n is None or x < self.n: self.connect(); self.n = x",
            True,
            ["trainer.n"],
        ),
        (
            "if self.n is not None and self.n > 9: return\nself.connect(); self.n = 5",
            True,
            ["trainer.n"],
        ),
        ("x = 1\nif x > self.n: self.connect(); self.n += 9", True, ["trainer.n"]),
        ("x = 1\nif x > self.n: self.connect(); self.n += 9\nos.getpid()", False, ["trainer.n"]),
        (
            "global_step = 2\nif global_step == 2: self.connect()",
            True,
            ["the effect of `if global_step == 2`"],
        ),
        ("x = 9\nif x - self.n > 5: self.connect(); self.n = x", True, ["trainer.n"]),
        ("x = 9\nif x - self.n > 5: self.connect(); self.n = x\nos.getpid()", False, ["trainer.n"]),
        ("x = 9\nif x > self.n + 5: self.connect(); self.n = x\nos.getpid()", False, ["trainer.n"]),
        ("self.n += 100\nif self.n == 100: self.connect()\nos.getpid()", False, ["trainer.n"]),
        ("self.n += 100\nif self.n == 100: self.announce()", True, []),
        ("self.n += 100\nif self.n % 10 == 0: self.connect()", True, ["trainer.n"]),
        ("if self.n % 10 == 0: self.connect()\nself.n += 1; os.getpid()", False, ["trainer.n"]),
        ("if self.n % 10 == 0: self.announce()\nself.n += 1; os.getpid()", True, []),
        ("if self.phase == 'a': gc.unfreeze(); self.phase = 'b'", False, ["trainer.phase"]),
        ("if self.n == 0: gc.garbage[:] = []\nself.n += 1", False, ["trainer.n"]),
        ("self.phase = os.getcwd()", False, ["trainer.phase"]),
    ],
)
def test_flag_is_restored_unless_an_effect_may_depend_on_it(
    resume, tmp_path, body, is_restored, named
):
    kind = callback_class(tmp_path, body)
    state = watched(callback := kind())
    callback.step()

    stopped, resumed, _ = resume(kind, kind.step)

    assert vars(resumed) == vars(stopped if is_restored else kind())
    assert state.unrestorable() == named


@pytest.mark.parametrize(
    "guard",
    [
        "if self.n < 3: self.connect()",
        "if self.n == 0: session = os.getpid()",
        "is_first = self.n == 0\nif is_first: self.connect()",
        "if self.is_due(): self.connect()",
        "if self.is_early: self.connect()",
        "if getattr(self, 'n') == 0: self.connect()",
        "self.n or self.connect()",
        "None if self.n else self.connect()",
        "while self.n < 1: self.connect(); break",
        "for _ in 'a':\n if self.n: continue\n self.connect()",
        "try: 1 / self.n\nexcept ZeroDivisionError: self.connect()",
    ],
)
def test_number_that_decides_on_an_effect_is_named_in_any_form(tmp_path, guard):
    state = watched(callback := callback_class(tmp_path, f"{guard}\nself.n += 1")())

    callback.step()

    assert state.unrestorable() == ["trainer.n"]


def test_change_that_a_sample_misses_is_named(tmp_path):
    callback = callback_class(tmp_path, "self.scores[1] = 0.5")()
    callback.scores = dict.fromkeys(range(5000), 1.0)
    state = watched(callback)

    callback.step()

    assert state.unrestorable() == ["trainer.scores"]


def test_set_keeps_its_identity(resume, tmp_path):
    kind = callback_class(tmp_path, "self.seen.add(1)")
    callbacks = [kind(), kind()]
    sets = [callback.seen for callback in callbacks]

    resume(callbacks.pop, kind.step)

    assert sets == [{1}, {1}]


@pytest.mark.parametrize("size", [None, 8])
def test_cached_call_is_named_and_made_again(resume, size):
    def create():
        return SimpleNamespace(connect=functools.lru_cache(size)(lambda: {"id": 1}), count=0)

    def train(trainer):
        trainer.connect()
        trainer.count += 1

    _, resumed, lost = resume(create, train)

    assert resumed.connect.cache_info().currsize == 0
    assert (resumed.count, lost) == (1, ["trainer.connect"])
