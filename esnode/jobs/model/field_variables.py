"""The variables under which releases up to 0.13.0 stored some of a job's fields in the journal.

Only stored specs have these variables. A submission may not set one, because its value would
become a field when the journal is read, without the checks that the field itself gets.
"""

FIELD_VARIABLES = {
    "JOB_SHARED_FOR_ESNODE": "devices.shared",
    "JOB_CHECKPOINT_PATH_FOR_ESNODE": "checkpoint.path",
    "JOB_INSTRUMENT_FOR_ESNODE": "instrument",
    "JOB_TIME_LIMIT_FOR_ESNODE": "time_limit",
    "JOB_POWER_LIMIT_FOR_ESNODE": "power.limit",
    "JOB_POWER_RESERVE_FOR_ESNODE": "power.reserve",
    "JOB_RESUME_ARGS_FOR_ESNODE": "checkpoint.resume_args",
    "JOB_INTERACTIVE_FOR_ESNODE": "interactive",
    "JOB_LOG_COPY_FOR_ESNODE": "logs.copy",
    "JOB_NOTIFY_FOR_ESNODE": "notify",
    "JOB_ACCOUNT_FOR_ESNODE": "account",
    "JOB_AFTER_FOR_ESNODE": "after",
    "JOB_AFTER_ANY_FOR_ESNODE": "after_any",
    "JOB_AT_MOST_FOR_ESNODE": "at_most",
    "JOB_RETRIES_FOR_ESNODE": "retries",
}
"""The path of each variable's field."""
