# The scopes that exist: whatever is written elsewhere is refused, so that a vague `backend` never becomes a claim.
registered:
  - release/**        # release/<environment>: the environment and its deployment record
  - tenant/**         # tenant/<customer>/<what of it>
  - pull/**           # pull/<repository>/<branch>
  - incident/**       # incident/<id>/<change set>
  - window/**         # window/<maintenance window>/<target>
  - payments/**
  - tickets/**
  - notification-policy/**
  - group/**
  - file/**

# For how many days audit records are kept at least, by class.
retention_days:
  default: 90
  financial: 3660

# Of a resource and an action the first rule that matches decides.
rules:
  - scope: release/**
    actions: [deploy, rollback]
    approval: per_operation
    one_at_a_time: true
    immutable: [/artifact]
    reversible: true
    show: [/environment, /artifact, /service]
    max_ttl_ms: 60000
    require: [max_hold_ms]
  - scope: payments/**
    approval: per_operation
    business_key: required
    exact: [/amount]
    reversible: false
    show: [/payee, /amount, /currency, /invoice]
    retention: financial
  - scope: tickets/**
    actions: [create]
    business_key: required
    show: [/project, /title]
  - scope: window/**
    approval: per_run
    min_segments: 3
  - scope: tenant/**
    min_segments: 3
  - scope: pull/**
    min_segments: 3
    require: [stall_ms]
  - scope: incident/**
    min_segments: 3
  - scope: notification-policy/**
    lease: forbidden  # versions protect it: only `optimistic` leases, which keep nobody away
