#!/bin/sh
# NOTIFYCMD for NUT's upsmon: limits power while the UPS is on battery.
# The limit ends by itself after 4 hours, in case the ONLINE notification is lost.
set -u
keys=${UPS_KEYS:-/var/lib/nut/esnode}
latest=${UPS_STATE:-$keys/ups-state}

apply() {
    case $1 in
    ONBATT)
        esnode power limit add --all --reduce "${UPS_REDUCE:-30%}" --for 4h \
            --ramp "${UPS_RAMP:-2m}" --reason "UPS $UPSNAME on battery" --operator-dir "$keys" --yes
        ;;
    ONLINE)
        esnode power limit cancel --mine --operator-dir "$keys" --yes
        ;;
    esac
}

case $NOTIFYTYPE in ONBATT | ONLINE) ;; *) exit 0 ;; esac

# upsmon does not wait for one command before it starts the next, so they can finish in any order.
# Each records its notification, and afterwards applies any that has arrived in the meantime.
if ! { echo "$NOTIFYTYPE" >"$latest.$$" && mv -f "$latest.$$" "$latest"; }; then
    echo "$0: cannot write $latest, so notifications may apply out of order; set UPS_STATE" >&2
    apply "$NOTIFYTYPE"
    exit
fi
wanted=$NOTIFYTYPE applied=
while [ "$wanted" != "$applied" ]; do
    apply "$wanted"
    code=$? applied=$wanted
    wanted=$(cat "$latest") || break
done
exit "$code"
