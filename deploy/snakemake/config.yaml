# Runs each job of a Snakemake workflow as an esnode job:
#   pip install snakemake snakemake-executor-plugin-cluster-generic
#   snakemake --profile THIS_DIRECTORY
executor: cluster-generic
cluster-generic-submit-cmd: esnode-submit
cluster-generic-status-cmd: esnode-status
cluster-generic-cancel-cmd: esnode-cancel
cluster-generic-sidecar-cmd: esnode-sidecar
jobs: 100
latency-wait: 60
default-resources:
  # Snakemake's default of 1 GB would become a hard limit for every rule that states none.
  mem_mb: 0
