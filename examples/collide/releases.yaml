# examples/releases/main.rs: a release pointer that accepts only exact versions.
resource: release/{id}
read: { path: '/v1/releases/{id}' }
writes:
  - name: deploy
    action: deploy
    method: PUT
    path: /v1/releases/{id}
    body: { artifact: '1.0.{number}' }
    variants: [{ query: force=true }]
