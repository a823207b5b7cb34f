"""The source reads and writes an aliased field only by its standard name."""

import ast
import re
from collections import defaultdict
from functools import cached_property

import pytest

from tests.architecture.source_files import PACKAGES, files, name_of, tree_of

OLD_NAME_IS_THE_ALIAS = {
    ("OperatorSession", "door"),
    ("OperatorSession", "folder"),
    ("RackStateCache", "charters"),
}
"""Elsewhere the field keeps the old name, and the alias is the standard one."""


def alias_of(statement):
    """Return the two names of a `FieldAlias` declaration; None for another statement."""
    match statement:
        case ast.Assign(
            targets=[ast.Name(id=alias)],
            value=ast.Call(
                func=ast.Subscript(value=ast.Name(id="FieldAlias")),
                args=[ast.Constant(value=field)],
            ),
        ):
            return alias, field
    return None


def members_of(definition):
    """Yield the fields, methods and instance attributes that a class defines."""
    for statement in definition.body:
        match statement:
            case ast.AnnAssign(target=ast.Name(id=name)) | ast.Assign(targets=[ast.Name(id=name)]):
                yield name
            case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name):
                yield name
    for node in ast.walk(definition):
        match node:
            case ast.Attribute(value=ast.Name(id="self"), attr=name, ctx=ast.Store()):
                yield name


def declared_type(node):
    """Return the name that a node declares, and its type; None for other nodes."""
    match node:
        case ast.arg(arg=name, annotation=annotation) if annotation:
            return name, annotation
        case ast.AnnAssign(target=ast.Name(id=name) | ast.Attribute(attr=name)):
            return name, node.annotation
        case ast.Assign() if alias_of(node):
            return node.targets[0].id, node.value.func.slice
    return None


class Index:
    """Finds uses of old names without a type checker.

    If an unrelated class has a member of the same name, the receiver decides: it is taken to have
    one of the types with which its name is annotated anywhere.
    """

    def __init__(self, trees):
        self._trees = trees
        self._standard_names = defaultdict(dict)
        self._unrelated_classes = defaultdict(set)
        for tree in trees:
            for node in ast.walk(tree):
                if isinstance(node, ast.ClassDef):
                    self._add_class(node)

    def _add_class(self, definition):
        old_names = set()
        for alias, field in filter(None, map(alias_of, definition.body)):
            if (definition.name, alias) in OLD_NAME_IS_THE_ALIAS:
                self._standard_names[alias][definition.name] = field
                old_names.add(alias)
            else:
                self._standard_names[field][definition.name] = alias
                old_names.add(field)
        for name in set(members_of(definition)) - old_names:
            self._unrelated_classes[name].add(definition.name)

    @cached_property
    def _types_by_name(self):
        types = defaultdict(set)
        for tree in self._trees:
            for name, annotation in filter(None, map(declared_type, ast.walk(tree))):
                types[name].update(re.findall(r"\w+", ast.unparse(annotation)))
        return types

    def old_uses(self, tree):
        """Yield the line and the old name of each use, other than the field's declaration."""
        for statement in tree.body:
            declared = set()
            for node in ast.walk(statement):
                match node:
                    case ast.AnnAssign():
                        declared.add(node.target)
                    case ast.Attribute() if node not in declared and self._is_old(node, statement):
                        yield node.lineno, node.attr

    def _is_old(self, use, statement):
        aliasing = self._standard_names.get(use.attr)
        if not aliasing:
            return False
        unrelated = self._unrelated_classes[use.attr]
        match use.value:
            case ast.Name(id="self"):
                types = {getattr(statement, "name", "")}
            case ast.Name(id=name) | ast.Attribute(attr=name) if unrelated:
                types = self._types_by_name[name]
            case _:
                return not unrelated
        return not types.isdisjoint(aliasing) and types.isdisjoint(unrelated)


@pytest.mark.costly
def test_source_uses_only_the_standard_name_of_each_aliased_field():
    paths = files(*PACKAGES)
    index = Index([tree_of(path) for path in paths])

    uses = [
        f"{name_of(path)}:{line}: {name}"
        for path in paths
        for line, name in index.old_uses(tree_of(path))
    ]

    assert uses == [], "use the other name of the field's FieldAlias"


CLASSES = """
class Service:
    mover: int
    neighbours: int
    outbound = FieldAlias[int]("mover")
    peers = FieldAlias[int]("neighbours")

class Topology:
    neighbours: int
"""


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("anything.mover", ["mover"]),
        ("make().mover = 1", ["mover"]),
        ("anything.outbound; Service(mover=1)", []),
        ("def read(service: Service | None): service.neighbours", ["neighbours"]),
        ("def read(topology: Topology): topology.neighbours", []),
        ("class Service:\n    def read(self): self.neighbours", ["neighbours"]),
        ("class Service:\n    def __init__(self): self.mover: int = 0", []),
        ("class Topology:\n    def read(self): self.neighbours", []),
    ],
)
def test_check_tells_an_old_name_from_an_unrelated_member(source, expected):
    tree = ast.parse(source)

    uses = Index([ast.parse(CLASSES), tree]).old_uses(tree)

    assert [name for _, name in uses] == expected
