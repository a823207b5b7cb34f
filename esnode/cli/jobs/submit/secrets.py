"""Keeps the values of a job's environment private."""

import copy
import os
import re

from esnode.model.documents.jobs import JobDocument

_PASSWORD_NAME = re.compile(
    r"""
    SECRET | PASSW | PASSPHRASE | PASSCODE | AUTH$ | (?<!BY)(?<!COM)PASS$
    | (^|_)(PW|OTP)\d*(_|$) | .PWD?$
    """,
    re.IGNORECASE | re.VERBOSE,
)
"""People choose these values, so they can have any length."""
_CREDENTIAL_NAME = re.compile(
    r"""
    TOKEN(?!IZER|S|_PATH) | CREDENTIAL | WEBHOOK | AUTH(?!OR(?!I[SZ]))
    | ^(BW|OP|LPASS|KEEPER)_SESSION(_|$) | (API|ACCESS|PRIVATE|LICENSE|SSH|APP)_?KEY
    | CONN(ECTION)?_?STR | COOKIE | BEARER | (^|_)(KEY|PAT|CREDS?|DSN|JWT|SAS|LOGIN)\d*(_|$)
    """,
    re.IGNORECASE | re.VERBOSE,
)
"""Settings such as `MAX_TOKEN_LEN` have these words too, so the value decides."""
_CREDENTIAL_CHARACTERS_MIN = 16
_SPECIAL_TOKEN = re.compile(r"<\|\w+\|>")
"""A tokenizer's, as in `PAD_TOKEN='<|finetune_right_pad_id|>'`."""
_COLUMN_VARIABLES = (
    "TEXT_KEY", "LABEL_KEY", "INPUT_KEY", "OUTPUT_KEY", "PROMPT_KEY", "TARGET_KEY", "METRIC_KEY",
    "SORT_KEY",
)  # fmt: skip
"""Under any other name, words that are joined by `_` may be a passphrase."""
_COLUMN_NAME = re.compile(r"[a-z]+(_[a-z]+)*")
_URL_WITH_USER = re.compile(r"://[^/\s]*@|^[^/\s:]+:[^/\s]+@")
_SECRET_PARAMETER = re.compile(r"(?i)(^|[?&;\s])\w*(password|pwd|secret|token|key|sig)=")
"""In a URL's query, in a connection string, or in a shell function."""
_EXPANSION = re.compile(r"""[= ]"?[$`]""")
"""In a function, `key=$1` and `Bearer $TOKEN` only refer to a value."""
_FUNCTION_PREFIX = "BASH_FUNC_"
_SECRET_FIELD = re.compile(r"""(?i)(password|secret|token)["']:|\bbearer\s\S""")
_SERVICE_TOKEN = re.compile(
    r"""(^|[\s="'])(sk-|hf_|gh[opsu]_|github_pat_|glpat-|nvapi-|xox.-|AKIA|AIza|eyJ)[\w.-]{16,}"""
    r"""($|[\s;"'])"""
)
_PRIVATE_KEY = re.compile(r"PRIVATE\sKEY-----")
_SECRET_VALUES = (_URL_WITH_USER, _SECRET_PARAMETER, _SECRET_FIELD, _SERVICE_TOKEN, _PRIVATE_KEY)
HIDDEN = "(hidden)"


def is_secret(name: str, value: str) -> bool:
    """Whether a variable looks like a credential, or an exported function seems to contain one."""
    if _PASSWORD_NAME.search(name):
        return True
    if (
        _CREDENTIAL_NAME.search(name)
        and _could_be_generated(value)
        and not _is_setting(name, value)
    ):
        return True
    if name.startswith(_FUNCTION_PREFIX):
        value = _EXPANSION.sub("$", value)
    return any(form.search(value) for form in _SECRET_VALUES)


def _could_be_generated(value: str) -> bool:
    return len(value) >= _CREDENTIAL_CHARACTERS_MIN and not os.path.exists(value)


def _is_setting(name: str, value: str) -> bool:
    is_column = name in _COLUMN_VARIABLES and _COLUMN_NAME.fullmatch(value)
    return bool(is_column or _SPECIAL_TOKEN.fullmatch(value))


def without_values[Job: JobDocument](job: Job) -> Job:
    """Return a job's document with only the names of its variables: any value may be a secret.

    The digest is hidden too, because a reader could test guesses of a short password against it.
    """
    document: JobDocument = job
    hidden = copy.copy(job)
    if document.get("variables_digest"):
        hidden["variables_digest"] = HIDDEN
    if (spec := document.get("spec")) and spec.get("environment"):
        hidden["spec"] = {**spec, "environment": dict.fromkeys(spec["environment"], HIDDEN)}
    return hidden
