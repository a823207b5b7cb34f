"""If another Python module named `cluster` hides esnode's own, esnode gives one clear error."""

import subprocess
import sys

import pytest

from tests.architecture.source_files import ROOT

MARK = "print('executed')\n"


@pytest.mark.parametrize(
    ("files", "message"),
    [
        ({"cluster.py": MARK}, "{}/cluster.py hides esnode's package `cluster`; rename it"),
        ({"cluster/__init__.py": MARK}, "{}/cluster hides esnode's package `cluster`; rename it"),
        ({"cluster.py": "", "main.py": "import cluster, esnode"}, "{}/cluster.py hides"),
        # As after `pip install cluster` beside esnode, which replaces only `__init__.py`.
        (
            {"cluster/__init__.py": MARK, "cluster/gossip.py": "", "cluster/method/kmeans.py": ""},
            "PyPI's package `cluster` in {}/cluster conflicts",
        ),
    ],
)
def test_other_cluster_module_is_named_and_not_executed(tmp_path, files, message):
    for name, text in ({"main.py": "import esnode.client"} | files).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)

    done = subprocess.run(
        [sys.executable, "-S", tmp_path / "main.py"],
        env={"PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
    )

    assert done.stderr.splitlines()[-1].startswith(f"ImportError: {message.format(tmp_path)}")
    assert done.stderr.count("Traceback") == 1
    assert not done.stdout
