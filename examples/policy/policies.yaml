# Policies for the example services and plans. docs/reference/approvals.md uses this file.
# `ringfence collide` cannot obtain approvals: test `payments` and `releases` in a tenant without these rules.

# Leases and operations outside these scopes are rejected, which catches typos and vague names such as `backend`.
registered:
  - release/**              # release/<environment>
  - payment/**              # payment/<order>
  - ticket-queue/**         # ticket-queue/<queue>
  - notification-policy/**
  - group/**
  - file/**
  - tenant/**               # tenant/<customer>/<area>
  - pull/**                 # pull/<repository>/<branch>
  - incident/**             # incident/<id>/<change set>
  - window/**               # window/<maintenance window>/<target>
  - config/**
  - defaults/**
  - docs/**
  - secret/**

# Minimum retention of audit records, by class.
retention_days:
  default: 90
  financial: 3660

# The first rule that matches a resource and an action applies.
rules:
  - scope: release/**
    actions: [deploy, rollback]
    approval: per_operation
    one_at_a_time: true
    immutable: [/artifact]
    reversible: true
    show: [/artifact]
    max_ttl_ms: 60000
    require: [max_hold_ms]
  - scope: payment/**
    actions: [capture]  # A capture has no body: it takes the amount of the payment intent.
    approval: per_operation
    business_key: required
    reversible: false
    retention: financial
  - scope: payment/**
    approval: per_operation
    business_key: required
    exact: [/amount_minor]
    reversible: false
    show: [/amount_minor]
    retention: financial
  - scope: ticket-queue/**
    actions: [create]
    business_key: required
    show: [/source, /title]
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
  - scope: docs/**
    lease: forbidden  # Version checks protect these, so only `optimistic` leases are granted.
