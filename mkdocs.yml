site_name: esnode
docs_dir: docs
theme: readthedocs
strict: true
exclude_docs: |
  generate.py
  screenshot.py
nav:
  - Quick start: quickstart.md
  - Installing: operating/install.md
  - Containers and Kubernetes: operating/kubernetes.md
  - Slurm: operating/slurm.md
  - Acting through a scheduler: operating/schedulers.md
  - Upgrades and recovery: operating/maintenance.md
  - Dashboards and alerts: operating/monitoring.md
  - Platforms and support: platform-matrix.md
  - Running: operating/running.md
  - Console: operating/console.md
  - Configuration: configuration.md
  - Input formats and limits: input.md
  - Metrics: metrics.md
  - Faults and events: operating/events.md
  - History: operating/history.md
  - Slowdowns and failure risk: operating/aiops.md
  - Clusters: operating/cluster.md
  - Rack power: operating/power.md
  - Power allocation: operating/allocation.md
  - Continuous budget and peak: operating/peak.md
  - Capacity planning: operating/capacity.md
  - Calibration: operating/calibration.md
  - Power meters: operating/meters.md
  - Jobs: operating/jobs.md
  - Checkpoints: operating/checkpoints.md
  - Job migration: operating/moving.md
  - Node conditions: operating/conditions.md
  - Efficiency profiles: operating/policies.md
  - Saving energy: operating/efficiency.md
  - Automatic control: operating/control.md
  - Simulated machines: operating/simulated.md
  - Replacing other exporters: operating/migrating.md
  - Architecture: architecture.md
  - Power safety: power-safety.md
  - Protocol: protocol.md
  - Identity: identity.md
  - Simulations: simulation.md
  - Benchmarks: benchmarks.md
  - Reported faults: reported-faults.md
