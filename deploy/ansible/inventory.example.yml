esnode:
  vars:
    esnode_cluster: lab
    esnode_operator_host: gpu-01
    esnode_budgets:
      r01: 20kW
      r02: 14kW
  children:
    r01:
      hosts:
        gpu-[01:03]:
      vars: {esnode_rack: r01}
    r02:
      hosts:
        gpu-[04:05]:
      vars: {esnode_rack: r02}
