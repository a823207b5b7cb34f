#!/bin/sh
# Joins the agents of compose.yaml into a capped rack and loads n1. Safe to repeat.
#   create-rack.sh STATE_ROOT [SEED]
set -eu
root=$1
export ESNODE_STATE_DIR="$root/n1" XDG_CONFIG_HOME="$root/keys"

for node in n1 n2 n3; do
    until [ -S "$root/$node/agent.sock" ]; do sleep 1; done
done
[ -d "$root/n1/identity" ] || esnode cluster init lab --rack r01 --name n1
for node in n2 n3; do
    [ -d "$root/$node/identity" ] ||
        esnode cluster invite --rack r01 --uses 1 ${2:+--seed "$2"} |
        esnode cluster join --name $node --state-dir "$root/$node"
done
until esnode power budget set r01 5kW --min-nodes 3 --if-changed --yes; do sleep 1; done
esnode simulated load all 1.0
