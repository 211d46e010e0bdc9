resource: note/{id}
read: { path: '/v1/notes/{id}' }
create:
  - { name: create, method: PUT, path: '/v1/notes/{id}', body: { text: first } }
writes:
  - name: submit
    method: POST
    path: /v1/notes/{id}/form
    form: true
    body: { text: '{value} & más+1' }
    variants: [{ query: text=other }]
