"""The hook reads scripts that use what Python 3.14 and 3.15 have added."""

import shutil
import subprocess
import sys
import textwrap

import pytest

from esnode.jobs.hook.esnode_hook.environment import hook_environment
from esnode.jobs.hook.installation import install

PRELUDE = """\
import sys
from pathlib import Path
from esnode_hook.changed_state import ChangedState
from esnode_hook.digest import Digester
from esnode_hook.reachable_state import Root, walk
from esnode_hook.volatile import Volatile

def digest(value):
    return Digester(Volatile()).of(value)

def watched(step):
    return ChangedState(lambda: walk({"step": Root(step)}, Volatile()))
"""
LOSSES = """
import scales
class Scaler:
    def apply(self, value, offset=0):
        return value * scales.FACTOR + offset
def loss(value):
    return Scaler().apply(value)
"""
LAZY_IMPORTS = {
    "lazy from own.losses import loss": "loss",
    "lazy from own.losses import loss as renamed": "renamed",
    "lazy from own import losses": "losses.loss",
    "lazy import own.losses as losses": "losses.loss",
}


@pytest.fixture(scope="module")
def python_3_15():
    program = shutil.which("python3.15") or pytest.skip("python3.15 is not installed")
    # A version manager's launcher needs variables that the tests' scripts do not get.
    command = [program, "-c", "import sys; print(sys.executable)"]
    found = subprocess.run(command, capture_output=True, text=True, check=False)
    return found.stdout.strip() or pytest.skip("python3.15 does not start")


@pytest.fixture
def run(tmp_path):
    """A function that runs a script as a job's attempt, and returns its output."""
    install(tmp_path / "hook")
    (tmp_path / "own").mkdir()
    (tmp_path / "own/__init__.py").touch()
    (tmp_path / "own/losses.py").write_text(LOSSES)
    (tmp_path / "scales.py").write_text("FACTOR = 2\n")
    variables = hook_environment(
        hook_folder=tmp_path / "hook",
        checkpoint_folder=str(tmp_path / "out"),
        job_id="job1",
        attempt=1,
        request_file=None,
        python_path=None,
    )

    def run(python, script, *options):
        (tmp_path / "train.py").write_text(PRELUDE + textwrap.dedent(script))
        # Python's cache of a module would miss an edit within the same second.
        shutil.rmtree(tmp_path / "__pycache__", ignore_errors=True)
        command = [python, *options, "train.py"]
        done = subprocess.run(
            command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False
        )
        assert (done.returncode, done.stderr) == (0, "")
        return done.stdout.strip()

    return run


@pytest.mark.parametrize("statement", LAZY_IMPORTS)
def test_edit_of_lazily_imported_code_is_seen_without_importing_it(
    tmp_path, run, python_3_15, statement
):
    script = f"""
    {statement}
    def step(): {LAZY_IMPORTS[statement]}(1)
    print(digest(step))
    assert "own" not in sys.modules"""
    hashes = [run(python_3_15, script)]
    for name, text in [
        ("own/losses.py", f"# A comment\n{LOSSES}"),
        ("own/losses.py", LOSSES.replace("+ offset", "- offset")),
        ("scales.py", "FACTOR = 3\n"),
    ]:
        (tmp_path / name).write_text(text)
        hashes.append(run(python_3_15, script))

    assert hashes[0] == hashes[1]
    assert len(set(hashes)) == 3


def test_library_has_the_same_hash_before_and_after_its_lazy_import(run, python_3_15):
    script = """
    lazy import colorsys
    def step(): colorsys.rgb_to_hls(0, 0, 0)
    before = digest(step)
    step()
    print(digest(step) == before)"""

    assert run(python_3_15, script) == "True"


@pytest.mark.parametrize("statement", LAZY_IMPORTS)
def test_first_use_of_a_lazy_import_is_no_change_by_training(run, python_3_15, statement):
    script = f"""
    {statement}
    def step(): {LAZY_IMPORTS[statement]}(1)
    state = watched(step)
    assert "own" not in sys.modules
    step()
    print(state.unrestorable())"""

    assert run(python_3_15, script) == "[]"


@pytest.mark.parametrize(
    ("statement", "call"),
    [("lazy from counting import count", "count"), ("lazy import counting", "counting.count")],
)
def test_state_behind_a_lazy_import_is_restored(tmp_path, run, python_3_15, statement, call):
    (tmp_path / "counting.py").write_text("lazy from inner import add\ndef count(): return add()")
    (tmp_path / "inner.py").write_text("n = 0\ndef add():\n    global n\n    n += 1\n    return n")
    script = f"""
    {statement}
    def step(): return {call}()
    state, file = watched(step), Path("state.zip")
    if file.exists():
        state.restore(file)
    print(step(), state.lost(), state.unrestorable())
    state.write(file)"""

    outputs = [run(python_3_15, script).split()[0::2] for _ in range(3)]

    assert outputs == [["1", "[]"], ["2", "[]"], ["3", "[]"]]


@pytest.mark.parametrize("value", ["frozendict(rate={})", "sentinel('MODE_{}')"])
def test_edit_of_a_new_kind_of_constant_is_seen(run, python_3_15, value):
    hashes = {run(python_3_15, f"print(digest({value.format(number)}))") for number in (1, 1, 2)}

    assert len(hashes) == 2


def test_state_inside_a_frozendict_is_restored(run, python_3_15):
    script = """
    HISTORY = frozendict(losses=[])
    def step(): HISTORY["losses"].append(0.5)
    state, file = watched(step), Path("state.zip")
    if file.exists():
        state.restore(file)
    step()
    print(HISTORY["losses"])
    state.write(file)"""

    assert [run(python_3_15, script) for _ in range(2)] == ["[0.5]", "[0.5, 0.5]"]


def test_hook_works_if_every_import_is_lazy(run, python_3_15):
    script = """
    import random
    random.random()
    print(hash("label"), sys.modules["esnode_hook.python_random"].was_used_unseeded())"""

    assert run(python_3_15, script, "-X", "lazy_imports=all") == run(python_3_15, script)


@pytest.mark.parametrize("use", ["typing.get_type_hints(Model)", "pickle.dumps(model)"])
def test_cache_in_a_class_with_annotations_is_no_change_by_training(run, use):
    """A DataLoader pickles its data set for the fork server."""
    script = f"""
    import pickle, typing
    class Model:
        rate: float = 0.1
    model = Model()
    state = watched(model)
    {use}
    print(state.unrestorable())"""

    assert run(sys.executable, script) == "[]"
