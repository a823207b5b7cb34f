"""No Python module or name becomes public by accident.

Once it is released, every later version has to keep it working.
"""

import ast
import importlib

import pytest

from tests.architecture.source_files import PACKAGES, ROOT, files, tree_of
from tests.compat.interfaces import defined_names, is_private, read_frozen
from tests.compat.release import COMMITS

INTENDED_ADDITIONS: set[str] = {"esnode.metrics.ALIASES"}  # moved, and still in `__all__`
"""The public modules and names that were added on purpose since the last release, as dotted paths.

This includes new packages for released modules that moved. A path does not cover the names below
it. Empty this set after a release, once its interfaces are listed in `tests/compat/frozen`.
"""
WINDOWS_ONLY = {
    f"cluster.base.windows_acl.{name}"
    for name in ("create_private_file", "privacy_problem", "restrict_folder")
}
"""Public names that exist only on Windows.

They have been released, but the stored lists of each release's interfaces lack them, because those
are generated on Linux.
"""


def released_paths(lists, modules, names):
    """Return the dotted path of every released module and name, at its present location if it has
    moved.
    """
    paths = set()
    for frozen in lists:
        for title, entries in frozen.items():
            kind, _, module = title.partition(" ")
            if kind != "python":
                continue
            module = modules.get(module, module)
            paths.add(module)
            for entry in entries:
                name = entry.partition("(")[0]
                owner, _, name = names.get(module, {}).get(name, name).rpartition(":")
                paths.add(f"{owner or module}.{name}")
    return paths


def public_paths(module, tree):
    names = set(defined_names(tree, skip=(ast.comprehension, ast.Lambda)))
    for node in tree.body:
        if isinstance(node, ast.Assign) and getattr(node.targets[0], "id", "") == "__all__":
            names.update(ast.literal_eval(node.value))
    return {path for path in (module, *(f"{module}.{n}" for n in names)) if not is_private(path)}


def test_public_modules_and_names_are_released_or_intended():
    tables = [importlib.import_module(f"{package}._aliases") for package in PACKAGES]
    released = released_paths(
        map(read_frozen, COMMITS),
        {old: new for table in tables for old, new in table.MODULES.items()},
        {module: names for table in tables for module, names in table.NAMES.items()},
    )
    found = set()
    for file in files(*PACKAGES):
        module = ".".join(file.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
        found |= public_paths(module, tree_of(file))

    new = sorted(found - released - WINDOWS_ONLY - INTENDED_ADDITIONS)
    assert not new, f"begin these with an underscore, or add them to INTENDED_ADDITIONS: {new}"
    assert found - released >= INTENDED_ADDITIONS, "remove the paths that are released or gone"


@pytest.mark.parametrize(
    ("module", "source", "expected"),
    [
        ("p.group.moved", "def kept(): local = 1\nRENAMED = [n for n in ()]", set()),
        ("p.group.moved", "import os\n_private = added = 1", {"p.group.moved.added"}),
        ("p.group.moved", "__all__ = ['Lazy']", {"p.group.moved.Lazy"}),
        ("p.group", "", {"p.group"}),
        ("p._private.module", "class Anything: ...", set()),
    ],
)
def test_public_name_check_accepts_moves_and_finds_additions(module, source, expected):
    released = released_paths(
        [{"python p.old": ["kept()", "OLD"]}],
        {"p.old": "p.group.moved"},
        {"p.group.moved": {"OLD": "RENAMED"}},
    )
    assert public_paths(module, ast.parse(source)) - released == expected
