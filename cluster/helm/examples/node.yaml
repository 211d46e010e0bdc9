# Values for single sign-on and a webhook.
node:
  secrets: [ringfence-extra]    # with the keys oidc.secret and pager.secret
  config:
    console:
      url: https://ops.example.com/ringfence
      session_hours: 8
    oidc:
      issuer: https://login.example.com
      client_id: ringfence
      client_secret_file: oidc.secret
      trusted_audiences: [company-portal]
      groups:
        - {group: release-managers, tenant: default, roles: [approver]}
        - {email: on-call@example.com, tenant: default, roles: [approver]}
        - {domain: example.com, tenant: default, roles: [auditor]}
    webhooks:
      - {name: pager, url: "https://pager.example.com/ringfence", secret_file: pager.secret}
