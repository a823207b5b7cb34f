"""New functions, classes, parameters, fields and constants avoid the glossary's legacy words."""

import ast
import importlib
import re
from collections import defaultdict
from pathlib import Path

import pytest

from tests.architecture.source_files import PACKAGES, ROOT, files, tree_of
from tests.compat.interfaces import read_frozen
from tests.compat.release import COMMITS

LEGACY = re.compile(
    "(acting|besides|book|charter|currency|currencies|decree|door|doubt|giver|hear|heard|judge"
    "|luggage|mate|neighbour|papers|peering|placer|powering|seeker|taker|tell|told|trouble|wish"
    "|wishes)s?"
)
"""Words with an ordinary technical meaning, such as `board` and `means`, are left to review."""
EXISTING = Path(__file__).with_name("legacy_definitions.txt")
"""Private definitions that are older than this test. Never add to them."""


def definitions(tree):
    for node in ast.walk(tree):
        match node:
            case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name) | ast.arg(arg=name):
                yield name
            case ast.Attribute(value=ast.Name(id="self"), attr=name, ctx=ast.Store()):
                yield name
            case ast.ClassDef() | ast.Module():
                yield getattr(node, "name", "")
                for line in node.body:
                    targets = getattr(line, "targets", [getattr(line, "target", None)])
                    yield from (one.id for one in targets if isinstance(one, ast.Name))


def legacy_names(tree):
    return {
        name
        for name in set(definitions(tree))
        if any(LEGACY.fullmatch(word.lower()) for word in re.findall("[A-Z]?[a-z]+|[A-Z]+", name))
    }


def unreleased_legacy_definitions():
    tables = [importlib.import_module(f"{package}._aliases") for package in PACKAGES]
    moved = {old: new for table in tables for old, new in table.MODULES.items()}
    released = defaultdict(set)
    for version in COMMITS:
        for title, entries in read_frozen(version).items():
            module = title.removeprefix("python ")
            released[moved.get(module, module)].update(re.findall(r"\w+", " ".join(entries)))
    for file in files(*PACKAGES):
        module = ".".join(file.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
        if not module.endswith("._legacy"):
            yield from (
                f"{module}:{name}" for name in legacy_names(tree_of(file)) - released[module]
            )


@pytest.mark.costly
def test_new_definitions_use_no_legacy_word():
    new = set(unreleased_legacy_definitions()) - set(EXISTING.read_text().split())

    assert not new, "use the plain term from the glossary in docs/architecture.md"


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("def _read_charters(giver): ...", {"_read_charters", "giver"}),
        ("class RackMate:\n    is_told: bool", {"RackMate", "is_told"}),
        ("DOOR_SECONDS = self.wishes = 1", {"DOOR_SECONDS", "wishes"}),
        ("estimate = released(currency=status.charters)", set()),
    ],
)
def test_legacy_word_check_finds_definitions_but_not_uses(source, expected):
    assert legacy_names(ast.parse(source)) == expected
