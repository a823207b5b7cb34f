"""The routes that submit, read and operate jobs."""

from esnode.model.documents.gpus import ClusterGpus
from esnode.model.documents.jobs import (
    ChangedJobs,
    ClusterJobList,
    FoundJobs,
    JobAudit,
    JobCheck,
    JobDocument,
    JobExplanation,
    JobFileDeletion,
    JobLocations,
    JobLogs,
    JobReadiness,
    JobSession,
    JobTerminal,
    NodeJobList,
    QueueSettings,
)
from esnode.model.documents.orchestrator import (
    DeviceRegistration,
    OrchestratorStatus,
    TaskAssignment,
)
from esnode.model.routes.route import NO_QUERY, Relayed, Role, Route, public_read

NODE_JOBS = public_read("/v1/jobs", "esnode.jobs/1", NodeJobList, peer_query=NO_QUERY)
CLUSTER_JOBS = public_read("/v1/cluster/jobs", "esnode.cluster_jobs/1", ClusterJobList)
CLUSTER_GPUS = public_read("/v1/cluster/gpus", "esnode.cluster_gpus/1", ClusterGpus)
QUEUE_SETTINGS = public_read("/v1/cluster/job-limits", "esnode.job_limits/1", QueueSettings)
JOB_READINESS = public_read("/v1/jobs/{job}/ready", "esnode.job_ready/1", JobReadiness)
SUBMIT_JOB = Route(
    "POST /v1/jobs", "esnode.job/1", JobDocument, Role.JOB_USER, on_tcp=True, change="submitted job"
)
JOB = Route(
    "GET /v1/jobs/{job}",
    "esnode.job/1",
    JobDocument,
    Role.JOB_OWNER,
    on_tcp=True,
    forwarded_role=Role.JOB_OWNER,
)
JOB_LOGS = Route(
    "GET /v1/jobs/{job}/logs",
    "esnode.job_logs/1",
    JobLogs,
    Role.JOB_OWNER,
    on_tcp=True,
    forwarded_role=Role.JOB_OWNER,
)
EXPLAIN_JOB = Route(
    "GET /v1/jobs/{job}/explain",
    "esnode.job_explained/1",
    JobExplanation,
    Role.JOB_USER,
    on_tcp=True,
    forwarded_role=Role.JOB_OWNER,
)
STOP_JOB = Route(
    "POST /v1/jobs/{job}/stop",
    "esnode.job/1",
    JobDocument,
    Role.JOB_OWNER,
    on_tcp=True,
    forwarded_role=Role.JOB_OWNER,
    change="stopped job",
)
RESUME_JOB = Route(
    "POST /v1/jobs/{job}/resume",
    "esnode.job/1",
    JobDocument,
    Role.JOB_OWNER,
    on_tcp=True,
    forwarded_role=Role.JOB_OWNER,
    change="resumed job",
)
SET_JOB_PRIORITY = Route(
    "POST /v1/jobs/{job}/priority",
    "esnode.job/1",
    JobDocument,
    Role.JOB_OWNER,
    on_tcp=True,
    forwarded_role=Role.JOB_OWNER,
    change="changed the priority of job",
)
SET_JOB_TIME_LIMIT = Route(
    "POST /v1/jobs/{job}/time-limit",
    "esnode.job/1",
    JobDocument,
    Role.JOB_OWNER,
    on_tcp=True,
    forwarded_role=Role.JOB_OWNER,
    change="changed the time limit of job",
)
UPDATE_JOB = Route(
    "POST /v1/jobs/{job}/update",
    "esnode.job/1",
    JobDocument,
    Role.ONLY_JOB_OWNER,
    forwarded_role=Role.ONLY_JOB_OWNER,
    change="updated job",
)
CHANGE_JOBS = Route(
    "POST /v1/jobs/{job}/change-many",
    "esnode.changed_jobs/1",
    ChangedJobs,
    Role.JOB_OWNER,
    on_tcp=True,
    forwarded_role=Role.JOB_OWNER,
    change="changed",
)
EXEC_IN_JOB = Route(
    "POST /v1/jobs/{job}/exec",
    "esnode.job_session/1",
    JobSession,
    Role.ONLY_JOB_OWNER,
    forwarded_role=Role.ONLY_JOB_OWNER,
    change="ran a command in job",
)
DELETE_JOB_FILES = Route(
    "POST /v1/jobs/{job}/delete-files",
    "esnode.job_files/1",
    JobFileDeletion,
    Role.JOB_OWNER,
    on_tcp=True,
    forwarded_role=Role.JOB_OWNER,
    change="deleted the files of job",
    adds_event=True,
)
JOB_TERMINAL = Route(
    "POST /v1/jobs/{job}/terminal",
    "esnode.job_terminal/1",
    JobTerminal,
    Role.ONLY_JOB_OWNER,
    forwarded_role=Role.ONLY_JOB_OWNER,
)
JOB_AUDIT = Route(
    "GET /v1/jobs/{job}/audit",
    "esnode.job_audit/1",
    JobAudit,
    Role.JOB_OWNER,
    forwarded_role=Role.JOB_OWNER,
)
CHECK_JOB = Route("POST /v1/control/jobs/check", "esnode.job_check/1", JobCheck, Role.JOB_USER)
CHECK_UPDATE = Route(
    "POST /v1/jobs/{job}/check",
    "esnode.job_check/1",
    JobCheck,
    Role.ONLY_JOB_OWNER,
    forwarded_role=Role.ONLY_JOB_OWNER,
)
FIND_JOBS = Route("GET /v1/control/jobs/find", "esnode.found_jobs/1", FoundJobs, Role.JOB_USER)
LOCATE_JOB = Route(
    "GET /v1/control/jobs/locate", "esnode.job_locations/1", JobLocations, Role.JOB_USER
)
# The job's node authorizes and records a forwarded request.
FORWARD_REQUEST = Route("POST /v1/control/jobs/forward", "", Relayed, Role.JOB_USER)
REGISTER_DEVICE = Route(
    "POST /orchestrator/register",
    "",
    DeviceRegistration,
    Role.NODE_OPERATOR,
    on_tcp=True,
    change="registered device",
)
SUBMIT_TASK = Route(
    "POST /orchestrator/submit",
    "",
    TaskAssignment,
    Role.JOB_USER,
    on_tcp=True,
    change="submitted task",
)
ORCHESTRATOR_STATUS = Route(
    "GET /orchestrator/metrics", "", OrchestratorStatus, Role.JOB_USER, on_tcp=True
)
