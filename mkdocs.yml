site_name: esnode
docs_dir: docs
theme: readthedocs
strict: true
hooks:
  - docs/_tools/security_page.py
extra_css:
  - extra.css
exclude_docs: |
  _tools/
not_in_nav: |
  internals/decisions/0*.md
validation:
  omitted_files: warn
  unrecognized_links: warn
  anchors: warn
nav:
  - Overview: index.md
  - Getting started:
      - Quick start: quickstart.md
      - Using the GPUs: user-guide.md
      - One machine: one-machine.md
      - Tutorial: tutorial.md
      - Platforms and support: platform-matrix.md
      - Benchmarks: benchmarks.md
      - Troubleshooting: troubleshooting.md
  - Power:
      - How rack power works: power/how-it-works.md
      - Budgets: power/budgets.md
      - Power status: power/status.md
      - Gain and capacity: power/capacity.md
      - Shadow mode: power/shadow-mode.md
      - Calibration: power/calibration.md
      - The peak: power/peak.md
      - The site file: power/site-file.md
      - Temporary limits: power/temporary-limits.md
      - Freezing: power/freeze.md
      - A node's draw: power/node-draw.md
      - Meters: power/meters.md
      - Emergencies and redundant feeds: power/emergencies.md
      - Allocation: power/allocation.md
      - Model servers: power/model-servers.md
      - Efficiency profiles: power/efficiency-profiles.md
      - The guarantees: power-safety.md
  - Jobs:
      - Running jobs: jobs/running.md
      - The queue and placement: jobs/queue.md
      - Environment and containers: jobs/environment.md
      - Failures and retries: jobs/failures.md
      - Checkpoints and stops: jobs/checkpoints.md
      - The training hook: jobs/training-hook.md
      - Migration and recovery: jobs/migration.md
      - Speed and energy: jobs/speed.md
      - Acting through a scheduler: jobs/schedulers.md
      - Slurm: jobs/slurm.md
  - Monitoring:
      - The agent and its telemetry: monitoring/agent.md
      - Dashboards and alerts: monitoring/alerts.md
      - Node conditions: monitoring/conditions.md
      - Web view: monitoring/web.md
      - Console: monitoring/console.md
      - GPU and kernel events: monitoring/events.md
      - History: monitoring/history.md
      - Slowdowns and failure risk: monitoring/slowdowns.md
      - Usage report: monitoring/report.md
      - Replacing other exporters: monitoring/other-exporters.md
  - The cluster:
      - Installing: cluster/install.md
      - Containers and Kubernetes: cluster/kubernetes.md
      - Membership: cluster/membership.md
      - Maintenance: cluster/maintenance.md
      - Upgrading: upgrade.md
      - Upgrading from earlier releases: upgrade-earlier.md
      - Automatic control: cluster/control.md
      - Working from a laptop: cluster/remote.md
      - Windows and macOS: cluster/windows-macos.md
      - Python library: cluster/python.md
      - Simulated machines: cluster/simulated.md
      - Special hardware: cluster/special-hardware.md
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
      - Compatibility: compatibility.md
      - Security model: security.md
  - Further benchmarks:
      - Allocation: benchmarks/allocation.md
      - Breakers and failures: benchmarks/safety.md
      - Estimates: benchmarks/estimates.md
      - Jobs: benchmarks/jobs.md
      - Commands and large sites: benchmarks/cost.md
  - For contributors:
      - Architecture: internals/architecture.md
      - Power proofs and methods: internals/power-proofs.md
      - Protocol: internals/protocol.md
      - Internal documents: internals/documents.md
      - Identity: internals/identity.md
      - Simulation: internals/simulation.md
      - Test coverage: internals/test-coverage.md
      - Design decisions: internals/decisions/index.md
