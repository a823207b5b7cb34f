"""A call that may hang shares no thread pool with calls that must return."""

import ast

from tests.architecture.source_files import files, name_of, text_of, tree_of

USER_FILE_CHECKS = {"named_paths", "missing_files", "why_not_runnable", "_has_checkpoint", "reach"}


def thread_calls():
    for path in files("cluster", "esnode"):
        for node in ast.walk(tree_of(path)) if "to_thread" in text_of(path) else ():
            if isinstance(node, ast.Call) and ast.unparse(node.func).endswith("to_thread.run_sync"):
                yield f"{name_of(path)}:{node.lineno}", node


def test_call_that_can_be_abandoned_names_its_own_pool():
    """A call in a worker thread that its caller may give up on must use a thread pool of its own.

    If it hangs, it occupies a thread of that pool forever. Pass `limiter=thread_pool(__name__)`.
    """
    options = {place: {word.arg for word in call.keywords} for place, call in thread_calls()}
    abandoned = [place for place, names in options.items() if "abandon_on_cancel" in names]

    assert abandoned
    assert [place for place in abandoned if "limiter" not in options[place]] == []


def test_users_files_are_checked_only_through_check_user_files():
    """Code that checks a user's files in a thread must go through `check_user_files`.

    In a shared thread pool, one user's hung folder would use up the threads of all users.
    """
    direct = [
        place
        for place, call in thread_calls()
        if any(
            isinstance(node, ast.Name) and node.id in USER_FILE_CHECKS for node in ast.walk(call)
        )
    ]

    assert direct == []
