"""No identifier uses an outdated term."""

import ast
import re

import pytest

from tests.architecture.source_files import PACKAGES, ROOT, files, tree_of

LEGACY = re.compile(
    "(acting|besides|book|charter|currency|currencies|decree|door|doubt|giver|hear|heard|judge"
    "|luggage|mate|neighbour|papers|peering|placer|powering|seeker|taker|tell|told|trouble|wish"
    "|wishes)s?"
)
"""The outdated terms that identifiers must not contain.

Terms that also have an ordinary technical meaning, such as `board`, are not checked here.
"""
EXCEPTIONS = {
    # The word has its ordinary meaning: money, a nearby GPU or host, or an entry of an ARP table.
    r"\w*currenc(y|ies)": r"accounting|metrics|derive|registry|config|snapshot|meters|usage"
    r"|changing_node",
    r"\w*currenc(y|ies)\w*": r"rates\.py|accounting",
    r"fold_currency": "",
    r"\w*neighbour\w*": r"drivers|model|metrics|telemetry|topology|gpu_detail|probe_targets"
    r"|builders|simulation|aiops|local_scheduler",
    # Keys of JSON documents and logs.
    "currency": r"documents|power/node/governor",
    "currencies": r"documents|tests/unit/esnode/cli",
    "last_heard_seconds": "",
    "trouble": r"documents|supervisor/state_file",
}
"""The identifiers that may keep a legacy word: a pattern for the whole name, and one for the paths
in which it is allowed.
"""


def identifiers(tree):
    for node in ast.walk(tree):
        match node:
            case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name):
                if not name.startswith("test_"):  # a sentence, in which words have their own sense
                    yield name
            case ast.ClassDef(name=name) | ast.Name(id=name) | ast.Attribute(attr=name):
                yield name
            case ast.arg(arg=name) | ast.keyword(arg=str(name)):
                yield name


def legacy_names(tree):
    return {
        name
        for name in set(identifiers(tree))
        if any(LEGACY.fullmatch(word.lower()) for word in re.findall("[A-Z]?[a-z]+|[A-Z]+", name))
    }


def is_exception(name, path):
    return any(
        re.fullmatch(names, name, re.IGNORECASE) and re.search(paths, path)
        for names, paths in EXCEPTIONS.items()
    )


def test_source_and_tests_use_no_legacy_word():
    found = []
    for file in files(*PACKAGES, "tests"):
        path = file.relative_to(ROOT).as_posix()
        if not path.startswith("tests/compat/"):
            names = legacy_names(tree_of(file))
            found += [f"{path}: {name}" for name in names if not is_exception(name, path)]

    assert found == [], "use the plain term from the table in docs/compatibility.md"


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("def _read_charters(giver): ...", {"_read_charters", "giver"}),
        ("class RackMate:\n    is_told: bool", {"RackMate", "is_told"}),
        ("DOOR_SECONDS = self.wishes = 1", {"DOOR_SECONDS", "wishes"}),
        ("estimate = released(currency=status.charters)", {"currency", "charters"}),
        ("def test_agent_tells_its_peers(): estimate = document['currency']", set()),
    ],
)
def test_legacy_word_check_finds_definitions_and_uses(source, expected):
    assert legacy_names(ast.parse(source)) == expected
