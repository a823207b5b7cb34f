"""Per module and class: released methods, and the `module:function` that implements each."""

RETIRED_METHODS: dict[str, dict[str, dict[str, str]]] = {
    "cluster.rack.power_domain": {
        "PowerDomain": {
            "accepts_loan": "cluster._aliases._retired.lending:accepts_loan",
            "lend": "cluster._aliases._retired.lending:lend",
            "record_lender": "cluster._aliases._retired.lending:record_lender",
        },
    },
}
