# examples/files/main.rs: replacing a file's text requires its current version.
resource: file/{id}.md
read: { path: '/v1/files/{id}.md' }
writes:
  - name: write
    method: PUT
    path: /v1/files/{id}.md
    body: { text: '{value}' }
    variants: [{ query: force=true }]
