# Routes of examples/notification-policy/main.rs for `ringfence collide`.
resource: notification-policy/{id}
read: { path: '/v1/notification-policies/{id}' }
writes:
  - name: replace
    method: PUT
    path: /v1/notification-policies/{id}
    body: { destinations: ['mail:{value}'], severity: high }
    variants: [{ query: force=true }]
  - name: change
    method: PATCH
    path: /v1/notification-policies/{id}
    body: { severity: '{value}' }
    variants: [{ query: force=true }]
  - name: delete
    action: delete
    method: DELETE
    path: /v1/notification-policies/{id}
