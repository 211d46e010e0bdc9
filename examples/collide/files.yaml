# examples/files/main.rs: the text of a file is replaced under its version.
resource: file/{id}.md
read: { path: '/v1/files/{id}.md' }
writes:
  - name: write
    method: PUT
    path: /v1/files/{id}.md
    body: { text: '{value}' }
