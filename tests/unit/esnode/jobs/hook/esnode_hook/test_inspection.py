"""When esnode hashes, compares or saves a training script's objects, it runs none of
their methods.
"""

import gc
import importlib.util
import sys
import weakref
from types import SimpleNamespace

import pytest

from esnode.jobs.hook.esnode_hook import huggingface_paths
from esnode.jobs.hook.esnode_hook.call_place import current_place
from esnode.jobs.hook.esnode_hook.changed_state import ChangedState
from esnode.jobs.hook.esnode_hook.digest import Digester
from esnode.jobs.hook.esnode_hook.reachable_state import Root, walk
from esnode.jobs.hook.esnode_hook.volatile import Volatile


def called(name):
    """Record that this method was called.

    The list is kept on the module `pytest`, where the code under test does not look.
    """
    vars(pytest).setdefault("calls_by_hook", []).append(name)


@pytest.fixture
def calls(monkeypatch):
    monkeypatch.setattr(pytest, "calls_by_hook", [], raising=False)
    return pytest.calls_by_hook


class LazyProxy:
    @property
    def __class__(self):
        called("__class__")
        return dict


class Delegating:
    __slots__ = ("unset",)

    def __getattr__(self, name):
        called(name)
        raise AttributeError(name)


class Computed:
    @property
    def value(self):
        called("property")

    def __len__(self):
        called("__len__")
        return 0

    def __repr__(self):
        called("__repr__")
        return ""


class Shuffled(list):
    def __iter__(self):
        called("__iter__")
        return super().__iter__()


class LazySet(set):
    def __len__(self):
        called("__len__")
        return 0


def stream():
    called("next")
    yield 1


def read_in_every_way(create, folder):
    trainer = SimpleNamespace(first=create())
    state = ChangedState(lambda: walk({"trainer": Root(trainer)}, Volatile()))
    trainer.added, trainer.nested = create(), [create(), {"key": create()}]
    Digester(Volatile()).of(trainer, is_data=True)
    state.unrestorable()
    state.write(folder / "state.zip")
    with huggingface_paths.forgetting(folder, trainer):
        pass


@pytest.mark.parametrize(
    "create",
    [LazyProxy, Delegating, Computed, lambda: Shuffled([1, 2]), LazySet, stream],
    ids=["proxy", "delegating", "property", "list", "set", "generator"],
)
def test_no_method_of_the_script_runs(tmp_path, calls, create):
    read_in_every_way(create, tmp_path)

    assert calls == []


def test_list_with_its_own_iteration_is_restored(tmp_path):
    stopped, resumed = SimpleNamespace(rows=None), SimpleNamespace(rows=None)
    before, after = (
        ChangedState(lambda owner=owner: walk({"trainer": Root(owner)}, Volatile()))
        for owner in (stopped, resumed)
    )
    stopped.rows = Shuffled([1, 2])

    before.write(tmp_path / "state.zip")
    after.restore(tmp_path / "state.zip")

    assert (type(resumed.rows), resumed.rows) == (Shuffled, [1, 2])


def test_lazy_module_is_not_imported_and_has_the_hash_of_the_imported_one(tmp_path, monkeypatch):
    (folder := tmp_path / "site-packages").mkdir()
    (folder / "heavy.py").write_text("open(__file__ + '.imported', 'w').close()")
    spec = importlib.util.spec_from_file_location("heavy", folder / "heavy.py")
    spec.loader = importlib.util.LazyLoader(spec.loader)
    monkeypatch.setitem(sys.modules, "heavy", module := importlib.util.module_from_spec(spec))
    spec.loader.exec_module(module)
    monkeypatch.setitem(globals(), "heavy", module)

    def plot():
        heavy.show()  # noqa: F821

    read_in_every_way(lambda: plot, tmp_path)
    before = Digester(Volatile()).of(plot)

    assert not (folder / "heavy.py.imported").exists()
    vars(module)
    assert (folder / "heavy.py.imported").exists()
    assert Digester(Volatile()).of(plot) == before


def test_variable_that_the_caller_deletes_is_freed():
    def train_fold():
        model = Computed()
        reference = weakref.ref(model)
        current_place()
        del model
        gc.collect()
        return reference()

    assert train_fold() is None


def test_result_of_locals_keeps_its_variables():
    def train(rate):
        settings = locals()
        current_place()
        return settings["rate"]

    assert train(0.1) == 0.1
