"""The source branches on error codes, and never on the wording of its own messages.

The one exception is `esnode.model.uncoded_text`.
"""

import ast
import re

import pytest

from tests.architecture.source_files import files, name_of, tree_of

DECODER = "esnode/model/uncoded_text.py"
FOREIGN_TEXT = (
    "esnode/cli/bundle/", "esnode/cli/checks.py", "esnode/cli/xid.py", "esnode/connection/ssh.py",
    "esnode/drivers/ipmi", "esnode/base/inputs/", "esnode/views/overview/logs.py",
    "esnode/control/policy/parser.py",
    "esnode/base/signals.py", "esnode/control/schedulers/slurm/", "esnode/telemetry/collectors/",
    "esnode/telemetry/events/", "esnode/jobs/process/cgroups.py", "esnode/power/recordings/",
    "esnode/model/gpu_models.py", "esnode/jobs/hook/esnode_hook/restore_failure.py",
)  # fmt: skip
"""Files that parse the output of the kernel, of libraries and of other programs."""
FORMATS = {
    ("esnode/jobs/model/log_epochs.py", "--- esnode: end of epoch"),  # a stored format
    ("esnode/jobs/hook/esnode_hook/guards.py", "n (!="),  # Python's `is not None`
}
_TESTS = ("startswith", "endswith", "find", "index", "match", "search", "fullmatch", "compile")
_PHRASE = re.compile(r"[a-z]{2},? [a-z]{2}")


def matched_phrases(tree):
    """Yield each phrase, literal or in a constant of the module, that text is tested against."""
    constants = {
        node.targets[0].id: node.value
        for node in tree.body
        if isinstance(node, ast.Assign) and isinstance(node.targets[0], ast.Name)
    }

    def phrases(node, *, by_name=True):
        match node:
            case ast.Constant(value=str() as text) if _PHRASE.search(text):
                yield text
            case ast.Name(id=name) if by_name and name in constants:
                yield from phrases(constants[name])
            case ast.Tuple(elts=parts) | ast.Set(elts=parts) | ast.JoinedStr(values=parts):
                for part in parts:
                    yield from phrases(part, by_name=by_name)

    for node in ast.walk(tree):
        match node:
            case ast.Call(func=ast.Attribute(attr=name), args=[first, *_]) if name in _TESTS:
                yield from phrases(first)
            case ast.Compare(left=left, ops=[operator, *_], comparators=[right, *_]):
                # Equality with the constant that also produces the text survives a rewording.
                yield from phrases(left, by_name=isinstance(operator, ast.In | ast.NotIn))
                yield from phrases(right, by_name=False)
            case ast.MatchValue(value=value):
                yield from phrases(value)


@pytest.mark.parametrize(
    "source",
    [
        "reason.endswith(('x', 'by the rack'))",
        "OWN = 'own limit'\nOWN in why",
        "re.compile(r'\\S+: overload (began|ended) now or')",
        "step == 'not moved'",
        "line.startswith(f'{gpu} is ok')",
    ],
)
def test_guard_finds_a_branch_on_wording(source):
    assert list(matched_phrases(ast.parse(source)))


def test_only_the_decoder_matches_our_own_wording():
    found = [
        (name, phrase)
        for path in files("esnode", "cluster")
        if not (name := name_of(path)).startswith((DECODER, *FOREIGN_TEXT))
        for phrase in matched_phrases(tree_of(path))
        if not any(name == file and phrase.startswith(start) for file, start in FORMATS)
    ]

    assert not found, "add a code to esnode/model/codes.py, and branch on that"
