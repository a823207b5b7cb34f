site_name: esnode
docs_dir: docs
theme: readthedocs
strict: true
extra_css:
  - extra.css
exclude_docs: |
  api.toml
  figures.py
  generate.py
  openapi.py
  screenshot.py
validation:
  omitted_files: warn
  unrecognized_links: warn
  anchors: warn
nav:
  - Overview: index.md
  - Getting started:
      - Quick start: quickstart.md
      - Tutorial: tutorial.md
      - Simulated hardware: operating/simulated.md
      - Platforms and support: platform-matrix.md
  - Deploying:
      - Installing: operating/install.md
      - Windows and macOS: operating/windows-macos.md
      - Containers and Kubernetes: operating/kubernetes.md
      - Clusters: operating/cluster.md
      - Working from a laptop: operating/remote.md
      - Python library: operating/python.md
      - Upgrades and recovery: operating/maintenance.md
      - Replacing other exporters: operating/replacing-exporters.md
  - Monitoring:
      - Running the agent: operating/running.md
      - Dashboards and alerts: operating/monitoring.md
      - Console: operating/console.md
      - Alerts and conditions: operating/conditions.md
      - Faults and events: operating/events.md
      - History: operating/history.md
      - Slowdowns and failure risk: operating/aiops.md
      - Usage report: operating/report.md
  - Power:
      - How rack power works: operating/power.md
      - Managing a budget: operating/power-tasks.md
      - Rows and feeds: operating/rows.md
      - The site file: operating/site-file.md
      - Status and troubleshooting: operating/power-troubleshooting.md
      - Power allocation: operating/allocation.md
      - Model servers: operating/serving.md
      - Continuous budget and peak: operating/peak.md
      - Temporary limits: operating/temporary-limits.md
      - Freezing and uninstalling: operating/freeze.md
      - Shadow mode: operating/shadow-mode.md
      - Estimate the gain and the capacity: operating/capacity.md
      - Calibration: operating/calibration.md
      - Estimating a node's draw: operating/node-draw.md
      - Power meters: operating/meters.md
      - Efficiency profiles: operating/policies.md
      - Saving energy: operating/efficiency.md
  - Jobs and control:
      - Jobs: operating/jobs.md
      - Checkpoints: operating/checkpoints.md
      - Job migration: operating/job-migration.md
      - Acting through a scheduler: operating/schedulers.md
      - Slurm: operating/slurm.md
      - Automatic control: operating/control.md
  - Reference:
      - Commands: cli.md
      - Configuration: configuration.md
      - Job fields: job-fields.md
      - Input formats and limits: input.md
      - Metrics: metrics.md
      - HTTP API: http-api.md
      - JSON documents: json.md
      - Codes: codes.md
      - State directory: state-directory.md
  - Internals:
      - Architecture: architecture.md
      - Power safety: power-safety.md
      - Protocol: protocol.md
      - Identity: identity.md
      - Simulation: simulation.md
      - Benchmarks: benchmarks.md
      - Reported faults: reported-faults.md
  - Design decisions:
      - Index: decisions/index.md
      - decisions/0001-configuration-is-one-table.md
      - decisions/0002-read-proc-and-sys-directly.md
      - decisions/0003-render-metrics-ourselves.md
      - decisions/0004-gpu-metrics-are-labelled-only-by-uuid.md
      - decisions/0005-simulated-hardware-is-stored-in-files.md
      - decisions/0006-three-packages-in-one-wheel.md
      - decisions/0007-x509-identities-signed-by-invites.md
      - decisions/0008-one-thread-runs-a-collection-round.md
      - decisions/0009-swim-with-lifeguard.md
      - decisions/0010-connection-guard-around-hypercorn.md
      - decisions/0011-membership-logic-is-separate-from-io.md
      - decisions/0012-joins-are-batched.md
      - decisions/0013-power-ledger.md
      - decisions/0014-automatic-actions-pass-the-same-guardrails.md
      - decisions/0015-jobs-have-a-journal-and-a-supervisor.md
      - decisions/0016-checkpoints-are-pulled-over-peer-streams.md
      - decisions/0017-migration-transfers-an-ownership-token.md
      - decisions/0018-replicated-servers-start-a-second-job.md
      - decisions/0019-read-amd-gpus-from-sysfs.md
      - decisions/0021-dataclasses-are-built-with-msgspec.md
      - decisions/0022-temporary-limits-are-detached-records.md
      - decisions/0023-a-signer-fills-reserved-slots.md
