site_name: esnode
docs_dir: docs
theme: readthedocs
strict: true
extra_css:
  - extra.css
exclude_docs: |
  _tools/
not_in_nav: |
  decisions/0*.md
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
      - Simulated hardware: operating/simulated.md
      - Platforms and support: platform-matrix.md
  - The short path:
      - Installing: operating/install.md
      - Clusters: operating/cluster.md
      - How rack power works: operating/power.md
      - Managing a budget: operating/power-tasks.md
      - Status and troubleshooting: operating/power-troubleshooting.md
      - Day two: operating/maintenance.md
  - Deploying:
      - Windows and macOS: operating/windows-macos.md
      - Containers and Kubernetes: operating/kubernetes.md
      - Working from a laptop: operating/remote.md
      - Python library: operating/python.md
      - Replacing other exporters: operating/replacing-exporters.md
  - Monitoring:
      - Running the agent: operating/running.md
      - Dashboards and alerts: operating/monitoring.md
      - Web view: operating/web.md
      - Console: operating/console.md
      - Alerts and conditions: operating/conditions.md
      - Faults and events: operating/events.md
      - History: operating/history.md
      - Slowdowns and failure risk: operating/aiops.md
      - Usage report: operating/report.md
  - Planning power:
      - Estimate the gain and the capacity: operating/capacity.md
      - Shadow mode: operating/shadow-mode.md
      - Calibration: operating/calibration.md
      - Continuous budget and peak: operating/peak.md
  - Operating power:
      - Breakers, phases and rows: operating/site-file.md
      - Temporary limits: operating/temporary-limits.md
      - Freezing: operating/freeze.md
      - Power meters: operating/meters.md
      - Efficiency profiles: operating/policies.md
      - Saving energy: operating/efficiency.md
  - How power moves:
      - Power allocation: operating/allocation.md
      - Model servers: operating/serving.md
  - Jobs and control:
      - Jobs: operating/jobs.md
      - The queue: operating/queue.md
      - Checkpoints: operating/checkpoints.md
      - Job migration: operating/job-migration.md
      - Acting through a scheduler: operating/schedulers.md
      - Slurm: operating/slurm.md
      - Automatic control: operating/control.md
  - Reference:
      - Troubleshooting: reference/troubleshooting.md
      - Commands: cli.md
      - Configuration: configuration.md
      - Job fields: job-fields.md
      - Input formats and limits: input.md
      - Metrics: metrics.md
      - HTTP API: http-api.md
      - JSON documents: json.md
      - Codes: codes.md
      - State directory: state-directory.md
      - Deployment:
          - Packages, units and Ansible variables: reference/packages.md
          - The Helm chart: reference/helm-chart.md
          - Cluster status fields: reference/cluster-status.md
          - Membership, keys and the operator log: reference/membership.md
          - Remote connections: reference/remote-connections.md
          - Python methods and errors: reference/python-api.md
          - Special hardware: reference/special-hardware.md
          - Simulated faults and sensors: reference/simulated-hardware.md
      - Monitoring:
          - Kinds of conditions: reference/condition-kinds.md
          - Alert expressions and delivery: reference/alert-rules.md
          - Telemetry details: reference/telemetry.md
          - Differences from other exporters: reference/exporter-differences.md
          - Event sources and counters: reference/event-sources.md
          - History storage and export: reference/history-storage.md
          - Console charts and the node overview: reference/console-details.md
          - Slowdown and risk rules: reference/slowdown-rules.md
          - Usage accounting: reference/accounting.md
      - Budgets:
          - Inputs of a capacity estimate: reference/capacity-inputs.md
          - The forecast: reference/forecast.md
          - Calibration and self-test checks: reference/calibration-checks.md
          - Rules for changing a budget: reference/budget-changes.md
          - Power states of a node: reference/power-states.md
          - Site file keys and wiring: reference/wiring.md
          - Rows, feeds and other power domains: reference/power-domains.md
          - Rules for temporary limits: reference/limit-rules.md
          - Freeze rules: reference/freeze-rules.md
          - Allocation rules for special workloads: reference/allocation-rules.md
          - Feedback under a peak: reference/peak-feedback.md
      - Meters:
          - Measuring a node's draw: reference/node-draw.md
          - Meter settings and protocols: reference/meter-protocols.md
          - PDU currents: reference/currents.md
          - Meter and feed failures: reference/meter-failures.md
      - Jobs:
          - A job's environment: reference/job-environment.md
          - Containers in jobs: reference/job-containers.md
          - Job placement: reference/job-placement.md
          - Measuring and optimizing a job's speed: reference/job-speed.md
          - Access to jobs: reference/job-access.md
          - Job failures and retries: reference/job-failures.md
          - Stopping and saving a job: reference/job-stops.md
          - Resuming with the training hook: reference/training-hook.md
          - Migration rules and recovery: reference/migration-rules.md
      - Control:
          - Controller rules: reference/controllers.md
          - Efficiency profile fields: reference/profile-fields.md
          - Scheduler rules: reference/scheduler-rules.md
          - Kubernetes taints, annotations and evictions: reference/kubernetes-evictions.md
  - Internals:
      - Architecture: architecture.md
      - Compatibility: compatibility.md
      - Power safety: power-safety.md
      - Protocol: protocol.md
      - Identity: identity.md
      - Simulation: simulation.md
      - Benchmarks: benchmarks.md
      - Design decisions: decisions/index.md
