"""The training hook, and the files through which the agent talks to it.

`esnode_hook` is copied out of this package and runs inside the user's Python. The other modules
run in esnode.
"""

from esnode.jobs.hook.esnode_hook import state_folder
from esnode.jobs.hook.esnode_hook.environment import RESUME_ARGUMENTS, hook_environment
from esnode.jobs.hook.esnode_hook.formats import EXIT_CODE, PLAIN_LOOP, STATE_FOLDER
from esnode.jobs.hook.esnode_hook.hash_seed import should_set_hash_seed
from esnode.jobs.hook.esnode_hook.record_fields import has_unfinished_training
from esnode.jobs.hook.esnode_hook.request_file import write_request
from esnode.jobs.hook.esnode_hook.resume_arguments import choose as choose_resume_arguments
from esnode.jobs.hook.installation import install
from esnode.jobs.hook.status import HookStatus, read_reports, read_status, remove_state

__all__ = [
    "EXIT_CODE",
    "PLAIN_LOOP",
    "RESUME_ARGUMENTS",
    "STATE_FOLDER",
    "HookStatus",
    "choose_resume_arguments",
    "has_unfinished_training",
    "hook_environment",
    "install",
    "read_reports",
    "read_status",
    "remove_state",
    "should_set_hash_seed",
    "state_folder",
    "write_request",
]
