# examples/groups.rs: replacing the list requires its current version; adding a member does not.
resource: group/{id}
read: { path: '/v1/groups/{id}/members' }
writes:
  - name: replace
    method: PUT
    path: /v1/groups/{id}/members
    body: { members: [owner, '{value}'] }
    variants: [{ query: force=true }]
  - name: add
    method: POST
    path: /v1/groups/{id}/members
    expect: none
    body: { member: '{value}' }
    variants: [{ query: force=true }]
