"""Leaves out the recipes of a Makefile that a command cannot run. No I/O.

A recipe counts as unused only if its target has a plain name, which neither the command nor any
used part of the Makefile mentions.
"""

import re

from esnode.jobs.model.gpu_options import without_comments

_RULE = re.compile(r"(?m)^([\w][\w./ -]*?)[ \t]*::?(?![:=]).*\n(?:(?:\t.*|#.*|[ \t]*)\n)*")
"""Matches a rule with plain targets, and its recipe. `.PHONY` and patterns do not match."""
_PHONY = re.compile(r"(?m)^\.PHONY[ \t]*:.*")
_INCLUDE = re.compile(r"(?m)^[-s]?include\s")
_CALL = re.compile(r"\bg?make\b([^;&|)\n]*)")
_WORD = re.compile(r"[\w./-]+")


def used_part(makefile: str, calling_code: str) -> str:
    """Return the Makefile without the rules that the calls of `make` in some code cannot reach."""
    text = makefile.replace("\\\n", " ") + "\n"
    rules = [(set(rule[1].split()), rule[0]) for rule in _RULE.finditer(text)]
    calls = _CALL.findall(calling_code)
    has_unknown_goal = any("$" in word.partition("=")[0] for call in calls for word in call.split())
    if not rules or not calls or has_unknown_goal or _INCLUDE.search(text):
        return makefile
    targets = {target for names, _ in rules for target in names}
    used = [_PHONY.sub("", _RULE.sub("", text))]
    mentioned = set(_WORD.findall(without_comments(f"{calling_code}\n{used[0]}")))
    if any(targets.isdisjoint(call.split()) for call in calls):
        mentioned |= rules[0][0]  # the default goal
    while reached := [rule for rule in rules if not mentioned.isdisjoint(rule[0])]:
        rules = [rule for rule in rules if mentioned.isdisjoint(rule[0])]
        for _, rule_text in reached:
            used.append(rule_text)
            mentioned.update(_WORD.findall(without_comments(rule_text)))
    return "".join(used)
