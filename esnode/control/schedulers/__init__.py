"""Acts through Slurm or Kubernetes: power priorities, node drains and job migration."""
